//! The file `identity`: whose data directory it is, and how often it was started.

use std::io;
use std::path::Path;

use dqlited_log::{Disk, DiskFile};
use dqlited_proto::peer;
use prost::Message;

use crate::data_dir::error::DataDirError;
use crate::environment::IDENTITY_FILE;

/// A store whose directory has this version has checksums, which earlier versions of the program would leave wrong.
pub(crate) const VERSION: u8 = 2;
/// The first version had no checksum.
const VERSION_WITHOUT_CHECKSUM: u8 = 1;
/// The checksum is the last field of the message, with tag 15 and type fixed32, and covers everything before it.
/// Versions that do not know it ignore it.
const CHECKSUM_KEY: u8 = 15 << 3 | 5;
pub(crate) const CHECKSUM_FIELD_BYTES: usize = 5;
/// Later formats are numbered up to here. A larger first byte means that the file is damaged.
const VERSIONS_AHEAD: u8 = 16;
/// The next version of the file, while it is written.
pub(crate) const IDENTITY_FILE_NEW: &str = "identity.new";
/// An identity has some hundred bytes, and a token as long as the command line allows.
const IDENTITY_BYTES_MAX: u64 = 1 << 20;

/// The contents of the file after its version byte. Tag 15 is the checksum.
#[derive(Clone, PartialEq, ::prost::Message)]
pub(crate) struct Identity {
    /// Random number of the data directory. It distinguishes a member with a new disk from its former self.
    #[prost(string, tag = "1")]
    pub incarnation: String,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "3")]
    pub member_id: u64,
    /// Counts the starts from 1. It is raised and synced before a start proposes anything.
    #[prost(uint64, tag = "4")]
    pub boot: u64,
    #[prost(string, tag = "5")]
    pub cluster_token: String,
    /// The member has written its first log entry or has joined a cluster. If its log is empty then, entries
    /// were lost.
    #[prost(bool, tag = "6")]
    pub is_bootstrapped: bool,
    /// The members of the cluster when this member joined it. Empty for a founder.
    #[prost(message, repeated, tag = "7")]
    pub joined: Vec<KnownMember>,
    /// The log has held entries. If it is empty now, entries were lost, also if the member has joined.
    #[prost(bool, tag = "8")]
    pub has_had_log: bool,
    /// The founders of the cluster, including this member. Empty if the member has joined later.
    #[prost(message, repeated, tag = "9")]
    pub founders: Vec<KnownMember>,
    /// The last boot that is known to be registered, and all boots since then, including the present one.
    #[prost(message, repeated, tag = "10")]
    pub boots: Vec<peer::Boot>,
    /// The store has had checksums. If they are gone, new ones would cover damage.
    #[prost(bool, tag = "11")]
    pub has_checksums: bool,
}

/// Another member as this data directory knows it.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct KnownMember {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// Empty if it is not known.
    #[prost(string, tag = "3")]
    pub incarnation: String,
    /// Empty unless the cluster has its own CA.
    #[prost(bytes = "vec", tag = "4")]
    pub public_key: Vec<u8>,
}

/// Reads the file. `None` if there is none.
pub(crate) fn read(files: &dyn Disk, data_dir: &Path) -> Result<Option<Identity>, DataDirError> {
    let bytes = match files.open(IDENTITY_FILE).and_then(|file| read_whole(&*file)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(DataDirError::of_file(&data_dir.join(IDENTITY_FILE), "read it", source, data_dir));
        }
    };
    let damaged = |detail: &str| DataDirError::Damaged {
        path: data_dir.to_owned(),
        detail: format!(
            "its {IDENTITY_FILE} file is damaged, it {detail}; put that file back from a backup of the directory, do not \
             start on the rest without it"
        ),
    };
    let (version, message) = bytes.split_first().ok_or_else(|| damaged("is empty"))?;
    let has_checksum = has_checksum(&bytes);
    match *version {
        VERSION_WITHOUT_CHECKSUM => {}
        VERSION if has_checksum => {}
        VERSION => return Err(damaged("has a wrong checksum")),
        // A newer format has the next version numbers and still contains the fields of this one. Everything
        // else is damage.
        found if (VERSION + 1..=VERSIONS_AHEAD).contains(&found) && has_checksum => {
            return Err(DataDirError::NewerVersion { path: data_dir.to_owned(), found });
        }
        found => {
            return Err(damaged(&format!("begins with {found}, which is not a version of its format")));
        }
    }
    decode(message).map(Some).ok_or_else(|| damaged("does not decode to a whole identity"))
}

/// Whether the file ends with its checksum.
pub(super) fn has_checksum(bytes: &[u8]) -> bool {
    bytes
        .split_last_chunk::<CHECKSUM_FIELD_BYTES>()
        .is_some_and(|(covered, found)| *found == checksum_field(covered))
}

pub(crate) fn checksum_field(covered: &[u8]) -> [u8; CHECKSUM_FIELD_BYTES] {
    let [a, b, c, d] = crc32c::crc32c(covered).to_le_bytes();
    [CHECKSUM_KEY, a, b, c, d]
}

/// Decodes the message. `None` if it is incomplete.
fn decode(message: &[u8]) -> Option<Identity> {
    let identity = Identity::decode(message).ok()?;
    let is_whole = identity.boot != 0 && identity.member_id != 0 && !identity.incarnation.is_empty();
    is_whole.then_some(identity)
}

fn read_whole(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let size = file.size()?;
    if size > IDENTITY_BYTES_MAX {
        return Err(io::Error::other(format!("{size} bytes are too many")));
    }
    let mut bytes = vec![0; size as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Replaces the file durably. A crash leaves either the old or the new one.
pub(crate) fn write(files: &dyn Disk, data_dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    let path = data_dir.join(IDENTITY_FILE_NEW);
    let fault = |action, source| DataDirError::of_file(&path, action, source, data_dir);
    let mut bytes = vec![VERSION];
    identity.encode(&mut bytes).expect("a Vec grows as needed");
    bytes.extend(checksum_field(&bytes));
    match files.remove(IDENTITY_FILE_NEW) {
        // An earlier start was killed while it wrote the file.
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(fault("remove it", source)),
    }
    let file = files.create(IDENTITY_FILE_NEW).map_err(|source| fault("create it", source))?;
    file.write_at(0, &bytes).map_err(|source| fault("write it", source))?;
    file.sync_data().map_err(|source| fault("sync it", source))?;
    files.rename(IDENTITY_FILE_NEW, IDENTITY_FILE).map_err(|source| fault("rename it", source))?;
    files.sync_dir().map_err(|source| fault("sync its folder", source))
}

/// Whether this directory belongs to a member that has founded or joined a cluster. The directory then knows
/// the members better than the flags do. A member that still waits for the other founders, or to join, has no
/// cluster yet.
pub fn is_initialised(data_dir: &Path) -> bool {
    let Ok(bytes) = std::fs::read(data_dir.join(IDENTITY_FILE)) else { return false };
    // If the file is damaged, the start is refused anyway, whatever the flags say.
    bytes
        .split_first()
        .and_then(|(_, message)| decode(message))
        .is_none_or(|identity| identity.is_bootstrapped)
}
