//! Simulates a power cut for one file system: an ext4 on a loop device that is shut down without flushing its
//! journal.
//!
//! Everything that was fsynced is kept, everything else is lost. This needs root. Without it, a test reports
//! that it did not run.
#![allow(unsafe_code)]

use std::io::{BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::not_run::not_run;

/// `EXT4_IOC_SHUTDOWN`, `_IOR('X', 125, __u32)`.
const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: shut down at once without flushing anything.
const NO_LOG_FLUSH: u32 = 2;

/// Whether this process may mount disks and create network namespaces.
pub fn is_root() -> bool {
    // SAFETY: geteuid takes nothing and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

/// Moves this thread, and all threads and processes that it starts later, into a new mount namespace. What they mount is
/// visible nowhere else, and disappears with the last of them.
pub fn isolate_mounts() -> std::io::Result<()> {
    // SAFETY: unshare takes a number. This one concerns only the current thread.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    let (none, root, flags) = (std::ptr::null(), c"/".as_ptr(), libc::MS_REC | libc::MS_PRIVATE);
    // SAFETY: the path is a C string, and this change of its propagation needs nothing else.
    match unsafe { libc::mount(none, root, none, flags, none.cast()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Whether power cuts are possible, which needs root. If not, reports that the test did not run; with `CI`
/// set that is a failure.
pub fn may_cut() -> bool {
    if is_root() {
        return true;
    }
    not_run("a power cut needs root (a loop-mounted ext4)");
    false
}

/// A small ext4 file system on a loop device.
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    mounted: bool,
    _folder: tempfile::TempDir,
}

impl Disk {
    /// Creates the image and mounts it. The journal commits by itself only every 60 s, so that a cut loses a
    /// lot.
    pub fn new(megabytes: u64) -> Result<Disk> {
        let folder = tempfile::tempdir()?;
        let image = folder.path().join("image");
        let mount = folder.path().join("mount");
        std::fs::File::create(&image)?.set_len(megabytes << 20)?;
        std::fs::create_dir(&mount)?;
        run("mkfs.ext4", &["-q", "-F", path(&image)?])?;
        let mut disk = Disk { image, mount, mounted: false, _folder: folder };
        disk.mount()?;
        Ok(disk)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&mut self) -> Result<()> {
        run("mount", &["-o", "loop,commit=60", path(&self.image)?, path(&self.mount)?])?;
        self.mounted = true;
        Ok(())
    }

    /// Cuts the power: from now on nothing reaches the disk, and every write and fsync fails with EIO.
    pub fn cut(&self) -> Result<()> {
        let root = std::fs::File::open(&self.mount)?;
        // SAFETY: the request reads one u32 through a pointer that lives across the call.
        let outcome = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &NO_LOG_FLUSH) };
        ensure!(outcome == 0, "shut the file system down: {}", std::io::Error::last_os_error());
        Ok(())
    }

    /// Blocks all writes and syncs on the disk for some seconds. A separate process ends this, so that
    /// nothing hangs forever if the test is killed.
    pub fn freeze(&self, seconds: u32) -> Result<Child> {
        let script = format!("fsfreeze -f \"$1\" && echo frozen && sleep {seconds}; fsfreeze -u \"$1\"");
        let mut freezer = Command::new("setsid")
            .args(["sh", "-c", &script, "sh", path(&self.mount)?])
            .stdout(Stdio::piped())
            .spawn()
            .context("run fsfreeze (Debian: util-linux)")?;
        let mut line = String::new();
        BufReader::new(freezer.stdout.take().context("its output")?).read_line(&mut line)?;
        ensure!(line == "frozen\n", "the file system is not frozen");
        Ok(freezer)
    }

    /// Lets the disk work only in short moments for some seconds, so that each sync takes 100 ms and more.
    pub fn slow_down(&self, seconds: u32) -> Result<Child> {
        let turns = seconds * 8;
        // The working directory still refers to this disk after a lazy unmount. Its path does not, so a test that ends
        // meanwhile would leave the disk frozen.
        let script = format!(
            "for turn in $(seq {turns}); do fsfreeze -f .; sleep 0.1; fsfreeze -u .; sleep 0.02; done"
        );
        Command::new("setsid")
            .args(["sh", "-c", &script])
            .current_dir(&self.mount)
            .spawn()
            .context("run fsfreeze (Debian: util-linux)")
    }

    /// Takes all free space of the disk, until the returned file is removed.
    pub fn fill(&self) -> Result<PathBuf> {
        let balloon = self.mount.join("balloon");
        let file = std::fs::File::create(&balloon)?;
        // Smaller and smaller pieces, so that nothing remains.
        let mut length = 0;
        for piece in [1 << 24, 1 << 20, 1 << 16, 1 << 12] {
            // SAFETY: fallocate takes a descriptor and numbers.
            while unsafe { libc::fallocate(file.as_raw_fd(), 0, length, piece) } == 0 {
                length += piece;
            }
        }
        ensure!(length > 0, "fill the disk: {}", std::io::Error::last_os_error());
        Ok(balloon)
    }

    /// Restores the power: unmounts the file system and mounts it again, which replays the journal.
    pub fn restore(&mut self) -> Result<()> {
        run("umount", &[path(&self.mount)?])?;
        self.mounted = false;
        self.mount()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted {
            // A failed test may have left a process in it. A lazy unmount works anyway.
            let _ = Command::new("umount").arg("-l").arg(&self.mount).status();
        }
    }
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("a path that is not UTF-8")
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("run {program} (Debian: e2fsprogs, mount)"))?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
