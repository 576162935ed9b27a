//! The part of a running member that manages its cluster: it answers commands, enrols machines and renews certificates.

mod answers;
pub mod enrolment;
mod registry;
pub mod request;
pub mod socket;
mod upkeep;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dqlited_etcd::Parts;
use dqlited_raft::Node;
use tokio::sync::{Mutex, watch};

use self::registry::Registry;
use crate::config::Config;
use crate::failure::Failure;
use crate::tls::own::OwnCertificates;

/// What the admin socket, the enrolment and the upkeep share. It exists before the member has started.
pub struct Admin {
    config: Config,
    parts: Parts,
    /// `None` unless the cluster has its own CA.
    pub own: Option<Arc<OwnCertificates>>,
    node: OnceLock<Node>,
    /// The member has registered its start, and may propose.
    is_ready: AtomicBool,
    /// Held during a renewal, so that older credentials never replace newer ones.
    renewing: Mutex<()>,
    /// Turns true on `dqlited stop`.
    pub stop: watch::Sender<bool>,
}

impl Admin {
    /// Until [`Admin::starting`], only `dqlited stop` is answered.
    pub fn new(config: &Config, parts: &Parts, own: Option<Arc<OwnCertificates>>) -> Arc<Admin> {
        Arc::new(Admin {
            config: config.clone(),
            parts: parts.clone(),
            own,
            node: OnceLock::new(),
            is_ready: AtomicBool::new(false),
            renewing: Mutex::new(()),
            stop: watch::Sender::new(false),
        })
    }

    /// The member runs, but may still wait for a quorum. From now on it has a status.
    pub fn starting(&self, node: &Node) {
        self.node.get_or_init(|| node.clone());
    }

    /// The member has registered its start. Returns once its certificates are up to date.
    pub async fn started(self: &Arc<Self>) -> Result<(), Failure> {
        upkeep::start(self).await?;
        self.is_ready.store(true, Ordering::Release);
        Ok(())
    }

    fn node(&self) -> Result<&Node, Failure> {
        self.node.get().ok_or_else(|| self.not_ready())
    }

    fn not_ready(&self) -> Failure {
        Failure::new(format!("member {} is still starting", self.config.name))
            .hint("try again; its log says what it is waiting for")
    }

    /// The cluster's records, for work that must end within `timeout`.
    fn registry(&self, timeout: Duration) -> Result<Registry<'_>, Failure> {
        if !self.is_ready.load(Ordering::Acquire) {
            return Err(self.not_ready());
        }
        Ok(Registry { node: self.node()?, deadline: Instant::now() + timeout })
    }
}
