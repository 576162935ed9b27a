//! Proves that a caller is the member that its passport names. Before that, nothing that the caller says has
//! an effect.
//!
//! With TLS, the caller's certificate proves it (`certificate.rs`). Without TLS, this member asks the named
//! one at its registered peer URLs whether the call is its own: somebody else may reach this port, but does
//! not answer there.

use std::sync::Arc;
use std::time::Duration;

use dqlited_proto::peer::peer_client::PeerClient;
use dqlited_proto::peer::{BootstrapRequest, ConfirmCallRequest, Founder};
use dqlited_store::MemberId;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::environment::{PeerAddress, PeerCertificate};
use crate::transport::certificate;
use crate::transport::passport::Caller;
use crate::transport::peers::{Lane, Peers, channel};

/// Time limit for the answer of another member. It does not depend on the election timeout: over a slow link,
/// the proof is complete when the caller tries again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Callers that may be checked at the same time. Each takes a connection, and they are counted among the member's own
/// files (`dqlited/src/open_files.rs`).
const CHECKS_MAX: usize = 64;
/// The same in the name of one member. While it does not answer, strangers could otherwise use up all places.
const CHECKS_PER_MEMBER_MAX: usize = 4;

/// The outcome of a check that is running, for all calls that wait for it.
pub(super) type Outcome = watch::Receiver<Option<Result<(), String>>>;

/// A member that has proven who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProvenCaller(pub MemberId);

impl Peers {
    /// Checks a call that only members may make, and who has made it.
    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        metadata: &MetadataMap,
        certificate: Option<Arc<PeerCertificate>>,
    ) -> Result<ProvenCaller, Status> {
        let caller = self.check_member(metadata)?;
        let proven = match certificate {
            certificate if self.uses_keys => self.check_key(&caller, &certificate.unwrap_or_default()).await,
            Some(certificate) => self.check_certificate(&caller, &certificate).await,
            None if self.is_confirmed(&caller) => Ok(()),
            None => self.confirm(&caller).await,
        };
        proven.map_err(|reason| {
            Status::permission_denied(format!("cannot tell that member {} calls: {reason}", caller.member))
        })?;
        Ok(ProvenCaller(caller.member))
    }

    /// Whether a certificate belongs to the member with this id, as far as this member knows.
    pub(crate) fn check_founder(
        &self,
        member: MemberId,
        certificate: Option<&PeerCertificate>,
    ) -> Result<(), Status> {
        let Some(certificate) = certificate else { return Ok(()) };
        let checked = match self.uses_keys {
            true if self.is_removed(member) => Err(certificate::Unproven::OtherKey),
            true => certificate::check_key(certificate, &self.public_key(member)),
            false => certificate::check(certificate, &self.urls(member)),
        };
        checked.map_err(|reason| Status::failed_precondition(reason.to_string()))
    }

    async fn check_key(
        self: &Arc<Self>,
        caller: &Caller,
        certificate: &PeerCertificate,
    ) -> Result<(), String> {
        if self.public_key(caller.member).is_empty() {
            let (peers, asked) = (self.clone(), caller.clone());
            let learning = async move {
                let told = peers.ask_others(&asked).await.ok_or("no other member knows its key")?;
                peers.set_address(asked.member, &told.peer_urls, &told.public_key);
                Ok(())
            };
            self.share(caller.member, 0, learning).await?;
        }
        certificate::check_key(certificate, &self.public_key(caller.member))
            .map_err(|refusal| refusal.to_string())
    }

    async fn check_certificate(&self, caller: &Caller, certificate: &PeerCertificate) -> Result<(), String> {
        let registered = self.urls(caller.member);
        let Err(refusal) = certificate::check(certificate, &registered) else { return Ok(()) };
        match self.ask_others(caller).await.map(|told| told.peer_urls).filter(|told| *told != registered) {
            Some(told) => {
                certificate::check(certificate, &told).map_err(|refusal| refusal.to_string())?;
                self.set_urls(caller.member, &told);
                Ok(())
            }
            None => Err(refusal.to_string()),
        }
    }

    /// Asks the named member whether the call is its own.
    async fn confirm(self: &Arc<Self>, caller: &Caller) -> Result<(), String> {
        let (peers, asked) = (self.clone(), caller.clone());
        self.share(caller.member, caller.secret, async move { peers.ask_named(&asked).await }).await
    }

    /// Runs a check. Calls with the same secret share its outcome.
    async fn share(
        self: &Arc<Self>,
        member: MemberId,
        secret: u64,
        check: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), String> {
        let key = (member, secret);
        let mut outcome = {
            let mut checks = self.checks();
            match checks.get(&key) {
                Some(running) => running.clone(),
                None if checks.len() >= CHECKS_MAX => return Err("too many callers are being checked".into()),
                None if checks.range((member, 0)..=(member, u64::MAX)).count() >= CHECKS_PER_MEMBER_MAX => {
                    return Err("too many callers say that they are this member".into());
                }
                None => {
                    let (done, outcome) = watch::channel(None);
                    checks.insert(key, outcome.clone());
                    // A task, because it must not stop with the call: a caller that has less patience than
                    // the link needs would never be accepted.
                    let peers = self.clone();
                    tokio::spawn(async move {
                        let confirmed = check.await;
                        peers.checks().remove(&key);
                        done.send_replace(Some(confirmed));
                    });
                    outcome
                }
            }
        };
        let outcome = outcome.wait_for(Option::is_some).await;
        outcome
            .ok()
            .and_then(|outcome| outcome.clone())
            .unwrap_or_else(|| Err("this member is stopping".into()))
    }

    async fn ask_named(&self, caller: &Caller) -> Result<(), String> {
        let registered = self.urls(caller.member);
        let refusal = match registered.is_empty() {
            true => "its peer URLs are not known here".to_string(),
            false => match self.ask_at(caller, &registered).await {
                Ok(()) => return Ok(()),
                Err(refusal) => refusal,
            },
        };
        let told = self
            .ask_others(caller)
            .await
            .map(|told| told.peer_urls)
            .filter(|told| *told != registered)
            .ok_or(refusal)?;
        self.ask_at(caller, &told).await?;
        self.set_urls(caller.member, &told);
        Ok(())
    }

    async fn ask_at(&self, caller: &Caller, urls: &[String]) -> Result<(), String> {
        let address = PeerAddress { member: caller.member, urls: urls.to_vec(), public_key: Vec::new() };
        self.ask_whose(address, caller.secret).await?;
        self.set_confirmed(caller);
        Ok(())
    }

    /// Asks a new member at its peer URLs whether a request to join is its own.
    pub(crate) async fn confirm_join(
        self: &Arc<Self>,
        address: PeerAddress,
        secret: u64,
    ) -> Result<(), String> {
        if secret == 0 {
            return Err("the new member has an earlier version, which cannot prove who it is".into());
        }
        let (peers, member) = (self.clone(), address.member);
        self.share(member, secret, async move { peers.ask_whose(address, secret).await }).await
    }

    /// Whether the process that answers at these URLs with a member's key has made the call with this secret.
    ///
    /// # Errors
    /// Why nobody with that key has answered.
    pub(crate) async fn is_caller_at(&self, caller: &Caller, urls: &[String]) -> Result<bool, String> {
        let address = PeerAddress {
            member: caller.member,
            urls: urls.to_vec(),
            public_key: self.public_key(caller.member),
        };
        let mut client = PeerClient::new(channel(self.network.clone(), address, self.call_timeout()));
        let request = ConfirmCallRequest { called: self.local().id.0, secret: caller.secret };
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, client.confirm_call(request)).await;
        let answer = answer.map_err(|_elapsed| "no answer in time")?;
        Ok(answer.map_err(|status| status.message().to_string())?.into_inner().is_own)
    }

    async fn ask_whose(&self, address: PeerAddress, secret: u64) -> Result<(), String> {
        let place = address.urls.join(", ");
        // A connection of its own: an older one may be stuck.
        let mut client = PeerClient::new(channel(self.network.clone(), address, ANSWER_TIMEOUT));
        let request = ConfirmCallRequest { called: self.local().id.0, secret };
        match tokio::time::timeout(ANSWER_TIMEOUT, client.confirm_call(request)).await {
            Ok(Ok(answer)) if answer.get_ref().is_own => Ok(()),
            Ok(Ok(_)) => Err(format!("the member at {place} has not made this call")),
            // The member has an earlier version, which cannot answer, and sends no secrets.
            Ok(Err(status)) if status.code() == Code::Unimplemented && secret == 0 => Ok(()),
            Ok(Err(status)) => Err(format!("no confirmation from {place}: {}", status.message())),
            Err(_elapsed) => Err(format!("no confirmation from {place} in time")),
        }
    }

    /// Asks the other members for the peer URLs and the key of a caller. It may have joined or moved while this member
    /// was away.
    async fn ask_others(&self, caller: &Caller) -> Option<Founder> {
        let others = self.others().into_iter().filter(|other| *other != caller.member);
        let mut answers: FuturesUnordered<_> = others
            .map(|other| async move {
                let answer = self.client(other, Lane::Snapshots)?.meet(BootstrapRequest {}).await.ok()?;
                let mut known = answer.into_inner().known.into_iter();
                let founder = known.find(|known| known.member == caller.member.0)?;
                let is_same = founder.incarnation == caller.incarnation && !founder.peer_urls.is_empty();
                is_same.then_some(founder)
            })
            .collect();
        let first = async {
            while let Some(answer) = answers.next().await {
                if answer.is_some() {
                    return answer;
                }
            }
            None
        };
        tokio::time::timeout(ANSWER_TIMEOUT, first).await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;
    use crate::environment::context::Context;
    use crate::environment::{AcceptedPeer, Environment, PeerError, PeerNetwork, PeerStream};
    use crate::protocol::member::{Boot, Boots, LocalMember};

    /// A network on which nobody answers.
    struct Silent;

    impl PeerNetwork for Silent {
        fn connect(
            &self,
            _to: PeerAddress,
            _within: Duration,
        ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>> {
            Box::pin(std::future::pending())
        }

        fn accept(&self) -> BoxFuture<'_, AcceptedPeer> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_in_the_name_of_one_member_leave_places_for_others() {
        let context = Context::for_test(Environment { network: Arc::new(Silent), ..Environment::default() });
        let boots = Boots { present: Boot { number: 1, nonce: 1 }, earlier: Vec::new() };
        let local = LocalMember { cluster_id: 7, id: MemberId(1), incarnation: "one".to_string(), boots };
        let peers = Arc::new(Peers::new(&context, local, Duration::from_secs(1)));
        let ask = |member, secret| {
            let (peers, urls) = (peers.clone(), vec!["http://there:2380".to_string()]);
            tokio::spawn(async move {
                peers
                    .confirm_join(
                        PeerAddress { member: MemberId(member), urls, public_key: Vec::new() },
                        secret,
                    )
                    .await
                    .unwrap_err()
            })
        };
        let first: Vec<_> = (1..=CHECKS_PER_MEMBER_MAX as u64).map(|secret| ask(2, secret)).collect();
        assert_eq!(ask(2, 99).await.unwrap(), "too many callers say that they are this member");
        assert!(ask(3, 99).await.unwrap().ends_with("in time"), "another member is still asked");
        for one in first {
            assert!(one.await.unwrap().ends_with("in time"));
        }
    }
}
