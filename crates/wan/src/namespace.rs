//! Network namespaces of Linux: each belongs to a thread, and ends with it and with the processes that the thread has
//! started.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{UnshareFlags, unshare_unsafe};

type Task = Box<dyn FnOnce() + Send>;

/// A thread in a network namespace of its own, which runs tasks there.
#[derive(Debug)]
pub struct Namespace {
    tasks: Option<mpsc::Sender<Task>>,
    thread: Option<JoinHandle<()>>,
}

impl Namespace {
    /// Creates a namespace that has only a loopback interface.
    ///
    /// # Errors
    /// Without root, the operating system refuses this.
    pub fn new() -> io::Result<Namespace> {
        let (tasks, received) = mpsc::channel::<Task>();
        let (entered, has_entered) = mpsc::channel();
        let thread = thread::Builder::new().name("namespace".into()).spawn(move || {
            let result = enter_new();
            let is_inside = result.is_ok();
            // The other side waits for this.
            let _ = entered.send(result);
            if is_inside {
                received.into_iter().for_each(|task| task());
            }
        })?;
        has_entered.recv().map_err(io::Error::other)??;
        Ok(Namespace { tasks: Some(tasks), thread: Some(thread) })
    }

    /// Runs a task in the namespace and returns its result. Sockets that it opens stay in the namespace.
    pub fn run<T: Send + 'static>(&self, task: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        let task = Box::new(move || {
            // The other side waits for this.
            let _ = done.send(task());
        });
        let tasks = self.tasks.as_ref().expect("taken only when this is dropped");
        tasks.send(task).expect("the thread runs as long as this sender exists");
        result.recv().expect("the task has not panicked")
    }

    /// Starts a process in the namespace. It is killed when this value is dropped, or when the current process ends for
    /// whatever reason.
    ///
    /// # Errors
    /// Those of [`Command::spawn`].
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        end_with_thread(&mut command);
        self.run(move || command.spawn())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(self.tasks.take());
        if let Some(thread) = self.thread.take() {
            // A panic in a task was already reported to its caller.
            let _ = thread.join();
        }
    }
}

/// Has the kernel kill the process of this command when the thread that started it ends.
pub fn end_with_thread(command: &mut Command) -> &mut Command {
    // SAFETY: between fork and exec, this makes one system call and does not allocate.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) }
}

/// Moves the current thread, and all threads and processes that it starts later, into a new network namespace. There is
/// no way back.
///
/// # Errors
/// Without root, the operating system refuses this.
pub fn enter_new() -> io::Result<()> {
    // SAFETY: only a new table of file descriptors would be unsafe.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
    ip(&["link", "set", "lo", "up"])
}

/// Runs `ip` in the namespace of the current thread.
pub(crate) fn ip(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("ip")
        .args(arguments)
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("run ip (Debian: iproute2): {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip {}: {}", arguments.join(" "), message.trim())))
}

/// Creates a TUN device in the namespace of the current thread. Packets that the kernel sends through it are read from
/// the file without blocking, and packets written to the file arrive in the namespace.
pub(crate) fn open_tun(name: &str, address: Ipv4Addr, prefix_length: u8) -> io::Result<File> {
    let device =
        File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun").map_err(
            |error| io::Error::new(error.kind(), format!("/dev/net/tun, which root can open: {error}")),
        )?;
    // SAFETY: all-zero bytes are valid for this C structure.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes().take(libc::IFNAMSIZ - 1)) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the request reads and writes the structure, which lives across the call.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    ip(&["address", "add", &format!("{address}/{prefix_length}"), "dev", name])?;
    ip(&["link", "set", name, "up"])?;
    Ok(device)
}
