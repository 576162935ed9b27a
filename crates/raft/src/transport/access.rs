//! Who may call this member, and what makes it doubt that it may take part itself (rule D4).

use std::time::Duration;

use dqlited_store::MemberId;
use tokio::sync::Notify;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::protocol::member::Boot;
use crate::transport::passport::{self, Caller};
use crate::transport::peers::Peers;

/// Members retry many times a second. The same refusal is logged once in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Why a member may no longer take part in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Exclusion {
    #[error(
        "this member was removed from the cluster; to bring it back, empty its data directory and add it again \
         (`dqlited add-node` and `dqlited join`, or `etcdctl member add`)"
    )]
    Removed,
    #[error(
        "the data directory is an older copy of what this member had: it lacks entries that the member has acknowledged; \
         put the latest one back, or remove the member and add it again with an empty one; if this machine is a clone, \
         leave the original alone and add this one as a new member"
    )]
    RolledBack,
    #[error(
        "the cluster exists already and knows this member with another data directory: this one lacks what that one had \
         acknowledged; put that one back, or remove the member and add it again with an empty one"
    )]
    Wiped,
}

impl Exclusion {
    /// Refuses the calls of an excluded member. The code tells it why, and is used for nothing else.
    fn refusal(self, reason: String) -> Status {
        let code = match self {
            Exclusion::Removed => Code::NotFound,
            Exclusion::RolledBack => Code::DataLoss,
            Exclusion::Wiped => Code::AlreadyExists,
        };
        Status::new(code, reason)
    }

    /// What a refusal says about the member that has called.
    pub(crate) fn of(status: &Status) -> Option<Exclusion> {
        match status.code() {
            Code::NotFound => Some(Exclusion::Removed),
            Code::DataLoss => Some(Exclusion::RolledBack),
            Code::AlreadyExists => Some(Exclusion::Wiped),
            _ => None,
        }
    }
}

/// Raised when anybody says that this member may not take part. Nobody is believed: the member asks the
/// others itself (`membership/standing.rs`).
#[derive(Default)]
pub(crate) struct Doubts(Notify);

impl Doubts {
    /// Waits for a doubt since the last call.
    pub(crate) async fn raised(&self) {
        self.0.notified().await;
    }
}

impl Peers {
    /// Another member has refused a call, perhaps because this one is excluded. Refusals that only an
    /// operator can resolve are logged.
    pub(crate) fn note_refusal(&self, member: MemberId, status: &Status) {
        let is_excluded = Exclusion::of(status).is_some();
        if is_excluded {
            self.doubts.0.notify_one();
        }
        if !is_excluded && !matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) {
            return;
        }
        let now = self.clock.now();
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        if peer.refusal_logged.is_none_or(|logged| now.saturating_duration_since(logged) > LOG_INTERVAL) {
            peer.refusal_logged = Some(now);
            tracing::warn!(%member, error = status.message(), "peer refused the call");
        }
    }

    /// Checks the passport of a call. The caller need not be a member yet.
    pub(crate) fn check(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        let local = self.local();
        let passport = passport::read(metadata, local)?;
        let registered = Boot { number: passport.to_boot, nonce: passport.to_boot_nonce };
        let refusal = if !passport.to_incarnation.is_empty() && passport.to_incarnation != local.incarnation {
            format!("member {} is known with another data directory: this one was created later", local.id)
        } else if passport.to_is_rolled_back || local.boots.lack(registered) {
            format!("member {} runs on an older copy of its data", local.id)
        } else {
            return Ok(Caller::new(passport, local));
        };
        self.doubts.0.notify_one();
        Err(Status::failed_precondition(refusal))
    }

    /// Checks the passport of a call that only members may make. Whether the caller is that member is still
    /// to be proven.
    pub(super) fn check_member(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        let caller = self.check(metadata)?;
        let member = caller.member;
        let is_removed = self.is_removed(member);
        let peers = self.lock();
        // Until openraft has removed it too, it may be a leader that transfers its leadership.
        if is_removed && peers.get(&member).is_none_or(|peer| !peer.is_in_membership) {
            return Err(Exclusion::Removed.refusal(format!("member {member} was removed")));
        }
        let Some(peer) = peers.get(&member).filter(|peer| !peer.incarnation.is_empty()) else {
            // The caller may have joined after the last entry of this member's log. This member must accept
            // the entries that say so, whichever member sends them.
            return match caller.knows_called {
                true => Ok(caller),
                false => {
                    Err(Status::permission_denied(format!("member {member} is not a member of this cluster")))
                }
            };
        };
        if peer.incarnation != caller.incarnation {
            return Err(Exclusion::Wiped.refusal(format!(
                "member {member} has lost its data directory and with it what it had acknowledged, so it has no vote"
            )));
        }
        if peer.is_rolled_back(self.clock.now()) || caller.boots.lack(peer.registered_boot()) {
            return Err(Exclusion::RolledBack
                .refusal(format!("member {member} runs on an older copy of its data, or runs twice")));
        }
        Ok(caller)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use dqlited_proto::peer::{self, Passport};
    use prost::Message;
    use tonic::metadata::MetadataValue;

    use super::*;
    use crate::environment::context::Context;
    use crate::environment::{Environment, PeerCertificate};
    use crate::protocol::member::{Boots, LocalMember};
    use crate::transport::passport::{PASSPORT, PROTOCOL};

    fn peers(member: u64, incarnation: &str, cluster_id: u64) -> Peers {
        // It is not known whether boots 3 and 4 were registered.
        let boot = |number| Boot { number, nonce: 11 * number };
        let boots = Boots { present: boot(5), earlier: vec![boot(2), boot(3), boot(4)] };
        let local =
            LocalMember { cluster_id, id: MemberId(member), incarnation: incarnation.to_string(), boots };
        let context = Context::for_test(Environment::default());
        let peers = Peers::new(&context, local, Duration::from_secs(1));
        let known = [(MemberId(1), "one"), (MemberId(2), "two")];
        for (member, _) in known {
            peers.set_urls(member, &["http://there:2380".to_string()]);
        }
        peers.set_membership(known.into_iter());
        peers
    }

    fn passport(caller: &Peers, to: u64, to_incarnation: &str) -> MetadataMap {
        let local = caller.local();
        let passport = Passport {
            protocol: PROTOCOL,
            cluster_id: local.cluster_id,
            from: local.id.0,
            from_incarnation: local.incarnation.clone(),
            to,
            to_incarnation: to_incarnation.to_string(),
            from_boot: local.boots.present.number,
            from_boot_nonce: local.boots.present.nonce,
            from_earlier: local.boots.earlier.iter().copied().map(peer::Boot::from).collect(),
            ..Passport::default()
        };
        with_passport(&passport)
    }

    fn with_passport(passport: &Passport) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(PASSPORT, MetadataValue::from_bytes(&passport.encode_to_vec()));
        metadata
    }

    fn decode(metadata: &MetadataMap) -> Passport {
        Passport::decode(metadata.get_bin(PASSPORT).unwrap().to_bytes().unwrap()).unwrap()
    }

    /// Whether the member has reason to ask the others about itself.
    fn doubts(peers: &Peers) -> bool {
        use futures::FutureExt;
        peers.doubts.raised().now_or_never().is_some()
    }

    #[test]
    fn only_members_with_their_known_data_directory_may_call() {
        let called = peers(1, "one", 7);
        let check = |caller: &Peers, to, incarnation| {
            called
                .check_member(&passport(caller, to, incarnation))
                .map(|caller| caller.member)
                .map_err(|status| status.message().to_string())
        };
        assert_eq!(check(&peers(2, "two", 7), 1, "one"), Ok(MemberId(2)));
        for (caller, to, incarnation, reason) in [
            (peers(2, "wiped", 7), 1, "one", "has lost its data directory"),
            (peers(3, "three", 7), 1, "", "is not a member of this cluster"),
            (peers(2, "two", 8), 1, "one", "belongs to cluster 8"),
            (peers(2, "two", 7), 3, "one", "this is member 1"),
            (peers(2, "two", 7), 1, "before", "was created later"),
        ] {
            let refusal = check(&caller, to, incarnation).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
        let stranger = called.check_member(&MetadataMap::new()).unwrap_err();
        assert!(stranger.message().contains("a port for members"), "{stranger}");
    }

    /// A removed member has the CA's key, and knows everything that a passport contains.
    #[tokio::test]
    async fn with_registered_keys_a_certificate_with_the_right_name_proves_nothing() {
        let mut called = peers(1, "one", 7);
        called.uses_keys = true;
        called.set_address(MemberId(2), &[], b"registered");
        let called = Arc::new(called);
        for (member, key, is_accepted) in
            [(2, "registered", true), (2, "other", false), (4, "other", false), (4, "", false)]
        {
            let certificate =
                PeerCertificate { hosts: vec!["there".into()], is_for_servers: true, public_key: key.into() };
            assert_eq!(called.check_founder(MemberId(member), Some(&certificate)).is_ok(), is_accepted);
            let call = passport(&peers(member, "two", 7), 1, "one");
            assert_eq!(
                called.authenticate(&call, Some(certificate.into())).await.is_ok(),
                is_accepted,
                "{member} {key}"
            );
        }
    }

    #[test]
    fn a_caller_that_is_not_known_here_may_have_joined_later() {
        let called = peers(1, "one", 7);
        let four = called.check_member(&passport(&peers(4, "four", 7), 1, "one")).unwrap();
        assert_eq!(four.member, MemberId(4));
        assert!(!called.lock().contains_key(&four.member), "it is still to be proven who it is");
    }

    #[test]
    fn a_removed_member_is_told_once_the_membership_has_no_place_for_it() {
        let (called, caller) = (peers(1, "one", 7), peers(2, "two", 7));
        called.set_removed(&[MemberId(2)]);
        assert!(called.check_member(&passport(&caller, 1, "one")).is_ok(), "it still votes");
        called.set_membership([(MemberId(1), "one")].into_iter());
        assert!(called.traffic(MemberId(2)).is_cut_off.load(Ordering::Relaxed), "its open streams end too");
        let refusal = called.check_member(&passport(&caller, 1, "one")).unwrap_err();
        assert_eq!(Exclusion::of(&refusal), Some(Exclusion::Removed));
        assert!(!doubts(&caller));
        caller.note_refusal(MemberId(1), &refusal);
        assert!(doubts(&caller), "{refusal}");
    }

    #[test]
    fn no_call_ends_a_member_whatever_it_says() {
        let (called, caller) = (peers(1, "one", 7), peers(2, "two", 7));
        let genuine = decode(&passport(&caller, 1, "one"));
        for claim in [
            Passport { to_is_rolled_back: true, ..genuine.clone() },
            Passport { to_boot: 6, ..genuine.clone() },
            Passport { to_incarnation: "another".to_string(), ..genuine.clone() },
        ] {
            assert!(called.check(&with_passport(&claim)).is_err(), "{claim:?}");
            assert!(doubts(&called), "{claim:?}");
        }
        assert!(called.check(&with_passport(&genuine)).is_ok());
        assert!(!doubts(&called));
    }

    #[test]
    fn a_passport_with_a_number_out_of_bounds_or_of_this_very_member_is_refused() {
        let called = peers(1, "one", 7);
        let genuine = decode(&passport(&peers(2, "two", 7), 1, "one"));
        let beyond = peer::Boot { number: u64::MAX, nonce: 1 };
        for forged in [
            Passport { from: 0, ..genuine.clone() },
            Passport { from: 1, from_incarnation: "one".to_string(), ..genuine.clone() },
            Passport { from_boot: u64::MAX, ..genuine.clone() },
            Passport { to_boot: u64::MAX, ..genuine.clone() },
            Passport { from_earlier: vec![beyond], ..genuine.clone() },
        ] {
            assert!(called.check(&with_passport(&forged)).is_err(), "{forged:?}");
            assert!(!doubts(&called), "{forged:?}");
        }
    }

    #[test]
    fn a_rolled_back_member_is_refused_and_told() {
        let (called, caller) = (peers(1, "one", 7), peers(2, "two", 7));
        let is_accepted = || called.check_member(&passport(&caller, 1, "one")).is_ok();
        let boot = |number, nonce| Boot { number, nonce };
        for (registered, expected) in [
            (Boot::default(), true),
            (boot(1, 1), true),
            (boot(2, 22), true),
            (boot(4, 44), true),
            (boot(4, 1), false),
            (boot(5, 55), true),
            (boot(5, 56), false),
            (boot(6, 1), false),
        ] {
            called.set_registered_boot(MemberId(2), "two", registered);
            assert_eq!(is_accepted(), expected, "{registered:?}");
        }
        called.set_registered_boot(MemberId(2), "the directory before", boot(6, 1));
        assert!(is_accepted());
        called.mark_rolled_back(MemberId(2));
        assert!(!is_accepted());
        called.clear_rolled_back(MemberId(2));
        assert!(is_accepted());
        called.mark_rolled_back(MemberId(2));
        let refusal = called.check_member(&passport(&caller, 1, "one")).unwrap_err();
        assert_eq!(Exclusion::of(&refusal), Some(Exclusion::RolledBack));
    }
}
