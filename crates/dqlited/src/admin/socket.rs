//! The Unix socket in the data directory, on which commands reach the running member: both of its ends.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dqlited_raft::program_files::ADMIN_SOCKET;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};

use super::Admin;
use super::request::{Answer, Envelope, Request, TIMEOUT_MAX, VERSION};
use crate::failure::Failure;
use crate::unix_socket::{self, SocketFile};
use crate::{flags, frame, version};

/// The longest path in the address of a Unix socket on Linux.
const PATH_BYTES_MAX: usize = 107;
/// Pause after a failed accept. If file descriptors have run out, the next one would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A command waits this much longer than the member works, so that it gets the member's reason.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);
const ROOT: u32 = 0;

/// The address of a data directory's socket. A path that is too long leads through the returned open directory.
fn address(data_dir: &Path) -> io::Result<(PathBuf, File)> {
    let (folder, path) = (File::open(data_dir)?, fs::canonicalize(data_dir)?.join(ADMIN_SOCKET));
    let short = format!("/proc/{}/fd/{}/{ADMIN_SOCKET}", std::process::id(), folder.as_raw_fd());
    Ok((if path.as_os_str().len() > PATH_BYTES_MAX { short.into() } else { path }, folder))
}

/// Answers commands until the process ends. Dropping the result removes the socket.
pub fn serve(admin: &Arc<Admin>) -> Result<(SocketFile, File), String> {
    let (path, folder) = address(&admin.config.data_dir).map_err(|error| error.to_string())?;
    let (listener, file) = unix_socket::bind(&path)?;
    let owner = fs::metadata(&path).map_err(|error| error.to_string())?.uid();
    tokio::spawn(accept(admin.clone(), listener, owner));
    Ok((file, folder))
}

async fn accept(admin: Arc<Admin>, listener: UnixListener, owner: u32) {
    loop {
        match listener.accept().await {
            // The mode of the file says the same, but is set a moment after the socket exists.
            Ok((stream, _))
                if stream.peer_cred().is_ok_and(|caller| [owner, ROOT].contains(&caller.uid())) =>
            {
                tokio::spawn(answer(admin.clone(), stream));
            }
            _ => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn answer(admin: Arc<Admin>, mut stream: UnixStream) -> io::Result<()> {
    let message = frame::receive(&mut stream, frame::REQUEST_BYTES_MAX).await?;
    let (stops, answer) = match serde_json::from_slice(&message) {
        Ok(Envelope { version: VERSION, timeout, request }) if timeout <= TIMEOUT_MAX => {
            (request == Request::Stop, admin.answer(request, timeout).await)
        }
        _ => {
            let failure = Failure::new(format!(
                "the member has version {}, and does not know this command",
                version::OWN
            ));
            (false, Err(failure.hint("restart it with the version of this program")))
        }
    };
    frame::send(&mut stream, &serde_json::to_vec(&answer)?).await?;
    if stops {
        // The kernel closes it when the process ends, which is what the command waits for.
        std::mem::forget(stream);
        admin.stop.send_replace(true);
    }
    Ok(())
}

/// The data directory of the member that a command is for: the given one, the default one if a member uses it, or that of
/// the only member on this machine.
pub fn find(given: Option<&Path>) -> Result<PathBuf, Failure> {
    let default = Path::new(flags::find("data-dir").expect("a known name").default);
    let is_in_use = || std::os::unix::net::UnixStream::connect(default.join(ADMIN_SOCKET)).is_ok();
    if let Some(data_dir) = given.or_else(|| is_in_use().then_some(default)) {
        return Ok(data_dir.to_owned());
    }
    let sockets = fs::read("/proc/net/unix").unwrap_or_default();
    match &Vec::from_iter(data_dirs(&String::from_utf8_lossy(&sockets)))[..] {
        [only] => Ok(only.into()),
        [] => Err(Failure::new("no member runs on this machine")
            .hint("start one with `dqlited start`, or give its --data-dir")),
        several => Err(Failure::usage("several members run on this machine")
            .hint(format!("choose one with --data-dir: {}", several.join(", ")))),
    }
}

/// The directories of our sockets in the kernel's list of Unix sockets.
fn data_dirs(sockets: &str) -> BTreeSet<&str> {
    let paths = sockets.lines().filter_map(|line| line.get(line.find(" /")? + 1..));
    paths.filter_map(|path| path.strip_suffix(ADMIN_SOCKET)?.strip_suffix('/')).collect()
}

/// Sends a command to the member of a data directory, once.
pub async fn call(data_dir: &Path, request: Request, timeout: Duration) -> Answer {
    let mut stream = connect(data_dir).await?;
    let (stops, only_reads) =
        (request == Request::Stop, matches!(request, Request::Status | Request::ListTokens));
    let calling = async {
        frame::send(&mut stream, &serde_json::to_vec(&Envelope { version: VERSION, timeout, request })?)
            .await?;
        let answer = frame::receive(&mut stream, frame::RESPONSE_BYTES_MAX).await?;
        if stops {
            stream.read_to_end(&mut Vec::new()).await?;
        }
        io::Result::Ok(serde_json::from_slice::<Answer>(&answer)?)
    };
    let failure = Failure::new(match tokio::time::timeout(timeout + ANSWER_MARGIN, calling).await {
        Ok(Ok(answer)) => return answer,
        Ok(Err(error)) => format!("the connection to the member has failed: {error}"),
        Err(_elapsed) => format!("the member has not finished within {timeout:?}"),
    });
    Err(if only_reads {
        failure
    } else {
        failure.hint("the command may still take effect: look at the member's log")
    })
}

async fn connect(data_dir: &Path) -> Result<UnixStream, Failure> {
    let connecting = async {
        let (path, _folder) = address(data_dir)?;
        UnixStream::connect(path).await
    };
    let data_dir = data_dir.display();
    connecting.await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            Failure::new(format!("no member runs on {data_dir}"))
                .hint("start it with `dqlited start`, or give another --data-dir")
        }
        _ => Failure::new(format!("cannot reach the member on {data_dir}: {error}"))
            .hint("run this command as the user of the member, or as root"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_running_member_is_found_once_in_the_list_of_sockets() {
        let paths =
            ["", "/my data/dqlited.sock", "/my data/dqlited.sock", "@/a/dqlited.sock", "/b/not-dqlited.sock"];
        let list =
            paths.map(|path| format!("0000: 00000002 00000000 00010000 0001 01  1234 {path}\n")).concat();
        assert_eq!(data_dirs(&list), BTreeSet::from(["/my data"]));
    }
}
