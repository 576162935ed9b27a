//! Takes a member from its data directory to the point where it can serve, and records what the next start needs.

use std::sync::Arc;
use std::time::Duration;

use dqlited_credentials::Fingerprint;
use dqlited_raft::{
    ApplyListener, Environment, InitialMember, Node, NodeOptions, StartError, Starting, is_initialised,
};
use tokio::task::block_in_place;

use super::{StartOptions, options, pending_join};
use crate::admin::Admin;
use crate::config::Config;
use crate::failure::Failure;
use crate::settings::Source;
use crate::{names, remembered};

/// How often a joining member logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the member once it can serve, or `None` if the process must restart first.
pub(super) async fn launch(
    config: &Config,
    given: &StartOptions,
    admin: &Arc<Admin>,
    environment: Environment,
    listener: Arc<dyn ApplyListener>,
) -> Result<Option<Node>, Failure> {
    let options = node_options(config, admin)?;
    let joins = options.joins && admin.own.is_some();
    let Some(starting) = unless_restart(Starting::begin(environment, options, listener).await)? else {
        return Ok(None);
    };
    let node = starting.node().clone();
    let has_store = node.status().store_fault.is_none();
    if has_store {
        check_changed_names(config, given, &node).await?;
    }
    if let Some(own) = &admin.own {
        block_in_place(|| own.save_key())?;
    }
    admin.starting(&node);
    let finished = tokio::select! {
        finished = starting.finish() => unless_restart(finished)?,
        never = log_progress(&node), if joins => never,
    };
    if finished.is_some() && has_store {
        if let Err(failure) = block_in_place(|| remembered::remember(config)) {
            tracing::warn!(
                error = failure.text,
                "settings not remembered, the next start needs the same flags"
            );
        }
        pending_join::remove(&config.data_dir);
        admin.started().await?;
    }
    Ok(finished)
}

fn unless_restart<T>(result: Result<T, StartError>) -> Result<Option<T>, Failure> {
    match result {
        Err(StartError::MustRestart) => Ok(None),
        result => result.map(Some).map_err(Failure::of),
    }
}

fn node_options(config: &Config, admin: &Admin) -> Result<NodeOptions, Failure> {
    let (mut options, pending) = (options::node(config), pending_join::read(&config.data_dir)?);
    if pending.is_none() {
        refuse_lost_data(config, admin)?;
    }
    let Some(own) = &admin.own else {
        let interrupted =
            || Failure::new("a join of this machine was interrupted").hint("run `dqlited join` again");
        return if pending.is_some() { Err(interrupted()) } else { Ok(options) };
    };
    options.public_key = own.public_key().to_vec();
    if !options.is_cluster_token_given {
        // Two clusters that are founded at the same address get different ids.
        options.cluster_token = Fingerprint::of(own.public_key()).to_string();
    }
    if let Some(urls) = pending {
        let member = |url| InitialMember { name: String::new(), peer_urls: vec![url] };
        (options.joins, options.initial_cluster) = (true, urls.into_iter().map(member).collect());
    }
    Ok(options)
}

/// A member that has kept its settings or certificates but lost its data would found a second cluster, and serve it to the
/// clients of the first.
fn refuse_lost_data(config: &Config, admin: &Admin) -> Result<(), Failure> {
    let is_remembered = |name| matches!(config.settings.source(name), Some(Source::Remembered(_)));
    let has_certificates =
        admin.own.as_ref().is_some_and(|own| !own.current().certificates.trusted.is_empty());
    let was_member = has_certificates || is_remembered("address") || is_remembered("listen-peer-urls");
    if !was_member || !config.cluster.is_alone() || is_initialised(&config.data_dir) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} has the settings of a member, but has lost its data",
        config.data_dir.display()
    ))
    .hint("run `dqlited remove-node` on another member, empty the directory, and add this one again"))
}

/// A member that changes its name or its site passes the same checks as one that joins.
async fn check_changed_names(config: &Config, given: &StartOptions, node: &Node) -> Result<(), Failure> {
    // A store that cannot be read ends the start with a better message.
    let members = node.members().await.unwrap_or_default();
    let Some(own) = members.iter().find(|member| member.id == node.member_id() && member.has_started())
    else {
        return Ok(());
    };
    if own.name != config.name {
        names::check_unused(&config.name, &members)?;
    }
    if given.is_new_site { Ok(()) } else { names::check_new_site(&config.cluster.site, &members) }
}

async fn log_progress(node: &Node) -> ! {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let received: u64 = node.peers().iter().map(|peer| peer.received_bytes).sum();
        tracing::info!(received_mib = received >> 20, "joining, receiving the cluster's data");
    }
}
