//! What this crate parses, for the fuzz targets in `tests/fuzz`. They cannot reach it in another way.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use dqlited_log::RealDisk;
use dqlited_proto::peer::{
    AppendRequest, AppendResponse, JoinRequest, OfferSnapshotRequest, Passport, ProposeRequest, SnapshotPart,
    VoteRequest,
};
use dqlited_store::{Command, EntryBody, LeaderId, LogId, MemberId};
use flate2::Compression;
use flate2::write::ZlibEncoder;
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::data_dir::identity::{self, Identity, KnownMember};
use crate::environment::IDENTITY_FILE;
use crate::peer_service::propose;
use crate::protocol::entry;
use crate::protocol::member::{Boot, Boots, LocalMember};
use crate::protocol::message::{
    from_append, from_append_response, from_last, from_own_leader, to_append, to_append_response, to_leader,
    to_log_id,
};
use crate::snapshot::copy::PART_BYTES;
use crate::snapshot::receiver::write_part;
use crate::transport::passport::{self, Caller};

/// The member that receives all messages, and the one that sends them.
const RECEIVER: MemberId = MemberId(1);
const SENDER: MemberId = MemberId(2);

const APPEND: u8 = 0;
const APPEND_ANSWER: u8 = 1;
const PROPOSE: u8 = 2;
const VOTE: u8 = 3;
const JOIN: u8 = 4;
const PASSPORT: u8 = 5;
const OFFER: u8 = 6;

/// Receives a message; its first byte is the kind. Returns the commands that the member would apply.
///
/// # Panics
/// If an accepted message means something else when it is sent on.
pub fn peer_message(mut message: Bytes) -> Vec<Command> {
    if message.is_empty() {
        return Vec::new();
    }
    match message.split_to(1)[0] {
        APPEND => AppendRequest::decode(message).map(append).unwrap_or_default(),
        PROPOSE => ProposeRequest::decode(message).map(propose).unwrap_or_default(),
        APPEND_ANSWER => {
            if let Ok(Ok(answer)) = AppendResponse::decode(message).map(from_append_response) {
                let sent = to_append_response(&answer);
                let again = from_append_response(sent).expect("accepted before");
                assert_eq!(to_append_response(&again), sent);
            }
            Vec::new()
        }
        VOTE => {
            if let Ok(request) = VoteRequest::decode(message) {
                let _ = (from_own_leader(request.candidate, SENDER), from_last(request.last.as_ref()));
            }
            Vec::new()
        }
        OFFER => {
            if let Ok(offer) = OfferSnapshotRequest::decode(message) {
                let _ = (from_own_leader(offer.leader, SENDER), from_last(offer.last.as_ref()));
            }
            Vec::new()
        }
        PASSPORT => {
            read_passport(&message);
            Vec::new()
        }
        _ => {
            let _ = JoinRequest::decode(message);
            Vec::new()
        }
    }
}

fn read_passport(message: &[u8]) {
    let mut metadata = MetadataMap::new();
    metadata.insert_bin(passport::PASSPORT, MetadataValue::from_bytes(message));
    let boots = Boots { present: Boot { number: 1, nonce: 1 }, earlier: Vec::new() };
    let local = LocalMember { cluster_id: 5, id: RECEIVER, incarnation: "a".into(), boots };
    if let Ok(accepted) = passport::read(&metadata, &local) {
        let caller = Caller::new(accepted, &local);
        assert!(caller.member != RECEIVER && caller.member != MemberId(0));
        caller.boots.lack(Boot { number: 1, nonce: 1 });
    }
}

fn append(request: AppendRequest) -> Vec<Command> {
    let Ok(accepted) = from_append(request, RECEIVER) else { return Vec::new() };
    let sent = to_append(accepted);
    let again = from_append(sent.clone(), RECEIVER).expect("accepted before");
    assert_eq!(to_append(again), sent);
    sent.entries.into_iter().filter_map(|entry| command(entry.payload)).collect()
}

fn propose(request: ProposeRequest) -> Vec<Command> {
    if propose::check(&request.entry, SENDER).is_err() {
        return Vec::new();
    }
    command(request.entry).into_iter().collect()
}

/// The command of an entry. Without a kind it comes from a newer version, and the member stops.
fn command(entry: Bytes) -> Option<Command> {
    match entry::decode_body(entry) {
        Ok(EntryBody::Command(_, command)) => Some(command).filter(|command| command.kind.is_some()),
        _ => None,
    }
}

/// Valid messages of each kind. Some of them contain these commands.
pub fn peer_messages(commands: &[Command]) -> Vec<Vec<u8>> {
    let of_kind = |kind: u8, message: Vec<u8>| [&[kind], &message[..]].concat();
    let leader = LeaderId { term: 2, node: SENDER };
    let id = |index| Some(to_log_id(LogId { leader, index }));
    let vote = VoteRequest { candidate: Some(to_leader(leader)), last: id(5), is_transfer: false };
    let offer = OfferSnapshotRequest { leader: Some(to_leader(leader)), last: id(5), ..Default::default() };
    let passport = Passport {
        protocol: passport::PROTOCOL,
        cluster_id: 5,
        from: SENDER.0,
        to: RECEIVER.0,
        from_boot: 2,
        from_earlier: vec![Default::default()],
        ..Default::default()
    };
    let mut messages = vec![
        of_kind(VOTE, vote.encode_to_vec()),
        of_kind(OFFER, offer.encode_to_vec()),
        of_kind(PASSPORT, passport.encode_to_vec()),
        of_kind(
            JOIN,
            JoinRequest { peer_urls: vec!["http://a:2380".into()], ..Default::default() }.encode_to_vec(),
        ),
    ];
    for command in commands {
        let mut payload = entry::encode_command(command).expect("it nests little");
        entry::set_proposal_id(
            &mut payload,
            dqlited_store::ProposalId { member: SENDER, boot: 1, sequence: 1, lowest_unsettled: 1 },
        );
        let entry = payload.freeze();
        let proposal = ProposeRequest { leader: Some(to_leader(leader)), sequence: 1, entry: entry.clone() };
        let append = AppendRequest {
            leader: Some(to_leader(leader)),
            previous: id(5),
            committed: id(4),
            entries: vec![dqlited_proto::peer::Entry { id: id(6), payload: entry }],
        };
        messages.push(of_kind(PROPOSE, proposal.encode_to_vec()));
        messages.push(of_kind(APPEND, append.encode_to_vec()));
    }
    let matched = dqlited_proto::peer::Matched { last: id(6) };
    let outcome = Some(dqlited_proto::peer::append_response::Outcome::Matched(matched));
    messages.push(of_kind(APPEND_ANSWER, AppendResponse { outcome }.encode_to_vec()));
    messages
}

/// Reads an identity file, as it is and with a valid checksum.
///
/// # Panics
/// If an accepted identity is another one after it was written again.
pub fn identity(folder: &Path, file: &[u8]) {
    let files = RealDisk::open(folder).expect("a folder");
    for bytes in [file.to_vec(), [file, &identity::checksum_field(file)].concat()] {
        std::fs::write(folder.join(IDENTITY_FILE), bytes).expect("written");
        if let Ok(Some(found)) = identity::read(&files, folder) {
            identity::write(&files, folder, &found).expect("written");
            assert_eq!(identity::read(&files, folder).expect("a valid file"), Some(found));
        }
    }
}

/// Valid identity files without their checksums.
pub fn identities(folder: &Path) -> Vec<Vec<u8>> {
    let files = RealDisk::open(folder).expect("a folder");
    let known = |member| KnownMember {
        member,
        peer_urls: vec!["http://a:2380".into()],
        incarnation: "a".into(),
        public_key: Vec::new(),
    };
    let alone =
        Identity { incarnation: "b".into(), cluster_id: 5, member_id: 6, boot: 1, ..Default::default() };
    let founder = Identity {
        cluster_token: "token".into(),
        is_bootstrapped: true,
        has_had_log: true,
        founders: vec![known(1), known(6)],
        boots: vec![Default::default()],
        ..alone.clone()
    };
    let joined = Identity { joined: vec![known(1)], ..alone.clone() };
    let written = |identity| {
        identity::write(&files, folder, &identity).expect("written");
        let mut bytes = std::fs::read(folder.join(IDENTITY_FILE)).expect("written before");
        bytes.truncate(bytes.len() - identity::CHECKSUM_FIELD_BYTES);
        bytes
    };
    [alone, founder, joined].map(written).to_vec()
}

/// Receives a snapshot in parts, and before each of them a damaged one.
///
/// # Panics
/// If a damaged part is accepted or an intact one is not.
pub fn snapshot_parts(file: &File, snapshot: &[u8]) {
    let path = Path::new("the snapshot");
    for (number, plain) in snapshot.chunks(PART_BYTES).enumerate() {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).expect("a Vec grows as needed");
        let deflated = Bytes::from(encoder.finish().expect("a Vec grows as needed"));
        let part = SnapshotPart {
            snapshot: 1,
            offset: (number * PART_BYTES) as u64,
            checksum: crc32c::crc32c(plain),
            deflated,
        };
        let not_deflated = SnapshotPart { deflated: Bytes::copy_from_slice(plain), ..part.clone() };
        let other = SnapshotPart { checksum: !part.checksum, ..part.clone() };
        assert!(write_part(file, path, &not_deflated).is_err() && write_part(file, path, &other).is_err());
        write_part(file, path, &part).expect("an intact part");
    }
}
