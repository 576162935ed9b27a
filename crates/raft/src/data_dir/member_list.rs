//! The file `members`: addresses and keys outside of the store, so that a member with a damaged one knows whom to ask.
//!
//! Only clusters with their own CA have it. In others, the flags name the members.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use prost::Message;

use crate::data_dir::identity::{KnownMember, checksum_field, has_checksum};

pub(crate) const MEMBERS_FILE: &str = "members";
/// The first byte of the file.
const VERSION: u8 = 1;

/// The contents after the version byte. Tag 15 is the checksum.
#[derive(Clone, PartialEq, ::prost::Message)]
struct MemberList {
    #[prost(message, repeated, tag = "1")]
    members: Vec<KnownMember>,
}

/// Reads the file. A missing or damaged one names nobody, and the next start with a sound store writes it again.
pub(crate) fn read(data_dir: &Path) -> Vec<KnownMember> {
    let bytes = std::fs::read(data_dir.join(MEMBERS_FILE)).unwrap_or_default();
    let message = bytes.strip_prefix(&[VERSION]).filter(|_| has_checksum(&bytes));
    message.and_then(|message| MemberList::decode(message).ok()).unwrap_or_default().members
}

/// Writes the file, unless it names these members.
pub(crate) fn write(data_dir: &Path, members: Vec<KnownMember>) -> io::Result<()> {
    if read(data_dir) == members {
        return Ok(());
    }
    let mut bytes = vec![VERSION];
    bytes.extend(MemberList { members }.encode_to_vec());
    bytes.extend(checksum_field(&bytes));
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(data_dir.join(MEMBERS_FILE))?;
    file.write_all(&bytes)?;
    file.sync_all()
}
