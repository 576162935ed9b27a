//! What a member does without being asked: it renews its certificate and the CA, and clears up after failed joins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlited_credentials::{OldAuthorities, Subject};
use dqlited_raft::{Barrier, MemberId, Node};
use tokio::task::block_in_place;

use super::registry::{Records, Registry};
use super::{Admin, enrolment};
use crate::config::Config;
use crate::failure::Failure;
use crate::urls::{self, Address};
use crate::{clock, tls};

/// Pause between two turns. A CA that is distrusted on another member is accepted here for about this long.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for one turn.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often the expiry of certificates that the user has brought is read.
const FILES_INTERVAL: Duration = Duration::from_secs(10);
/// A joining member may be silent for this long. It is measured on the leader, so it does not depend on anybody's clock.
const JOINING_SILENT_MAX: Duration = Duration::from_secs(30);

/// Brings the certificates up to date, and keeps them so until the process ends. The first member makes the CA here.
pub(super) async fn start(admin: &Arc<Admin>) -> Result<(), Failure> {
    let node = admin.node()?.clone();
    if admin.own.is_some() {
        let registry = Registry { node: &node, deadline: Instant::now() + TIMEOUT };
        if registry.read_at(node.local_barrier()).await?.credentials.authority_expires().is_none() {
            renew_authority(&registry).await?;
        }
        renew_certificate(admin, &registry, node.local_barrier()).await?;
    }
    let admin = admin.clone();
    tokio::spawn(async move {
        let mut joining = BTreeMap::new();
        loop {
            publish_expiry(&admin, &node);
            tokio::time::sleep(if admin.own.is_some() { INTERVAL } else { FILES_INTERVAL }).await;
            if let Err(failure) = turn(&admin, &mut joining).await {
                tracing::debug!(error = failure.text, "upkeep postponed");
            }
        }
    });
    Ok(())
}

/// Tells the other members when the first of this one's certificates expires.
fn publish_expiry(admin: &Admin, node: &Node) {
    let Admin { config, own, .. } = admin;
    let files = config.tls.iter().chain(&config.cluster.tls).map(|files| &files.cert);
    let brought = files.filter(|file| own.as_ref().is_none_or(|own| !own.has_file(&file.path)));
    let times = brought.filter_map(|file| block_in_place(|| tls::expiry(file)));
    node.set_certificate_expiry(
        times.chain(own.iter().map(|own| own.current().expires())).min().unwrap_or_default(),
    );
}

async fn turn(admin: &Admin, joining: &mut BTreeMap<MemberId, Instant>) -> Result<(), Failure> {
    let registry = admin.registry(TIMEOUT)?;
    // Without a barrier, so that these reads force no commit.
    renew_certificate(admin, &registry, Barrier::default()).await?;
    if admin.own.is_none() || !registry.node.leads() {
        joining.clear();
        return Ok(());
    }
    let (records, now) = (registry.read_at(Barrier::default()).await?, clock::now());
    if records.credentials.needs_authority(now) {
        renew_authority(&registry).await?;
    }
    remove_failed_joins(&registry, &records, joining).await
}

/// `joining`: when this member first saw each one that has not started, or last heard of it.
async fn remove_failed_joins(
    registry: &Registry<'_>,
    records: &Records,
    joining: &mut BTreeMap<MemberId, Instant>,
) -> Result<(), Failure> {
    let unstarted =
        records.members.iter().filter(|member| !member.has_started() && !member.public_key.is_empty());
    joining.retain(|id, _| unstarted.clone().any(|member| member.id == *id));
    for member in unstarted {
        let heard = joining.entry(member.id).or_insert_with(Instant::now);
        if registry.node.peers().iter().any(|peer| peer.member == member.id && peer.is_active) {
            *heard = Instant::now();
        }
        let is_over = |deadline| clock::now() >= deadline && heard.elapsed() > JOINING_SILENT_MAX;
        if records.credentials.start_deadline(&member.public_key).is_none_or(is_over) {
            enrolment::undo(registry, member).await?;
        }
    }
    Ok(())
}

async fn renew_authority(registry: &Registry<'_>) -> Result<(), Failure> {
    let now = clock::now();
    let renewing = registry.update(|records| match records.credentials.needs_authority(now) {
        true => records.credentials.renew_authority(OldAuthorities::Trust, now).map_err(Failure::of),
        false => Ok(()),
    });
    renewing.await.inspect(|()| tracing::info!("new CA made"))
}

/// Signs this member's key again if its certificate is old, or if the CA or its address has changed. This needs no quorum,
/// because every member has the CA's key.
pub(super) async fn renew_certificate(
    admin: &Admin,
    registry: &Registry<'_>,
    barrier: Barrier,
) -> Result<(), Failure> {
    let Some(own) = &admin.own else { return Ok(()) };
    let _renewing = admin.renewing.lock().await;
    let (credentials, now) = (registry.read_at(barrier).await?.credentials, clock::now());
    let (before, trusted, hosts) = (own.current(), credentials.trusted(now), hosts(&admin.config));
    if before.is_fresh(&trusted, &hosts, now) {
        return Ok(());
    }
    let subject = Subject::Member { name: &admin.config.name, hosts: &hosts };
    own.replace(credentials.issue(subject, own.public_key(), now).map_err(Failure::of)?)?;
    if before.certificates.trusted.iter().any(|old| !trusted.contains(old)) {
        admin.parts.close_tls_connections();
    }
    tracing::info!(expires = clock::timestamp(own.current().expires()), "member certificate issued");
    if let Err(failure) = block_in_place(|| own.save_certificates()) {
        tracing::warn!(error = failure.text, "member certificate not saved, the next start issues it again");
    }
    Ok(())
}

/// The hosts in the member's advertised URLs.
fn hosts(config: &Config) -> Vec<String> {
    let advertised = config.advertise_peer.iter().chain(&config.advertise_client);
    let hosts =
        advertised.flat_map(|url| urls::list(url).unwrap_or_default()).filter_map(|url| match &url.address {
            Address::Tcp(host, _) => Some(url.ip().map_or(host.clone(), |ip| ip.to_string())),
            Address::Unix(_) => None,
        });
    hosts.collect::<BTreeSet<_>>().into_iter().collect()
}
