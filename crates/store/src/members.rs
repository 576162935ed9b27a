//! The members of the cluster and their published records, and the ids of removed members.

use rusqlite::{Connection, OptionalExtension};

use prost::Message;

use crate::apply_error::ApplyError;
use crate::command::{AddMember, EnrolMember, RegisterMember, UpdateMember};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::read::MemberRecord;
use crate::response::CommandError;
use crate::sql::{DATABASE_FILE, failed, prepare};

/// A row of the table `member`.
#[derive(Clone, PartialEq, ::prost::Message)]
struct Row {
    /// The record published at the member's last start; only the id is set if it has never started.
    #[prost(message, required, tag = "16")]
    start: RegisterMember,
    /// The current peer URLs: those with which the member was added or first started, or those of a later
    /// update.
    #[prost(string, repeated, tag = "17")]
    peer_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote until it is promoted.
    #[prost(bool, tag = "18")]
    is_learner: bool,
}

impl Row {
    fn record(self) -> MemberRecord {
        let start = self.start;
        MemberRecord {
            id: MemberId(start.member),
            name: start.name,
            peer_urls: self.peer_urls,
            client_urls: start.client_urls,
            is_learner: self.is_learner,
            site: start.site,
            protocol_min: start.protocol_min,
            protocol_max: start.protocol_max,
            voters_max: start.voters_max,
            boot: start.boot,
            boot_nonce: start.boot_nonce,
            incarnation: start.incarnation,
            public_key: start.public_key,
        }
    }
}

/// All members, ordered by id.
pub(crate) fn load(connection: &Connection) -> Result<Vec<MemberRecord>, StoreError> {
    let mut records: Vec<_> = rows(connection)?.into_iter().map(Row::record).collect();
    // SQLite orders the ids as signed numbers.
    records.sort_unstable_by_key(|record| record.id);
    Ok(records)
}

fn rows(connection: &Connection) -> Result<Vec<Row>, StoreError> {
    const CONTEXT: &str = "read the members";
    let mut statement = prepare(connection, "SELECT record FROM member", CONTEXT)?;
    let records = statement
        .query_map([], |row| row.get::<_, Vec<u8>>(0))
        .and_then(|rows| rows.collect::<Result<Vec<_>, _>>())
        .map_err(failed(CONTEXT))?;
    records.iter().map(|bytes| decode(bytes)).collect()
}

fn decode(bytes: &[u8]) -> Result<Row, StoreError> {
    Row::decode(bytes).map_err(|error| StoreError::Corrupt {
        path: DATABASE_FILE.into(),
        detail: format!("a member's record cannot be decoded: {error}"),
    })
}

fn row(connection: &Connection, member: u64) -> Result<Option<Row>, StoreError> {
    const CONTEXT: &str = "read a member's record";
    let bytes = prepare(connection, "SELECT record FROM member WHERE id = ?1", CONTEXT)?
        .query_row([member as i64], |row| row.get::<_, Vec<u8>>(0))
        .optional()
        .map_err(failed(CONTEXT))?;
    bytes.map(|bytes| decode(&bytes)).transpose()
}

fn write(connection: &Connection, row: &Row) -> Result<(), StoreError> {
    const CONTEXT: &str = "write a member's record";
    prepare(connection, "INSERT OR REPLACE INTO member VALUES(?1, ?2)", CONTEXT)?
        .execute((row.start.member as i64, row.encode_to_vec()))
        .map_err(failed(CONTEXT))?;
    Ok(())
}

/// Whether the member with this id was removed.
pub(crate) fn is_removed(connection: &Connection, member: u64) -> Result<bool, StoreError> {
    const CONTEXT: &str = "check for a removed member";
    prepare(connection, "SELECT 1 FROM removed WHERE id = ?1", CONTEXT)?
        .exists([member as i64])
        .map_err(failed(CONTEXT))
}

/// Registers a start of a member. Its peer URLs are only used the first time, as in etcd: different flags or
/// defaults at a later start must not make the member unreachable.
///
/// A member with a public key has announced its address before, so its peer URLs count. It also keeps its `--voters`.
pub(crate) fn register(connection: &Connection, start: &RegisterMember) -> Result<(), StoreError> {
    let before = row(connection, start.member)?.unwrap_or_default();
    let mut start = start.clone();
    let has_key = !start.public_key.is_empty();
    if has_key && start.voters_max == 0 {
        start.voters_max = before.start.voters_max;
    }
    let moves = has_key && !is_url_taken(connection, start.member, &start.peer_urls)?;
    let peer_urls =
        if moves || before.peer_urls.is_empty() { start.peer_urls.clone() } else { before.peer_urls };
    write(connection, &Row { start, peer_urls, is_learner: before.is_learner })
}

/// Adds a member with its key, or gives the key to a member that was added without one.
pub(crate) fn enrol(connection: &Connection, enrol: &EnrolMember) -> Result<(), ApplyError> {
    let EnrolMember { member, peer_urls, name, site, public_key } = enrol.clone();
    let (all, added) = (rows(connection)?, row(connection, member)?.unwrap_or_default());
    let is_id_taken =
        added.start.boot != 0 || !added.start.public_key.is_empty() || is_removed(connection, member)?;
    if is_id_taken || all.iter().any(|row| row.start.public_key == public_key) {
        return Err(CommandError::MemberExists.into());
    }
    check_urls(connection, member, &peer_urls)?;
    if all.iter().any(|row| row.start.name == name) {
        return Err(CommandError::NameExists.into());
    }
    // Inherited, so that the setting outlives the member that was started with it.
    let voters_max = all.iter().map(|row| row.start.voters_max).max().unwrap_or_default();
    let start = RegisterMember { member, name, site, public_key, voters_max, ..RegisterMember::default() };
    Ok(write(connection, &Row { start, peer_urls, is_learner: added.is_learner })?)
}

/// Adds a member, which may join from now on.
pub(crate) fn add(connection: &Connection, add: &AddMember) -> Result<(), ApplyError> {
    if row(connection, add.member)?.is_some() || is_removed(connection, add.member)? {
        return Err(CommandError::MemberExists.into());
    }
    check_urls(connection, add.member, &add.peer_urls)?;
    let start = RegisterMember { member: add.member, ..RegisterMember::default() };
    write(connection, &Row { start, peer_urls: add.peer_urls.clone(), is_learner: add.is_learner })?;
    Ok(())
}

/// Changes the peer URLs of a member.
pub(crate) fn update(connection: &Connection, update: &UpdateMember) -> Result<(), ApplyError> {
    let row = row(connection, update.member)?.ok_or(CommandError::MemberNotFound)?;
    check_urls(connection, update.member, &update.peer_urls)?;
    write(connection, &Row { peer_urls: update.peer_urls.clone(), ..row })?;
    Ok(())
}

/// Turns a learner into a voter.
pub(crate) fn promote(connection: &Connection, member: u64) -> Result<(), ApplyError> {
    let row = row(connection, member)?.ok_or(CommandError::MemberNotFound)?;
    if !row.is_learner {
        return Err(CommandError::NotALearner.into());
    }
    write(connection, &Row { is_learner: false, ..row })?;
    Ok(())
}

/// Removes a member for good.
pub(crate) fn remove(connection: &Connection, member: u64) -> Result<(), ApplyError> {
    const CONTEXT: &str = "remove a member";
    row(connection, member)?.ok_or(CommandError::MemberNotFound)?;
    if !rows(connection)?.iter().any(|row| row.start.member != member && !row.is_learner) {
        return Err(CommandError::LastVoter.into());
    }
    for sql in ["DELETE FROM member WHERE id = ?1", "INSERT INTO removed VALUES(?1)"] {
        prepare(connection, sql, CONTEXT)?.execute([member as i64]).map_err(failed(CONTEXT))?;
    }
    Ok(())
}

/// Removes a member that has never started, and so has no vote.
pub(crate) fn withdraw(connection: &Connection, member: u64) -> Result<(), ApplyError> {
    match row(connection, member)? {
        Some(row) if row.start.boot != 0 => Err(CommandError::MemberExists.into()),
        _ => remove(connection, member),
    }
}

/// Refuses peer URLs that another member has.
fn check_urls(connection: &Connection, member: u64, peer_urls: &[String]) -> Result<(), ApplyError> {
    if is_url_taken(connection, member, peer_urls)? {
        Err(CommandError::PeerUrlExists.into())
    } else {
        Ok(())
    }
}

fn is_url_taken(connection: &Connection, member: u64, peer_urls: &[String]) -> Result<bool, StoreError> {
    let others = rows(connection)?.into_iter().filter(|row| row.start.member != member);
    Ok(others.flat_map(|row| row.peer_urls).any(|url| peer_urls.contains(&url)))
}
