//! The bytes of a log entry: `[format][kind]`, for a command the id of its proposal, then a prost message.
//!
//! The same bytes are on disk and on the wire. Old formats stay readable, and a new kind may be written only
//! once all members know it. The proposal's id has a fixed width, so that it can be filled in after the
//! command was encoded.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use dqlited_store::command::{Kind, Noop, OpKind, RegisterMember};
use dqlited_store::{Command, EntryBody, LogId, MemberId, ProposalId, decode_command};
use openraft::EntryPayload;
use prost::Message;

use crate::protocol::member::PeerAddress;
use crate::protocol::types::{
    EncodedCommand, Incarnation, Membership, StoredMembership, TypeConfig, raft_log_id,
};

const FORMAT: u8 = 1;
const KIND_BLANK: u8 = 0;
const KIND_MEMBERSHIP: u8 = 1;
const KIND_COMMAND: u8 = 2;
const PREFIX_BYTES: usize = 2;
const PROPOSAL_ID_BYTES: usize = 32;
/// Bytes before the prost message of a command entry.
pub(crate) const COMMAND_HEADER_BYTES: usize = PREFIX_BYTES + PROPOSAL_ID_BYTES;

/// Why an entry's bytes cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// Written by a newer version, or damaged.
    #[error("entry format {0} is not known to this version, which reads {FORMAT}")]
    Format(u8),
    /// Written by a newer version, or damaged.
    #[error("entry kind {0} is not known to this version")]
    Kind(u8),
    /// The entry is truncated.
    #[error("entry of {0} bytes is too short")]
    Short(usize),
    /// The message in the entry cannot be parsed.
    #[error("entry does not decode: {0}")]
    Message(#[from] prost::DecodeError),
    /// The membership has a voter that is not among its members.
    #[error("membership entry has a voter that is not among its members")]
    Membership,
}

/// openraft's membership in a format of our own, since openraft's serde format changes between versions.
#[derive(Clone, PartialEq, ::prost::Message)]
struct MembershipMessage {
    /// One set of voters, or two during a membership change.
    #[prost(message, repeated, tag = "1")]
    configs: Vec<VotersMessage>,
    /// All members, including learners.
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<NodeMessage>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct VotersMessage {
    #[prost(uint64, repeated, tag = "1")]
    ids: Vec<u64>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct NodeMessage {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    incarnation: String,
}

/// The command nests so deeply that it could not be decoded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooDeep;

/// Encodes a command and leaves space for the proposal's id, which [`set_proposal_id`] fills in.
///
/// A command that could not be decoded again is refused: an entry that no member can read would stop every
/// member that has it, at each start again.
pub(crate) fn encode_command(command: &Command) -> Result<BytesMut, TooDeep> {
    let mut buffer = BytesMut::with_capacity(COMMAND_HEADER_BYTES + command.encoded_len());
    buffer.extend_from_slice(&[FORMAT, KIND_COMMAND]);
    buffer.extend_from_slice(&[0; PROPOSAL_ID_BYTES]);
    command.encode(&mut buffer).expect("a BytesMut grows as needed");
    if nests(command) && decode_command(Bytes::copy_from_slice(&buffer[COMMAND_HEADER_BYTES..])).is_err() {
        return Err(TooDeep);
    }
    Ok(buffer)
}

/// Whether the command is a transaction that contains another one. Other commands have only a few levels.
fn nests(command: &Command) -> bool {
    let Some(Kind::Txn(txn)) = &command.kind else { return false };
    txn.success.iter().chain(&txn.failure).any(|op| matches!(op.kind, Some(OpKind::Txn(_))))
}

/// Writes the proposal's id into an encoded command.
pub(crate) fn set_proposal_id(entry: &mut [u8], id: ProposalId) {
    let fields = [id.member.0, id.boot, id.sequence, id.lowest_unsettled];
    for (place, field) in entry[PREFIX_BYTES..COMMAND_HEADER_BYTES].chunks_exact_mut(8).zip(fields) {
        place.copy_from_slice(&field.to_le_bytes());
    }
}

/// A command that does nothing, with the proposal's id of `entry`.
pub(crate) fn noop_in_place_of(entry: &Bytes) -> Bytes {
    let noop = Command { kind: Some(Kind::Noop(Noop {})) };
    match (encode_command(&noop), proposal_id(entry)) {
        (Ok(mut noop), Ok(id)) => {
            set_proposal_id(&mut noop, id);
            noop.freeze()
        }
        _ => entry.clone(),
    }
}

/// The peer URLs that an entry gives to a member, if it does. Cheap for all other entries. The URLs of a
/// start only count for a founder, whose URLs are known from its flags.
pub(crate) fn member_address(entry: &Bytes) -> Option<PeerAddress> {
    /// The first byte of these commands: their tag in [`Command`], as a message.
    const TAGS: [u8; 3] = [10 << 3 | 2, 12 << 3 | 2, 14 << 3 | 2];
    if entry.get(1) != Some(&KIND_COMMAND) || !TAGS.contains(entry.get(COMMAND_HEADER_BYTES)?) {
        return None;
    }
    let EntryBody::Command(_, command) = decode_body(entry.clone()).ok()? else { return None };
    let (member, urls, public_key) = match command.kind? {
        Kind::AddMember(add) => (add.member, add.peer_urls, Vec::new()),
        Kind::UpdateMember(update) => (update.member, update.peer_urls, Vec::new()),
        Kind::EnrolMember(enrol) => (enrol.member, enrol.peer_urls, enrol.public_key),
        _ => return None,
    };
    Some(PeerAddress { member: MemberId(member), urls, public_key })
}

/// For a planted bug: another command than the one that was proposed.
pub(crate) fn with_another_command(entry: &Bytes) -> Bytes {
    let is_command = entry.get(1) == Some(&KIND_COMMAND);
    if is_command { noop_in_place_of(entry) } else { entry.clone() }
}

/// For a planted bug: registers the member under another name.
pub(crate) fn with_another_name(entry: &Bytes) -> Bytes {
    let Ok(EntryBody::Command(id, Command { kind: Some(Kind::RegisterMember(start)) })) =
        decode_body(entry.clone())
    else {
        return entry.clone();
    };
    let renamed = RegisterMember { name: format!("{}?", start.name), ..start };
    let mut entry = encode_command(&Command { kind: Some(Kind::RegisterMember(renamed)) })
        .expect("it nests no deeper than before");
    set_proposal_id(&mut entry, id);
    entry.freeze()
}

/// For a planted bug: the same command with another id, so that no member recognises it as a copy.
pub(crate) fn with_another_id(entry: &Bytes) -> Bytes {
    /// Far above the number of proposals in a boot.
    const FAR: u64 = 1 << 60;
    let mut entry = BytesMut::from(&entry[..]);
    if let Ok(id) = proposal_id(&entry) {
        set_proposal_id(&mut entry, ProposalId { sequence: id.sequence | FAR, ..id });
    }
    entry.freeze()
}

/// The bytes that the log stores for an openraft entry.
pub(crate) fn encode_payload(payload: EntryPayload<EncodedCommand, u64, Incarnation>) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[FORMAT, KIND_BLANK]),
        EntryPayload::Normal(command) => command.0,
        EntryPayload::Membership(membership) => encode_membership(&membership),
    }
}

/// A membership as stored in its log entry and in the store.
pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    let message = MembershipMessage {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|voters| VotersMessage { ids: voters.iter().copied().collect() })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| NodeMessage { id: *id, incarnation: node.0.clone() })
            .collect(),
    };
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
    buffer.extend_from_slice(&[FORMAT, KIND_MEMBERSHIP]);
    message.encode(&mut buffer).expect("a BytesMut grows as needed");
    buffer.freeze()
}

/// Reads back [`encode_membership`].
pub(crate) fn decode_membership(entry: &Bytes) -> Result<Membership, DecodeError> {
    match prefix(entry)? {
        KIND_MEMBERSHIP => {}
        other => return Err(DecodeError::Kind(other)),
    }
    let message = MembershipMessage::decode(entry.slice(PREFIX_BYTES..))?;
    let configs =
        message.configs.into_iter().map(|voters| voters.ids.into_iter().collect::<BTreeSet<u64>>()).collect();
    let nodes: BTreeMap<u64, Incarnation> =
        message.nodes.into_iter().map(|node| (node.id, Incarnation(node.incarnation))).collect();
    Membership::new(configs, nodes).map_err(|_| DecodeError::Membership)
}

/// The membership in the store, for openraft. Empty if the store has none.
pub(crate) fn decode_stored_membership(
    stored: Option<&(LogId, Bytes)>,
) -> Result<StoredMembership, DecodeError> {
    match stored {
        None => Ok(StoredMembership::default()),
        Some((id, entry)) => Ok(StoredMembership::new(Some(raft_log_id(*id)), decode_membership(entry)?)),
    }
}

/// The part of a stored entry that openraft sees.
pub(crate) fn decode_payload(
    entry: Bytes,
) -> Result<<TypeConfig as openraft::RaftTypeConfig>::Payload, DecodeError> {
    Ok(match prefix(&entry)? {
        KIND_BLANK => EntryPayload::Blank,
        KIND_COMMAND => EntryPayload::Normal(EncodedCommand(entry)),
        KIND_MEMBERSHIP => EntryPayload::Membership(decode_membership(&entry)?),
        other => return Err(DecodeError::Kind(other)),
    })
}

/// The part of a stored entry that the store applies.
pub(crate) fn decode_body(entry: Bytes) -> Result<EntryBody, DecodeError> {
    match prefix(&entry)? {
        KIND_BLANK => Ok(EntryBody::Blank),
        KIND_MEMBERSHIP => Ok(EntryBody::Membership(entry)),
        KIND_COMMAND => {
            let id = proposal_id(&entry)?;
            Ok(EntryBody::Command(id, decode_command(entry.slice(COMMAND_HEADER_BYTES..))?))
        }
        other => Err(DecodeError::Kind(other)),
    }
}

fn proposal_id(entry: &[u8]) -> Result<ProposalId, DecodeError> {
    let header = entry.get(PREFIX_BYTES..COMMAND_HEADER_BYTES).ok_or(DecodeError::Short(entry.len()))?;
    let field = |place: usize| {
        let bytes = header[place * 8..place * 8 + 8].try_into().expect("eight bytes were sliced");
        u64::from_le_bytes(bytes)
    };
    Ok(ProposalId {
        member: MemberId(field(0)),
        boot: field(1),
        sequence: field(2),
        lowest_unsettled: field(3),
    })
}

fn prefix(entry: &[u8]) -> Result<u8, DecodeError> {
    match entry {
        [FORMAT, kind, ..] => Ok(*kind),
        [format, _, ..] => Err(DecodeError::Format(*format)),
        _ => Err(DecodeError::Short(entry.len())),
    }
}

#[cfg(test)]
mod tests {
    use dqlited_store::command::{Op, Put, TXN_LEVELS_MAX, Txn};

    use super::*;

    fn put() -> Command {
        let put =
            Put { key: Bytes::from_static(b"k"), value: Bytes::from_static(b"value"), ..Default::default() };
        Command { kind: Some(Kind::Put(put)) }
    }

    /// A put inside of `count` nested transactions.
    fn levels(count: usize) -> Command {
        let Some(Kind::Put(leaf)) = put().kind else { unreachable!("it is a put") };
        let around = |kind| Txn { success: vec![Op { kind: Some(kind) }], ..Default::default() };
        let txn = (1..count).fold(around(OpKind::Put(leaf)), |inner, _| around(OpKind::Txn(inner)));
        Command { kind: Some(Kind::Txn(txn)) }
    }

    #[test]
    fn a_command_that_could_not_be_decoded_again_is_refused() {
        let encoded = (1..=TXN_LEVELS_MAX + 5).map(|count| (count, encode_command(&levels(count))));
        let (taken, refused): (Vec<_>, Vec<_>) = encoded.partition(|(_, entry)| entry.is_ok());
        for (count, entry) in taken {
            let entry = entry.unwrap().freeze();
            let read = decode_body(entry).unwrap_or_else(|error| panic!("{count} levels: {error}"));
            assert!(matches!(read, EntryBody::Command(_, command) if command == levels(count)));
        }
        assert!(refused.iter().all(|(count, _)| *count > TXN_LEVELS_MAX), "{:?}", refused.first());
        assert_eq!(refused.len(), 5);
    }

    #[test]
    fn a_decoded_command_entry_has_its_proposal_id() {
        let id =
            ProposalId { member: MemberId(u64::MAX - 1), boot: 7, sequence: 1 << 40, lowest_unsettled: 3 };
        let mut entry = encode_command(&put()).unwrap();
        set_proposal_id(&mut entry, id);
        let entry = entry.freeze();
        match decode_body(entry.clone()).unwrap() {
            EntryBody::Command(found, command) => assert_eq!((found, command), (id, put())),
            other => panic!("{other:?}"),
        }
        assert_eq!(encode_payload(decode_payload(entry.clone()).unwrap()), entry);
    }

    #[test]
    fn a_command_entry_has_the_documented_bytes() {
        let id = ProposalId { member: MemberId(1), boot: 2, sequence: 3, lowest_unsettled: 4 };
        let mut entry = encode_command(&put()).unwrap();
        set_proposal_id(&mut entry, id);
        let header: [u8; 34] = [
            1, 2, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0,
            0, 0,
        ];
        assert_eq!(&entry[..34], &header);
        assert_eq!(&entry[34..], &[0x0a, 10, 0x0a, 1, b'k', 0x12, 5, b'v', b'a', b'l', b'u', b'e']);
    }

    #[test]
    fn the_peer_urls_of_a_member_are_found_in_every_entry_that_sets_them() {
        use dqlited_store::command::{AddMember, EnrolMember, RemoveMember, UpdateMember};
        let urls = vec!["http://a:2380".to_string()];
        let (member, peer_urls) = (7, urls.clone());
        for (kind, found) in [
            (Kind::RegisterMember(RegisterMember { member, peer_urls, ..Default::default() }), false),
            (Kind::AddMember(AddMember { member, peer_urls: urls.clone(), is_learner: true }), true),
            (Kind::UpdateMember(UpdateMember { member, peer_urls: urls.clone() }), true),
            (Kind::EnrolMember(EnrolMember { member, peer_urls: urls.clone(), ..Default::default() }), true),
            (Kind::RemoveMember(RemoveMember { member }), false),
            (Kind::Noop(Noop {}), false),
        ] {
            let entry = encode_command(&Command { kind: Some(kind) }).unwrap().freeze();
            assert_eq!(
                member_address(&entry).map(|address| (address.member, address.urls)),
                found.then(|| (MemberId(member), urls.clone()))
            );
        }
        assert_eq!(member_address(&encode_command(&Command { kind: None }).unwrap().freeze()), None);
        assert_eq!(member_address(&Bytes::from_static(&[FORMAT, KIND_BLANK])), None);
    }

    #[test]
    fn a_joint_membership_with_a_learner_is_decoded_unchanged() {
        let nodes: BTreeMap<u64, Incarnation> =
            [(1, "one"), (2, "two"), (3, "")].map(|(id, name)| (id, Incarnation(name.into()))).into();
        let membership = Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes).unwrap();
        let entry = encode_membership(&membership);
        assert_eq!(decode_membership(&entry).unwrap(), membership);
        assert_eq!(decode_payload(entry).unwrap(), EntryPayload::Membership(membership));
    }

    #[test]
    fn unknown_formats_and_kinds_are_refused() {
        let error = |bytes: &'static [u8]| decode_body(Bytes::from_static(bytes)).unwrap_err();
        assert_eq!(error(&[9, 2, 0]), DecodeError::Format(9));
        assert_eq!(error(&[1, 77, 0]), DecodeError::Kind(77));
        assert_eq!(error(&[1, 2, 0, 0]), DecodeError::Short(4));
        assert_eq!(error(&[]), DecodeError::Short(0));
        assert!(matches!(decode_membership(&Bytes::from_static(&[1, 2])), Err(DecodeError::Kind(2))));
    }
}
