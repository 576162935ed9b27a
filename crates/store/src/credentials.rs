//! The row with the cluster's CA and join tokens, which is outside of etcd's keys, hashes and backups.
//!
//! Its table is created by the first command that needs it. Until then, earlier versions can still open the store.

use rusqlite::Connection;

use crate::apply_error::ApplyError;
use crate::command::StoredCredentials;
use crate::error::StoreError;
use crate::response::CommandError;
use crate::schema::FORMAT_WITH_CREDENTIALS;
use crate::sql::{failed, prepare};

const TABLE: &str = "CREATE TABLE credentials(one INTEGER PRIMARY KEY CHECK(one = 1), version INTEGER NOT NULL, encoded BLOB NOT NULL)";

pub(crate) fn load(connection: &Connection) -> Result<StoredCredentials, StoreError> {
    const CONTEXT: &str = "read the credentials";
    let has_table = prepare(connection, "SELECT 1 FROM sqlite_schema WHERE name = 'credentials'", CONTEXT)?
        .exists([])
        .map_err(failed(CONTEXT))?;
    if !has_table {
        return Ok(StoredCredentials::default());
    }
    prepare(connection, "SELECT version, encoded FROM credentials", CONTEXT)?
        .query_row([], |row| Ok(StoredCredentials { version: row.get(0)?, encoded: row.get(1)? }))
        .map_err(failed(CONTEXT))
}

/// Replaces the credentials, unless they have changed since the proposer read them.
pub(crate) fn set(connection: &Connection, next: &StoredCredentials) -> Result<(), ApplyError> {
    const CONTEXT: &str = "write the credentials";
    let version = load(connection)?.version;
    if version.checked_add(1) != Some(next.version) {
        return Err(CommandError::CredentialsChanged.into());
    }
    if version == 0 {
        let upgrade = format!("{TABLE}; PRAGMA user_version={FORMAT_WITH_CREDENTIALS};");
        connection.execute_batch(&upgrade).map_err(failed(CONTEXT))?;
    }
    prepare(connection, "INSERT OR REPLACE INTO credentials VALUES(1, ?1, ?2)", CONTEXT)?
        .execute((next.version, &next.encoded))
        .map_err(failed(CONTEXT))?;
    Ok(())
}
