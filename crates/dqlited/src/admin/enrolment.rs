//! The cluster's side of `dqlited join`: checks the token and the machine, adds its member, and signs its key.
//!
//! Every step can be repeated. The new member is then admitted like one that `etcdctl member add` has added.

use std::time::Duration;

use dqlited_credentials::enrolment::{Application, Request, Response};
use dqlited_credentials::{Subject, TokenRecord};
use dqlited_raft::added_member_id;
use dqlited_raft::environment::{Random, SystemRandom};
use dqlited_store::command::{EnrolMember, Kind, RemoveMember};
use dqlited_store::read::MemberRecord;
use dqlited_store::{CommandError, MemberId};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::Admin;
use super::registry::{Records, Registry};
use crate::config::address::HostPort;
use crate::failure::Failure;
use crate::{clock, names};

/// How long a member works on one request.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Time limit for the connection back to the machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest difference between the clocks, in seconds. Each member judges certificates and tokens by its own.
const CLOCK_DIFFERENCE_MAX: u64 = 300;
const NEW_TOKEN: &str = "run `dqlited add-node` on a member for a new one";

/// Answers the machine that has proven this key.
pub async fn answer(admin: &Admin, public_key: &[u8], request: Request) -> Response {
    let answering = async {
        let registry = admin.registry(TIMEOUT)?;
        match request.application {
            Some(application) => enrol(&registry, public_key, application).await,
            None => withdraw(&registry, public_key).await.map(|_| Response::default()),
        }
    };
    answering.await.unwrap_or_else(|Failure { text, hint, .. }| Response {
        error: text,
        hint,
        ..Response::default()
    })
}

async fn enrol(
    registry: &Registry<'_>,
    public_key: &[u8],
    application: Application,
) -> Result<Response, Failure> {
    let bind = |records: &mut Records| bind_token(records, &application.secret, public_key);
    let (token, mut others) =
        registry.update(|records| Ok((bind(records)?, records.members.clone()))).await?;
    let earlier = others.extract_if(.., |member| member.public_key == public_key).next();
    let (name, now) = (&application.name, clock::now());
    let address: HostPort = application.address.parse().map_err(Failure::new)?;
    check_clock(application.now, now)?;
    names::check(name).map_err(Failure::new)?;
    names::check_unused(name, &others)?;
    let site = site(&application, &token, &others)?;
    let member = member_id(&address, &others)?;
    check_reachable(&address, public_key).await?;

    if let Some(earlier) = earlier {
        undo(registry, &earlier).await?;
    }
    let starts_by = if application.starts_later { token.expires } else { now };
    let signing = registry.update(|records| {
        bind(records)?;
        for bound in records.credentials.uses_of(public_key) {
            bound.members.push(member.0);
            bound.starts_by = starts_by;
        }
        records.credentials.issue(Subject::Joining(name), public_key, now).map_err(Failure::of)
    });
    let certificates = signing.await?;
    let (peer_urls, public_key) = (vec![address.peer_url()], public_key.to_vec());
    let enrol =
        EnrolMember { member: member.0, peer_urls, name: name.clone(), site: site.clone(), public_key };
    registry.propose(Kind::EnrolMember(enrol)).await?.map_err(|error| {
        Failure::new(format!("another machine has joined at the same time: {error}"))
            .hint("run the command again")
    })?;
    tracing::info!(%member, name, %address, site, token = token.id(), "machine enrolled");
    // This member comes first, since the machine is known to reach it.
    others.sort_by_key(|other| other.id != registry.node.member_id());
    let peer_urls =
        others.into_iter().filter(|other| other.has_started()).flat_map(|other| other.peer_urls).collect();
    Ok(Response { member: member.0, site, certificates, peer_urls, starts_by, ..Response::default() })
}

fn bind_token(records: &mut Records, secret: &[u8], public_key: &[u8]) -> Result<TokenRecord, Failure> {
    let bound = records.credentials.bind_token(secret, public_key, clock::now());
    let token = bound.map_err(|refusal| Failure::of(refusal).hint(NEW_TOKEN))?;
    let mut members = token.use_of(public_key).into_iter().flat_map(|bound| &bound.members);
    if members.any(|member| records.removed.contains(&MemberId(*member))) {
        return Err(Failure::new("the token was already used by this machine, which was removed afterwards")
            .hint(NEW_TOKEN));
    }
    Ok(token.clone())
}

fn check_clock(machine: u64, own: u64) -> Result<(), Failure> {
    if machine.abs_diff(own) <= CLOCK_DIFFERENCE_MAX {
        return Ok(());
    }
    let (machine, own) = (clock::timestamp(machine), clock::timestamp(own));
    Err(Failure::new(format!(
        "the clock of this machine shows {machine} and that of the cluster {own}, but certificates need them within \
         {CLOCK_DIFFERENCE_MAX} s of each other"
    ))
    .hint("set the clock that is wrong, for example with `timedatectl set-ntp true`, and run the command again"))
}

fn site(application: &Application, token: &TokenRecord, others: &[MemberRecord]) -> Result<String, Failure> {
    let (given, fixed) = (&application.site, &token.site);
    if given.is_empty() || given == fixed {
        return Ok(fixed.clone());
    }
    names::check(given).map_err(Failure::new)?;
    if !fixed.is_empty() {
        return Err(Failure::new(format!("--site {given}: the token is only for site {fixed}"))
            .hint(format!("leave --site out, or {NEW_TOKEN}")));
    }
    if !application.is_new_site {
        names::check_new_site(given, others)?;
    }
    Ok(given.clone())
}

/// A new id, or the one that `etcdctl member add` has reserved for this address.
fn member_id(address: &HostPort, others: &[MemberRecord]) -> Result<MemberId, Failure> {
    match others.iter().find(|other| other.peer_urls.contains(&address.peer_url())) {
        None => Ok(added_member_id(&[address.peer_url()], SystemRandom.next())),
        Some(added) if added.public_key.is_empty() => Ok(added.id),
        Some(MemberRecord { name, .. }) => Err(Failure::new(format!(
            "the address {address} belongs to member {name}"
        ))
        .hint(format!("choose another --address, or first run `dqlited remove-node {name}` on a member"))),
    }
}

/// Connects back, so that a firewall or a wrong address is found before the cluster has changed.
async fn check_reachable(address: &HostPort, public_key: &[u8]) -> Result<(), Failure> {
    let mut answer = vec![0; public_key.len()];
    let asking = async {
        TcpStream::connect((address.host.as_str(), address.port)).await?.read_exact(&mut answer).await
    };
    let reason = match tokio::time::timeout(CONNECT_TIMEOUT, asking).await {
        Ok(Ok(_)) if answer == public_key => return Ok(()),
        Ok(Ok(_)) => "another machine answers there".to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "no answer".to_string(),
    };
    Err(Failure::new(format!("the cluster cannot connect to this machine at {address}: {reason}"))
        .hint("open that port, or give an --address at which all members reach this machine; behind NAT it cannot join"))
}

/// Removes the member of an earlier attempt of this machine, if there is one.
async fn withdraw(registry: &Registry<'_>, public_key: &[u8]) -> Result<(), Failure> {
    match registry.read().await?.members.iter().find(|member| member.public_key == public_key) {
        Some(member) => undo(registry, member).await,
        None => Ok(()),
    }
}

/// Removes a member whose join has failed. Unlike after `remove-node`, its machine may use its token again.
pub(super) async fn undo(registry: &Registry<'_>, member: &MemberRecord) -> Result<(), Failure> {
    let MemberRecord { id, name, public_key, .. } = member;
    let was_admitted = registry.node.peers().iter().any(|peer| peer.member == *id);
    match registry.propose(Kind::WithdrawMember(RemoveMember { member: id.0 })).await? {
        Ok(()) if was_admitted => tracing::warn!(
            member = %id,
            name,
            "join not completed, member removed; it may have received the CA's key, so if you do not trust its machine, \
             run `dqlited cert renew-ca --distrust-old`"
        ),
        Ok(()) => tracing::info!(member = %id, name, "join not completed, member removed"),
        Err(CommandError::MemberNotFound) => return Ok(()),
        Err(_) => {
            return Err(Failure::new(format!("this machine is member {name} already"))
                .hint("start it with `dqlited start`"));
        }
    }
    let releasing = registry.update(|records| {
        records
            .credentials
            .uses_of(public_key)
            .for_each(|bound| bound.members.retain(|member| *member != id.0));
        Ok(())
    });
    releasing.await
}
