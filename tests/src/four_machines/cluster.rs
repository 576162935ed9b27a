//! The four machines together: how they form a cluster, lose the datacenter and get it back.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use dqlited_proto::etcdserverpb::{HashKvRequest, MoveLeaderRequest};
use dqlited_wan::network::Network;
use dqlited_wan::{Link, Links, Topology};
use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::Value;

use super::host::{Host, eventually};

/// The first machine on premises.
pub const DATACENTER1: usize = 0;
/// The second machine on premises.
pub const DATACENTER2: usize = 1;
/// The machine in the nearer cloud region. It founds the cluster.
pub const DO1: usize = 2;
/// The machine in the farther cloud region.
pub const DO2: usize = 3;

/// A member that the leader has not heard for longer does not count as present.
const SILENT_SECONDS_MAX: f64 = 1.0;

/// A way to lose the datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Loss {
    /// `dqlited stop` on the voter, then on the stand-by.
    StopInTurn,
    /// `dqlited stop` on both machines at once.
    StopAtOnce,
    /// SIGKILL for both members.
    Kill,
    /// All packets between the datacenter and the cloud are dropped.
    Cut,
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(clap::ValueEnum::to_possible_value(self).expect("no variant is skipped").get_name())
    }
}

/// The machines of the preset `four-machines`. Their members end when this value is dropped.
pub struct FourMachines {
    /// The machines, from [`DATACENTER1`] to [`DO2`].
    pub hosts: Vec<Host>,
    /// The number of commands that have built the cluster.
    pub commands: usize,
    network: Network,
}

/// A member in the output of `dqlited status`.
#[derive(Debug, Deserialize)]
struct Listed {
    name: String,
    site: String,
    role: String,
    is_voter: bool,
    silent_seconds: Option<f64>,
}

impl FourMachines {
    /// Creates the machines, without members. The members will write their logs into `logs`.
    ///
    /// This needs root, and moves the current thread into the observer's network namespace.
    pub fn new(logs: &Path) -> Result<FourMachines> {
        let topology = Topology::find("four-machines").expect("a preset");
        let network = Network::start(Arc::new(Links::new(topology)), 0)
            .context("create network namespaces, which needs root")?;
        let hosts = (0..topology.members.len()).map(|number| Host::new(&network, number, logs));
        Ok(FourMachines { hosts: hosts.collect::<Result<_>>()?, commands: 0, network })
    }

    /// Founds the cluster and joins the three other machines. The last join makes a seat move to the cloud.
    pub async fn form(&mut self) -> Result<()> {
        self.found().await?;
        for host in [DATACENTER1, DATACENTER2, DO2] {
            self.join(host).await?;
        }
        Ok(())
    }

    /// Starts the first member, on [`DO1`].
    pub async fn found(&mut self) -> Result<()> {
        let address = self.hosts[DO1].address.to_string();
        self.commands += 1;
        self.hosts[DO1].start_first(&["start", "--address", &address]).await
    }

    /// Runs `add-node` on [`DO1`] and `join` on this machine, and waits until the new member is ready.
    pub async fn join(&mut self, host: usize) -> Result<()> {
        let answer: Value = serde_json::from_str(&self.hosts[DO1].run(&["add-node", "-o", "json"]).await?)?;
        let token = answer["token"].as_str().context("add-node printed no token")?;
        self.commands += 2;
        self.hosts[host].start_first(&["join", token]).await
    }

    /// Waits until all members are present, each site has one voter, and `status` says that any site may fail.
    pub async fn settle(&self) -> Result<()> {
        eventually("the roles are settled", async || {
            let members = self.members().await?;
            let is_present = |member: &Listed| {
                member.role != "learner"
                    && member.silent_seconds.is_some_and(|time| time < SILENT_SECONDS_MAX)
            };
            let mut seats: Vec<_> = members.iter().filter(|one| one.is_voter).map(|one| &one.site).collect();
            seats.sort();
            ensure!(
                members.iter().all(is_present) && seats == ["cloud-1", "cloud-2", "onprem"],
                "{members:?}"
            );
            let table = self.hosts[DO1].run(&["status"]).await?;
            ensure!(table.contains("Survives the loss of any one site."), "\n{table}");
            Ok(())
        })
        .await
    }

    /// Moves leadership to the voter on premises.
    pub async fn lead_on_premises(&self) -> Result<()> {
        eventually("a member on premises leads", async || {
            let (leader, voter) = (self.leader().await?, self.voter_on_premises().await?);
            if leader != voter {
                let target_id = self.hosts[voter].read().await?.member_id;
                self.hosts[leader].maintenance().await?.move_leader(MoveLeaderRequest { target_id }).await?;
            }
            ensure!(leader == voter, "{} leads", self.hosts[leader].name);
            Ok(())
        })
        .await
    }

    /// The machine whose member leads.
    pub async fn leader(&self) -> Result<usize> {
        self.find(|member| member.role == "leader").await?.context("no member leads")
    }

    async fn voter_on_premises(&self) -> Result<usize> {
        self.find(|member| member.is_voter && member.site == "onprem").await?.context("no voter on premises")
    }

    async fn find(&self, is_wanted: impl Fn(&Listed) -> bool) -> Result<Option<usize>> {
        let found = self.members().await?.into_iter().find(is_wanted);
        Ok(found.and_then(|member| self.hosts.iter().position(|host| host.name == member.name)))
    }

    async fn members(&self) -> Result<Vec<Listed>> {
        let status: Value = serde_json::from_str(&self.hosts[DO1].run(&["status", "-o", "json"]).await?)?;
        Ok(Vec::deserialize(&status[0]["members"])?)
    }

    /// Takes both members on premises away.
    pub async fn lose_datacenter(&mut self, loss: Loss) -> Result<()> {
        match loss {
            Loss::StopInTurn => {
                let voter = self.voter_on_premises().await?;
                let stand_by = if voter == DATACENTER1 { DATACENTER2 } else { DATACENTER1 };
                self.hosts[voter].stop().await?;
                self.hosts[stand_by].stop().await?;
            }
            Loss::StopAtOnce => drop(try_join_all(self.datacenter().map(Host::stop)).await?),
            Loss::Kill => self.datacenter().try_for_each(|host| host.member.kill())?,
            Loss::Cut => self.set_cut(true),
        }
        Ok(())
    }

    /// Undoes a loss, and waits until the roles are settled.
    pub async fn restore_datacenter(&mut self, loss: Loss) -> Result<()> {
        match loss {
            Loss::Cut => self.set_cut(false),
            _ => drop(try_join_all(self.datacenter().map(Host::start)).await?),
        }
        self.settle().await
    }

    fn datacenter(&mut self) -> impl Iterator<Item = &mut Host> {
        self.hosts[DATACENTER1..=DATACENTER2].iter_mut()
    }

    fn set_cut(&self, is_cut: bool) {
        self.change_links(&[DATACENTER1, DATACENTER2], &[DO1, DO2], |link| link.is_cut = is_cut);
    }

    /// Changes both directions of all links between two groups of machines.
    pub fn change_links(&self, ones: &[usize], others: &[usize], change: impl Fn(&mut Link)) {
        for &one in ones {
            for &other in others {
                self.network.links().change(one, other, &change);
                self.network.links().change(other, one, &change);
            }
        }
    }

    /// Checks that all members have the same history up to the current revision. Clients may write meanwhile.
    pub async fn compare_stores(&self) -> Result<()> {
        let hashes = eventually("all members hash the same revisions", async || {
            let revision = self.hosts[DO1].read().await?.revision;
            let answers = try_join_all(self.hosts.iter().map(async |host| {
                host.read().await?;
                anyhow::Ok(host.maintenance().await?.hash_kv(HashKvRequest { revision }).await?.into_inner())
            }))
            .await?;
            let compacted = answers[0].compact_revision;
            ensure!(answers.iter().all(|answer| answer.compact_revision == compacted), "{answers:?}");
            Ok(answers.iter().map(|answer| answer.hash).collect::<Vec<_>>())
        })
        .await?;
        ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "the members' hashes differ: {hashes:?}");
        Ok(())
    }
}
