//! Accepts connections and runs the member's background work, until the member is told to stop.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::connection::{self, Connection};
use super::connection_limit::ConnectionLimit;
use super::endpoint::{Endpoint, Serves};
use super::refusals::Refusals;
use super::services::Services;
use crate::alarms::{corruption, disk_space};
use crate::compactor;

/// Pause after a failed accept, so that the loop does not spin while no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves until `stop` turns true. Calls then have `grace` to end before their connections are closed.
///
/// The future is boxed so that its code is compiled here, and not again with the program.
pub fn serve(
    services: Arc<Services>,
    endpoints: Vec<Endpoint>,
    stop: watch::Receiver<bool>,
    grace: Duration,
) -> BoxFuture<'static, ()> {
    Box::pin(run(services, endpoints, stop, grace))
}

async fn run(
    services: Arc<Services>,
    endpoints: Vec<Endpoint>,
    stop: watch::Receiver<bool>,
    grace: Duration,
) {
    // These tasks end with this function, because dropping the set aborts them.
    let mut background = JoinSet::new();
    let mut acceptors = JoinSet::new();
    if services.store_fault.is_none() {
        let shared = services.clone();
        background.spawn(async move { shared.parts.quota.run(&shared.context.node).await });
        let shared = services.clone();
        background.spawn(async move { disk_space::run(&shared.context.node, &shared.parts.quota).await });
        let shared = services.clone();
        background.spawn(async move { shared.parts.metrics.run(&shared.context.node).await });
        acceptors.spawn(compactor::run(services.context.clone(), stop.clone()));
        acceptors.spawn(corruption::run(services.context.node.clone(), stop.clone()));
    }

    let refusals = Refusals::of("client");
    let options = &services.context.options;
    let client_limit = ConnectionLimit::new("clients", options.connections_max);
    // Probes have a limit of their own: however many clients are connected, a member must not look dead.
    let probe_limit = ConnectionLimit::new("metrics", options.probe_connections_max);
    background.spawn(client_limit.clone().close_late());
    background.spawn(probe_limit.clone().close_late());
    for endpoint in endpoints {
        let limit = if endpoint.serves == Serves::Metrics { &probe_limit } else { &client_limit };
        let (services, limit, refusals) = (services.clone(), limit.clone(), refusals.clone());
        acceptors.spawn(accept_loop(services, endpoint, limit, refusals, stop.clone(), grace));
    }

    // Watch and lease streams never end by themselves and would use up the grace period.
    let mut stopping = stop;
    if stopping.wait_for(|stop| *stop).await.is_ok() {
        services.parts.hub.stop();
        services.parts.leases.stop();
    }
    while acceptors.join_next().await.is_some() {}
}

async fn accept_loop(
    services: Arc<Services>,
    endpoint: Endpoint,
    limit: Arc<ConnectionLimit>,
    refusals: Refusals,
    mut stop: watch::Receiver<bool>,
    grace: Duration,
) {
    let builder = Arc::new(connection::builder(&services.context));
    let mut connections = JoinSet::new();
    let mut trust_revoked = services.parts.trust_revoked.subscribe();
    loop {
        let accepted = tokio::select! {
            accepted = endpoint.socket.accept() => accepted,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            Ok(()) = trust_revoked.changed(), if endpoint.tls.is_some() => {
                connections.abort_all();
                continue;
            }
            _ = stop.wait_for(|stop| *stop) => break,
        };
        let (stream, source) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept connections");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let place = Arc::new(limit.admit(source).await);
        let connection = Connection {
            services: services.clone(),
            builder: builder.clone(),
            serves: endpoint.serves,
            tls: endpoint.tls.clone(),
            refusals: refusals.clone(),
            place: place.clone(),
            stop: stop.clone(),
        };
        connections.spawn(async move {
            tokio::select! {
                () = connection.run(stream) => {}
                () = place.must_close() => {}
            }
        });
    }
    drop(endpoint);
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(grace, all_ended).await.is_err() {
        debug!(connections = connections.len(), "grace period over, closing connections");
    }
}

#[cfg(test)]
mod tests;
