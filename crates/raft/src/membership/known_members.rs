//! What this member knows about the others when it starts: from its flags, its data directory and the store.

use dqlited_log::{Log, LogError};
use dqlited_store::read::MemberRecord;
use dqlited_store::{LogId, MemberId};

use crate::data_dir::identity::KnownMember;
use crate::data_dir::store_fault::StoreFault;
use crate::data_dir::{DataDir, member_list};
use crate::environment::context::Context;
use crate::protocol::entry;
use crate::protocol::member::PeerAddress;
use crate::protocol::types::StoredMembership;
use crate::read::error::ReadFailure;
use crate::read::reads::{Barrier, Reads};
use crate::transport::access::Exclusion;
use crate::transport::peers::Peers;

/// Bytes of the log that are read at once.
const READ_BYTES: usize = 1 << 20;

/// Why a member cannot start with the members in its store.
#[derive(Debug, thiserror::Error)]
pub enum KnownMembersError {
    /// This member was removed from the cluster.
    #[error("{}", Exclusion::Removed)]
    Removed,
    /// This member has a key, but the other members do not use keys.
    #[error(
        "--address cannot be used in a cluster that was formed with etcd's flags: start without it, and change addresses \
         with `etcdctl member update`"
    )]
    NoAuthority,
    /// This member lacks its registered key.
    #[error(
        "the cluster knows this member by a key that this start does not have: start it with --address and its own \
         tls/member.key, or remove it (`dqlited remove-node`) and join again with an empty data directory"
    )]
    OtherKey,
    /// The records cannot be read.
    #[error("the members' records: {0}")]
    Read(#[from] ReadFailure),
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Fills in the addresses, incarnations and boots of the other members.
///
/// # Errors
/// [`KnownMembersError::Removed`] if this member was removed and has no vote any more. While it still has
/// one, the others may need it to revoke that vote.
pub(crate) async fn load(
    peers: &Peers,
    context: &Context,
    data_dir: &DataDir,
    membership: &StoredMembership,
    fault: Option<&StoreFault>,
    reads: &Reads,
    log: &Log,
) -> Result<(), KnownMembersError> {
    // Later sources are more recent than earlier ones.
    if data_dir.joined().is_empty() {
        for (member, founder) in &context.options.founders() {
            peers.set_urls(*member, &founder.peer_urls);
        }
    }
    let recorded = fault.map(|fault| fault.members.as_slice()).unwrap_or_default();
    for known in data_dir.founders().iter().chain(data_dir.joined()).chain(recorded) {
        peers.set_address(MemberId(known.member), &known.peer_urls, &known.public_key);
    }
    // While the store is being replaced, openraft may not know the membership.
    let members = match (recorded, data_dir.joined()) {
        ([], []) if fault.is_some() => data_dir.founders(),
        ([], joined) => joined,
        (recorded, _) => recorded,
    };
    peers.set_membership(members.iter().map(|known| (MemberId(known.member), known.incarnation.as_str())));
    let boots = fault.map(|fault| fault.boots.as_slice()).unwrap_or_default();
    for (known, boot) in recorded.iter().zip(boots) {
        peers.set_registered_boot(MemberId(known.member), &known.incarnation, (*boot).into());
    }
    let (records, removed) = match fault {
        Some(_) => Default::default(),
        None => reads.member_records(Barrier::default()).await?,
    };
    check_own_key(context, &records)?;
    records.iter().for_each(|record| peers.set_record(record));
    let (log, after, threads) =
        (log.clone(), reads.visibility.watermarks().applied, context.environment.threads);
    for address in threads.run(move || addresses_in_log(&log, after)).await? {
        peers.set_address(address.member, &address.urls, &address.public_key);
    }
    let is_voter = membership.voter_ids().any(|id| id == context.member.0);
    if removed.contains(&context.member) && !is_voter {
        return Err(KnownMembersError::Removed);
    }
    Ok(())
}

/// Keeps a copy of the members for a start whose store is damaged.
pub(super) async fn save(context: &Context, records: &[MemberRecord]) {
    let started = records.iter().filter(|record| record.has_started());
    // A joining member first applies old lists, in which it does not appear.
    if !context.options.uses_keys() || !started.clone().any(|record| record.id == context.member) {
        return;
    }
    let known = |MemberRecord { id, peer_urls, incarnation, public_key, .. }| KnownMember {
        member: id.0,
        peer_urls,
        incarnation,
        public_key,
    };
    let (data_dir, members) = (context.options.data_dir.clone(), started.cloned().map(known).collect());
    if let Err(error) = context.environment.threads.run(move || member_list::write(&data_dir, members)).await
    {
        tracing::warn!(%error, "copy of the member list not saved");
    }
}

/// Only a member without others may get a key, or another one.
fn check_own_key(context: &Context, records: &[MemberRecord]) -> Result<(), KnownMembersError> {
    match records.iter().find(|record| record.id == context.member && record.has_started()) {
        Some(own) if records.len() > 1 && own.public_key != context.options.public_key => {
            Err(if own.public_key.is_empty() {
                KnownMembersError::NoAuthority
            } else {
                KnownMembersError::OtherKey
            })
        }
        _ => Ok(()),
    }
}

/// The peer URLs in the entries that are not applied yet. These entries may need the vote of a member that
/// only they name.
fn addresses_in_log(log: &Log, applied: LogId) -> Result<Vec<PeerAddress>, LogError> {
    let mut found = Vec::new();
    let mut next = applied.index + 1;
    loop {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else { return Ok(found) };
        next = last.id.index + 1;
        found.extend(entries.iter().filter_map(|entry| entry::member_address(&entry.payload)));
    }
}
