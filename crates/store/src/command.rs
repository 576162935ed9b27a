//! The commands that the log can hold.
//!
//! They are stored on disk: new fields get new tags, and the meaning of a field never changes. Commands are
//! encoded by prost; the log entry adds a version byte and the proposal's id (`raft/src/protocol/entry.rs`).

use bytes::Bytes;

/// One replicated command.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Command {
    /// `None` is a kind that this version does not know. The member must stop then, and never skip the
    /// command.
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16")]
    pub kind: Option<Kind>,
}

/// The kinds of command.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum Kind {
    /// etcd Put.
    #[prost(message, tag = "1")]
    Put(Put),
    /// etcd DeleteRange.
    #[prost(message, tag = "2")]
    DeleteRange(DeleteRange),
    /// etcd Txn.
    #[prost(message, tag = "3")]
    Txn(Txn),
    /// etcd Compact. Each member deletes the compacted records on its own afterwards.
    #[prost(message, tag = "4")]
    Compact(Compact),
    /// etcd LeaseGrant. The id is chosen before the command is proposed.
    #[prost(message, tag = "5")]
    LeaseGrant(LeaseGrant),
    /// etcd LeaseRevoke, or the expiry of a lease.
    #[prost(message, tag = "6")]
    LeaseRevoke(LeaseRevoke),
    /// etcd Alarm, ACTIVATE or DEACTIVATE.
    #[prost(message, tag = "7")]
    Alarm(Alarm),
    /// The first entry of each start of a member. It registers the boot number and publishes the member's
    /// record.
    #[prost(message, tag = "8")]
    RegisterMember(RegisterMember),
    /// A read-only transaction that has to go through the log, as nested ones do in etcd.
    #[prost(message, tag = "9")]
    Noop(Noop),
    /// etcd MemberAdd. The id is chosen before the command is proposed.
    #[prost(message, tag = "10")]
    AddMember(AddMember),
    /// etcd MemberRemove.
    #[prost(message, tag = "11")]
    RemoveMember(RemoveMember),
    /// etcd MemberUpdate.
    #[prost(message, tag = "12")]
    UpdateMember(UpdateMember),
    /// etcd MemberPromote.
    #[prost(message, tag = "13")]
    PromoteMember(PromoteMember),
    /// Adds a machine that has shown a join token.
    #[prost(message, tag = "14")]
    EnrolMember(EnrolMember),
    /// Replaces the cluster's CA and join tokens.
    #[prost(message, tag = "15")]
    SetCredentials(StoredCredentials),
    /// Removes a member whose join has failed, unless it has registered a start meanwhile.
    #[prost(message, tag = "16")]
    WithdrawMember(RemoveMember),
}

/// Writes a key.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Put {
    /// The key; an empty one is refused.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The lease to attach the key to; 0 detaches it.
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// Return the previous record.
    #[prost(bool, tag = "4")]
    pub prev_kv: bool,
    /// Keep the current value.
    #[prost(bool, tag = "5")]
    pub ignore_value: bool,
    /// Keep the current lease.
    #[prost(bool, tag = "6")]
    pub ignore_lease: bool,
}

/// Deletes the keys of an interval.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DeleteRange {
    /// First key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// etcd's range end: empty for a single key, `\0` for all keys from `key` on.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// Return the previous records.
    #[prost(bool, tag = "3")]
    pub prev_kv: bool,
}

/// Reads the keys of an interval. Fields and defaults are those of etcd's RangeRequest.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RangeQuery {
    /// First key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// etcd's range end.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// Maximum number of keys; 0 or less for all.
    #[prost(int64, tag = "3")]
    pub limit: i64,
    /// Revision to read at; 0 or less for the current one.
    #[prost(int64, tag = "4")]
    pub revision: i64,
    /// 0 none, 1 ascending, 2 descending.
    #[prost(int32, tag = "5")]
    pub sort_order: i32,
    /// 0 key, 1 version, 2 create, 3 mod, 4 value.
    #[prost(int32, tag = "6")]
    pub sort_target: i32,
    /// Leave out values and, as etcd 3.7 does, leases.
    #[prost(bool, tag = "8")]
    pub keys_only: bool,
    /// Only count the keys.
    #[prost(bool, tag = "9")]
    pub count_only: bool,
    /// Filter, 0 for none.
    #[prost(int64, tag = "10")]
    pub min_mod_revision: i64,
    /// Filter, 0 for none.
    #[prost(int64, tag = "11")]
    pub max_mod_revision: i64,
    /// Filter, 0 for none.
    #[prost(int64, tag = "12")]
    pub min_create_revision: i64,
    /// Filter, 0 for none.
    #[prost(int64, tag = "13")]
    pub max_create_revision: i64,
}

/// Maximum nesting depth of transactions. etcd's default for `--max-txn-ops` allows as many: 128 with one
/// operation each, and an empty one inside. This bound protects the threads' stacks, whatever the flag says.
pub const TXN_LEVELS_MAX: usize = 129;

/// etcd's transaction.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Txn {
    /// The `success` branch runs if all of them hold; an empty list holds.
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    /// Run if all compares hold.
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<Op>,
    /// Run otherwise.
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<Op>,
}

/// One operation of a transaction.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Op {
    /// `None` is etcd's error "key not found", which is returned before the command is proposed.
    #[prost(oneof = "OpKind", tags = "1, 2, 3, 4")]
    pub kind: Option<OpKind>,
}

/// The kinds of operation.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub enum OpKind {
    /// Read.
    #[prost(message, tag = "1")]
    Range(RangeQuery),
    /// Put.
    #[prost(message, tag = "2")]
    Put(Put),
    /// Delete.
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRange),
    /// A nested transaction. Its compares see the state before the outermost transaction.
    #[prost(message, tag = "4")]
    Txn(Txn),
}

/// A compare, with the numbers of etcd's proto.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Compare {
    /// 0 equal, 1 greater, 2 less, 3 not equal; any other number holds.
    #[prost(int32, tag = "1")]
    pub result: i32,
    /// 0 version, 1 create, 2 mod, 3 value, 4 lease; any other target counts as equal.
    #[prost(int32, tag = "2")]
    pub target: i32,
    /// Key.
    #[prost(bytes = "bytes", tag = "3")]
    pub key: Bytes,
    /// etcd's range end. Every key of the interval must hold.
    #[prost(bytes = "bytes", tag = "4")]
    pub range_end: Bytes,
    /// The number to compare with; 0 if the request has none for this target.
    #[prost(int64, tag = "5")]
    pub number: i64,
    /// The value to compare with, for the target VALUE.
    #[prost(bytes = "bytes", tag = "6")]
    pub value: Bytes,
}

/// Raises the compact revision.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Compact {
    /// The new compact revision. What is visible at it, or later, is kept.
    #[prost(int64, tag = "1")]
    pub revision: i64,
}

/// Grants a lease.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LeaseGrant {
    /// Never 0.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// TTL in seconds, already raised to the minimum.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// Revokes a lease and deletes its keys.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct LeaseRevoke {
    /// Id of the lease.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Set if a leader proposes the expiry of the lease. The command is refused under any other leader (rule
    /// W3).
    #[prost(message, optional, tag = "2")]
    pub expired_under: Option<Leader>,
}

/// A leader.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Leader {
    /// Its term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Its member id.
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// Raises or clears an alarm.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Alarm {
    /// True raises the alarm, false clears it.
    #[prost(bool, tag = "1")]
    pub activate: bool,
    /// The member that the alarm is about.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// The number of an [`AlarmKind`].
    #[prost(int32, tag = "3")]
    pub alarm: i32,
}

/// etcd's kinds of alarm, with etcd's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmKind {
    /// NOSPACE: the database has reached its quota, or the disk is nearly full.
    NoSpace = 1,
    /// CORRUPT: a member's data differs from that of the other members.
    Corrupt = 2,
}

impl From<AlarmKind> for i32 {
    fn from(kind: AlarmKind) -> i32 {
        kind as i32
    }
}

/// Publishes a member's record and registers its current boot.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RegisterMember {
    /// Member id.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Boot number. From here on, proposals of older boots change nothing.
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    /// Random number of this boot, which tells a copied data directory from a reconnect (rule D4).
    #[prost(uint64, tag = "3")]
    pub boot_nonce: u64,
    /// Random id of the data directory.
    #[prost(string, tag = "4")]
    pub incarnation: String,
    /// The name given by `--name`.
    #[prost(string, tag = "5")]
    pub name: String,
    /// Peer URLs.
    #[prost(string, repeated, tag = "6")]
    pub peer_urls: Vec<String>,
    /// Client URLs.
    #[prost(string, repeated, tag = "7")]
    pub client_urls: Vec<String>,
    /// Site, empty if none was given.
    #[prost(string, tag = "8")]
    pub site: String,
    /// Lowest peer protocol version that the member speaks.
    #[prost(uint32, tag = "9")]
    pub protocol_min: u32,
    /// Highest peer protocol version that the member speaks.
    #[prost(uint32, tag = "10")]
    pub protocol_max: u32,
    /// How many members may vote at most, if the cluster chooses its voters itself. 0 if this member has no say in it.
    #[prost(uint32, tag = "11")]
    pub voters_max: u32,
    /// The member's public key, if the cluster has its own CA. The peer URLs of such a member count at each start.
    #[prost(bytes = "vec", tag = "12")]
    pub public_key: Vec<u8>,
}

/// Adds a member to the list. The Raft membership, which says who votes, follows the list.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct AddMember {
    /// Id of the member. No member has it or ever had it.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Peer URLs, by which the member is recognised when it joins.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote until it is promoted.
    #[prost(bool, tag = "3")]
    pub is_learner: bool,
}

/// Adds a member together with its public key, and reserves its name.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EnrolMember {
    /// A new id, or that of a member that [`AddMember`] has added and that has never started.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// Peer URLs.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// A name that no other member has.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Site, empty if none was given.
    #[prost(string, tag = "4")]
    pub site: String,
    /// The only key with which the member's certificates count.
    #[prost(bytes = "vec", tag = "5")]
    pub public_key: Vec<u8>,
}

/// The cluster's CA and join tokens. The store does not interpret them.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
#[prost(skip_debug)]
pub struct StoredCredentials {
    /// Counts the changes; 0 if there are no credentials. A command applies only if it has the next number.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The encoded credentials, including the CA's private key.
    #[prost(bytes = "vec", tag = "2")]
    pub encoded: Vec<u8>,
}

impl std::fmt::Debug for StoredCredentials {
    /// Leaves out the private key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCredentials").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Removes a member. Its id is never used again.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct RemoveMember {
    /// Id of the member.
    #[prost(uint64, tag = "1")]
    pub member: u64,
}

/// Changes the peer URLs of a member.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UpdateMember {
    /// Id of the member.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The new peer URLs.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
}

/// Turns a learner into a voter.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct PromoteMember {
    /// Id of the member.
    #[prost(uint64, tag = "1")]
    pub member: u64,
}

/// Changes nothing.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Noop {}
