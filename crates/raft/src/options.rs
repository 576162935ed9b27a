//! The settings of a member.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dqlited_store::MemberId;

use crate::protocol::ids;

/// etcd's default of `--initial-cluster-token`.
const DEFAULT_CLUSTER_TOKEN: &str = "etcd-cluster";

/// Limits on waiting requests. Beyond them, requests are refused with `too many requests`.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Proposals that are waiting or in flight.
    pub proposals_max: usize,
    /// The bytes of these proposals.
    pub proposal_bytes_max: usize,
    /// Reads that wait for a reader thread.
    pub reads_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { proposals_max: 5000, proposal_bytes_max: 256 << 20, reads_max: 20_000 }
    }
}

/// The settings of heartbeats and elections. No value makes anything unsafe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a member hears no leader before it starts an election. A closed connection is noticed at
    /// once.
    pub election_timeout: Duration,
    /// The election timeout that clients rely on. etcd's API derives time limits from it, so by default it is
    /// etcd's, although the members elect sooner.
    pub client_election_timeout: Duration,
}

impl Default for Timing {
    /// The defaults. The timeout only matters for cut connections, since a killed leader is noticed at once.
    fn default() -> Self {
        Timing {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(700),
            client_election_timeout: Duration::from_millis(1000),
        }
    }
}

/// A founder, as in `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The name of the member (`--name`).
    pub name: String,
    /// The peer URLs of the member.
    pub peer_urls: Vec<String>,
}

/// The settings of a member.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The data directory. It is created if it is missing.
    pub data_dir: PathBuf,
    /// The name of the member (`--name`).
    pub name: String,
    /// The peer URLs that the member advertises. As in etcd, the ids of member and cluster are derived from
    /// them and the token.
    pub peer_urls: Vec<String>,
    /// All founders of a new cluster, including this one; empty for an only member. A joining member asks
    /// these members.
    pub initial_cluster: Vec<InitialMember>,
    /// The cluster is running, and this member was added to it. Ignored once the data directory belongs to a
    /// cluster.
    pub joins: bool,
    /// The client URLs that the member advertises.
    pub client_urls: Vec<String>,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// Whether the flag was given. Otherwise another token of the cluster is no surprise.
    pub is_cluster_token_given: bool,
    /// The site of the member. May be empty.
    pub site: String,
    /// How many members may vote at most (`--voters`). 0: every promoted member votes, unless another member has set it.
    pub voters_max: u32,
    /// The member's public key, if the cluster has its own CA; otherwise empty. Members with keys recognise each other by
    /// them, may change their peer URLs, and choose their voters.
    pub public_key: Vec<u8>,
    /// Number of entries that the log keeps before the durable one. `None`: the default for the size of the
    /// cluster.
    pub snapshot_count: Option<u64>,
    /// Do not call fdatasync (`--unsafe-no-fsync`).
    pub unsafe_no_fsync: bool,
    /// How long executed writes may wait for SQLite's commit if no read needs it. Zero commits each batch.
    pub commit_interval: Duration,
    /// A batch that takes longer to execute is logged.
    pub warning_apply_duration: Duration,
    /// Number of threads for lists and other long reads.
    pub reader_threads: usize,
    /// Limits on waiting requests.
    pub limits: Limits,
    /// Heartbeats and elections.
    pub timing: Timing,
}

impl NodeOptions {
    /// Whether members prove who they are by their registered keys, and not by their addresses.
    pub(crate) fn uses_keys(&self) -> bool {
        !self.public_key.is_empty()
    }

    /// The founders of a new cluster, by their ids.
    pub(crate) fn founders(&self) -> BTreeMap<MemberId, InitialMember> {
        let alone = InitialMember { name: self.name.clone(), peer_urls: self.peer_urls.clone() };
        let members =
            if self.initial_cluster.is_empty() { vec![alone] } else { self.initial_cluster.clone() };
        let with_id =
            |member: InitialMember| (ids::member_id(&member.peer_urls, &self.cluster_token), member);
        members.into_iter().map(with_id).collect()
    }
}

impl Default for NodeOptions {
    /// An only member with etcd's default flags.
    fn default() -> Self {
        NodeOptions {
            data_dir: PathBuf::from("dqlited.data"),
            name: "default".to_string(),
            peer_urls: vec!["http://localhost:2380".to_string()],
            initial_cluster: Vec::new(),
            joins: false,
            client_urls: vec!["http://localhost:2379".to_string()],
            cluster_token: DEFAULT_CLUSTER_TOKEN.to_string(),
            is_cluster_token_given: false,
            site: String::new(),
            voters_max: 0,
            public_key: Vec::new(),
            snapshot_count: None,
            unsafe_no_fsync: false,
            commit_interval: Duration::ZERO,
            warning_apply_duration: Duration::from_millis(100),
            reader_threads: 2,
            limits: Limits::default(),
            timing: Timing::default(),
        }
    }
}
