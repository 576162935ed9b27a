//! All clients of a run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::compactor::{Compactions, compact};
use crate::last_writes::LastWrites;
use crate::observer::Course;
use crate::watcher::Watcher;
use crate::workload::Workload;
use crate::workload::probe::Probe;
use dqlited_checker::history::{Operation, Watch};

/// Clients of the workload beside each member. There is one more, which measures the availability.
const CLIENTS_PER_MEMBER: usize = 3;
/// Pause after each request, so that a cluster without distances is not flooded.
const PAUSE: Duration = Duration::from_millis(5);
/// The same for the probes.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// Running clients.
pub struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Vec<Operation>>>,
    watchers: Vec<JoinHandle<Vec<Watch>>>,
    compactor: JoinHandle<Compactions>,
    /// The latest writes of the clients.
    pub last_writes: LastWrites,
}

impl Load {
    /// Starts the clients of the workload beside each member. `positions` are recent revisions of the members.
    pub fn start(
        workload: &Workload,
        cluster: &Cluster,
        course: &Course,
        positions: &[Arc<AtomicI64>],
        random: &mut fastrand::Rng,
    ) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let members = cluster.members.len();
        let last_writes = LastWrites::new(members);
        let mut random = || fastrand::Rng::with_seed(random.u64(..));
        let clients = (0..members * (CLIENTS_PER_MEMBER + 1)).map(|number| {
            let member = number % members;
            let client = Client {
                number: number as u32,
                member: member as u32,
                url: cluster.members[member].url.clone(),
                address: cluster.client_address(member),
                workload: match number / members {
                    CLIENTS_PER_MEMBER => Box::new(Probe::new(number as u32)),
                    _ => (workload.client)(number as u32),
                },
                random: random(),
                last_writes: last_writes.clone(),
            };
            let pause = if number / members == CLIENTS_PER_MEMBER { PROBE_PAUSE } else { PAUSE };
            tokio::spawn(client.run(course.start, pause, stop.clone()))
        });
        let clients = clients.collect();
        let watchers = (0..members * workload.watchers).map(|number| {
            let member = number % members;
            let watcher = Watcher {
                member: member as u32,
                url: cluster.members[member].url.clone(),
                address: cluster.client_address(member),
                random: random(),
                prefixes: workload.watched,
                position: positions[member].clone(),
            };
            tokio::spawn(watcher.run(course.clone()))
        });
        let watchers: Vec<_> = watchers.collect();
        let compactor = tokio::spawn(compact(cluster.urls(), positions.to_vec(), course.start, stop.clone()));
        Load { stop, clients, watchers, compactor, last_writes }
    }

    /// Ends the requests, and returns all of them, with the compactions. The watches go on.
    ///
    /// # Errors
    /// If a client has panicked.
    pub async fn stop(&mut self) -> Result<(Vec<Operation>, Vec<i64>)> {
        self.stop.store(true, Ordering::Relaxed);
        let clients = join_all(self.clients.drain(..)).await;
        // Otherwise its last call could arrive while the members stop one by one, and their databases would differ.
        let compactions = (&mut self.compactor).await?;
        let mut operations = clients.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        operations.extend(compactions.operations);
        Ok((operations, compactions.revisions))
    }

    /// Waits until all watches have reached the end of the run.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn watches(self, within: Duration) -> Result<Vec<Watch>> {
        let watchers = tokio::time::timeout(within, join_all(self.watchers)).await;
        let watchers = watchers.context("the watch of a client does not reach the end of the history")?;
        Ok(watchers.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }
}
