//! The members under test: real processes on an emulated network, each with a disk of its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dqlited_proto::etcdserverpb::lease_client::LeaseClient;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest, StatusRequest, StatusResponse};
use dqlited_tests::cluster::{Machine, Member, MemberOptions, start_each};
use dqlited_tests::fake_clock;
use dqlited_tests::power::Disk;
use dqlited_tests::tables::hashes;
use dqlited_wan::network::{Network, client_address, member_address};
use dqlited_wan::proxy::{self, Target};
use dqlited_wan::{Links, Topology};
use futures::future::try_join_all;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::client::{ask, connect, with_deadline};
use crate::retry::retry;
use dqlited_checker::history::{Request, Step, Txn};

/// The port on which members reach each other.
const PEER_PORT: u16 = 2380;
/// The port behind a proxy.
const DIRECT_PEER_PORT: u16 = 2381;
/// Size of the disk of each member.
const DISK_MEGABYTES: u64 = 512;
/// How long each step before the comparison of the databases may take.
const STEP_MAX: Duration = Duration::from_secs(30);
/// How long a running member may take to report its status, on a busy machine.
const STATUS_MAX: Duration = Duration::from_secs(5);

/// Where the members run.
pub enum Place {
    /// In namespaces on an emulated network, each with a disk of its own. This needs root.
    Network(Network),
    /// On loopback addresses, behind proxies that delay and cut connections.
    Loopback(Arc<Links>),
}

/// What to run.
pub struct ClusterOptions<'p> {
    /// The program.
    pub program: &'p Path,
    /// The planted bug to switch on, or an empty string.
    pub bug: &'p str,
    /// Whether each member has a wall clock of its own.
    pub has_clocks: bool,
}

/// A running cluster.
pub struct Cluster {
    /// The members in the order of the topology.
    pub members: Vec<Member>,
    /// Their disks. Empty without root.
    pub disks: Vec<Disk>,
    folders: Vec<TempDir>,
    links: Arc<Links>,
    // Dropped last, because the members live in its namespaces.
    network: Option<Network>,
}

/// A member in the eyes of the runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The Raft term.
    pub term: u64,
    /// The revision of its store.
    pub revision: i64,
    /// Whether the member calls itself leader.
    pub is_leader: bool,
}

impl Cluster {
    /// Starts the members of a topology and waits until all of them answer.
    ///
    /// # Errors
    /// If a disk cannot be made, or a member does not answer.
    pub async fn start(place: Place, options: ClusterOptions<'_>) -> Result<Cluster> {
        let (links, network) = match place {
            Place::Network(network) => (network.links().clone(), Some(network)),
            Place::Loopback(links) => (links, None),
        };
        let count = links.topology().members.len();
        let (mut disks, mut folders, mut each) = (Vec::new(), Vec::new(), Vec::new());
        for member in 0..count {
            let folder = tempfile::tempdir()?;
            let topology = links.topology();
            let mut member_options = options
                .of_member(folder.path())?
                .flag("--site", topology.site(member))
                .flag("--voters", &topology.voters().to_string());
            member_options.machine = Some(match &network {
                Some(network) => {
                    let disk = Disk::new(DISK_MEGABYTES)?;
                    member_options.data_dir = Some(disk.path().join("data"));
                    disks.push(disk);
                    let namespace = Some(network.member(member).clone());
                    Machine { address: member_address(member), namespace, peer_port: PEER_PORT }
                }
                None => {
                    start_proxy(&links, member).await?;
                    Machine { address: loopback(member), namespace: None, peer_port: DIRECT_PEER_PORT }
                }
            });
            folders.push(folder);
            each.push(member_options);
        }
        let members = start_each(each).await?;
        Ok(Cluster { members, disks, folders, links, network })
    }

    /// Whether packets and disks can fail, which needs root.
    pub fn is_emulated(&self) -> bool {
        self.network.is_some()
    }

    /// The links between the members.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    /// The topology.
    pub fn topology(&self) -> &'static Topology {
        self.links.topology()
    }

    /// A folder for files that belong to a member but are not on its disk.
    pub fn folder(&self, member: usize) -> &Path {
        self.folders[member].path()
    }

    /// The address of a client beside this member, if it has one of its own.
    pub fn client_address(&self, member: usize) -> Option<IpAddr> {
        self.network.as_ref().map(|_| IpAddr::V4(client_address(member)))
    }

    /// The URLs of all members.
    pub fn urls(&self) -> Vec<String> {
        self.members.iter().map(|member| member.url.clone()).collect()
    }

    /// The member that leads in the highest term.
    pub async fn leader(&self) -> Option<usize> {
        let asked = self.members.iter().map(|member| standing(&member.url, STATUS_MAX));
        let standings = futures::future::join_all(asked).await;
        let leading = standings.into_iter().enumerate().filter_map(|(member, standing)| {
            standing.filter(|standing| standing.is_leader).map(|standing| (standing.term, member))
        });
        leading.max().map(|(_, member)| member)
    }

    /// The revision of a member, or 0 if it does not answer.
    pub async fn revision(&self, member: usize) -> i64 {
        standing(&self.members[member].url, STATUS_MAX).await.map_or(0, |standing| standing.revision)
    }

    /// Stops all members, and compares their databases. Returns what differs.
    ///
    /// # Errors
    /// If a member does not stop, or its database cannot be read.
    pub async fn different_tables(&mut self) -> Result<Option<String>> {
        // Otherwise one could expire after the first member has stopped.
        retry("revoke all leases", STEP_MAX, async || self.end_leases().await).await?;
        for member in &self.members {
            // A linearizable read waits until the member has applied everything.
            let request = Request::Txn(Txn::of(vec![Step::Get("end".into())]));
            let read = async || Ok(ask(&connect(&member.url, None).await?, &request).await?);
            retry("the last read", STEP_MAX, read).await?;
        }
        try_join_all(self.members.iter_mut().map(Member::stop)).await?;
        let tables =
            self.members.iter().map(|member| hashes(&member.data_dir)).collect::<Result<Vec<_>>>()?;
        let differing =
            tables[0].keys().filter(|table| tables.iter().any(|one| one[*table] != tables[0][*table]));
        let differing: Vec<&str> = differing.copied().collect();
        Ok((!differing.is_empty()).then(|| {
            format!("at the end of the run, the members have different rows in {}", differing.join(", "))
        }))
    }

    async fn end_leases(&self) -> Result<()> {
        let mut leases = LeaseClient::new(connect(&self.members[0].url, None).await?);
        let granted = leases.lease_leases(with_deadline(LeaseLeasesRequest {})).await?.into_inner().leases;
        // All at once, because each takes a round trip. A lease that has expired meanwhile is refused.
        let revocations = granted.iter().map(async |lease| {
            leases.clone().lease_revoke(with_deadline(LeaseRevokeRequest { id: lease.id })).await
        });
        futures::future::join_all(revocations).await;
        let left = leases.lease_leases(with_deadline(LeaseLeasesRequest {})).await?.into_inner().leases;
        ensure!(left.is_empty(), "{} leases are left", left.len());
        Ok(())
    }

    /// The panics in the members' logs.
    pub fn panics(&self) -> Vec<String> {
        let logs =
            self.members.iter().zip(self.topology().members).map(|(member, name)| (member.log(), name));
        let found = logs.flat_map(|(log, name)| {
            let lines = log.lines().filter(|line| line.contains("panicked at"));
            lines.map(|line| format!("{name}: {line}")).collect::<Vec<_>>()
        });
        found.collect()
    }

    /// Copies the members' logs into a folder.
    pub fn save_logs(&self, folder: &Path) -> Result<()> {
        for (member, name) in self.members.iter().zip(self.topology().members) {
            let to: PathBuf = folder.join(format!("{name}.log"));
            std::fs::copy(&member.log_path, &to).with_context(|| format!("copy the log of {name}"))?;
        }
        Ok(())
    }
}

impl ClusterOptions<'_> {
    fn of_member(&self, folder: &Path) -> Result<MemberOptions> {
        let mut options = MemberOptions {
            program: self.program.to_owned(),
            data_dir: Some(folder.join("data")),
            ..MemberOptions::dqlited()
        };
        if !self.bug.is_empty() {
            options.environment.push(("DQLITED_PLANTED_BUG".into(), self.bug.into()));
        }
        if self.has_clocks {
            options.environment.extend(fake_clock::environment(folder)?);
        }
        // The proxies know a member by its address.
        options.flags.push("--experimental-set-member-localaddr".into());
        // Few entries, so that lagging members need snapshots.
        Ok(options.flag("--snapshot-count", "100"))
    }
}

/// The address of a member on this machine.
fn loopback(member: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 77, 0, member as u8 + 1)
}

/// Starts the proxy through which the others reach a member.
async fn start_proxy(links: &Arc<Links>, member: usize) -> Result<()> {
    let at = |port| SocketAddr::from((loopback(member), port));
    let listener = TcpListener::bind(at(PEER_PORT)).await.with_context(|| {
        format!("listen on {}: another run without root, or `dqlited dev`, uses this address", at(PEER_PORT))
    })?;
    let members = (0..links.topology().members.len()).map(|member| IpAddr::V4(loopback(member))).collect();
    tokio::spawn(proxy::run(
        links.clone(),
        listener,
        Target { member, address: at(DIRECT_PEER_PORT), members },
    ));
    Ok(())
}

/// Asks a member for its term and its leader. `None` if it does not answer in time.
pub async fn standing(url: &str, within: Duration) -> Option<Standing> {
    let asking = async {
        let mut maintenance = MaintenanceClient::new(connect(url, None).await.ok()?);
        let status: StatusResponse = maintenance.status(StatusRequest {}).await.ok()?.into_inner();
        let header = status.header.as_ref()?;
        let (revision, is_leader) = (header.revision, status.leader == header.member_id);
        Some(Standing { term: status.raft_term, revision, is_leader })
    };
    tokio::time::timeout(within, asking).await.ok()?
}
