//! Listens on a Unix socket that only its owner can open, and removes its file afterwards.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

/// The file of a Unix socket. Dropping this removes it.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Fails only if it is already gone.
        let _ = fs::remove_file(&self.0);
    }
}

/// Binds a Unix socket. Like etcd, replaces a socket file that a crashed process has left, but neither a
/// socket in use nor a file of another kind.
pub fn bind(path: &Path) -> Result<(UnixListener, SocketFile), String> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err("a file exists there that is not a socket".into());
        }
        Ok(_) if UnixStream::connect(path).is_ok() => {
            return Err("another process uses the socket".into());
        }
        Ok(_) => fs::remove_file(path).map_err(|error| format!("cannot remove the old socket: {error}"))?,
        Err(_) => {}
    }
    let listener = UnixListener::bind(path).map_err(|error| error.to_string())?;
    // Anyone who can open the socket can read and change all data.
    fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(|error| error.to_string())?;
    Ok((listener, SocketFile(path.to_owned())))
}
