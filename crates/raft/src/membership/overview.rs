//! Collects what `dqlited status` shows about each member, from the records, the leader and the members themselves.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlited_proto::peer::{DescribeRequest, DescribeResponse};
use dqlited_store::MemberId;
use dqlited_store::read::MemberRecord;
use futures::future::{join, join_all};

use crate::membership::contacts::Contact;
use crate::membership::members::Members;
use crate::membership::sites::{Site, infer_sites};
use crate::read::reads::Barrier;
use crate::transport::peers::Lane;

/// One member of the cluster.
#[derive(Clone, Debug)]
pub struct MemberOverview {
    /// Its published record.
    pub record: MemberRecord,
    /// Its site, which is inferred if the record names none.
    pub site: Site,
    /// The leader's contact with it. `None` if no leader has answered.
    pub contact: Option<Contact>,
    /// For how long it has not answered the member that was asked. `None` if it has never joined.
    pub silent: Option<Duration>,
    /// Its own answer, if it has given one.
    pub description: Option<DescribeResponse>,
}

impl Members {
    /// The members with these records. Members that do not answer before the deadline lack some values.
    pub(crate) async fn overview(
        &self,
        records: Vec<MemberRecord>,
        deadline: Instant,
    ) -> Vec<MemberOverview> {
        let descriptions = join_all(records.iter().map(|record| self.description_of(record.id, deadline)));
        let (contacts, descriptions) = join(self.contacts(deadline), descriptions).await;
        let names = records.iter().map(|record| (record.id, record.site.clone())).collect();
        let sites = infer_sites(&names, |one, other| self.peers.round_trip(one, other));
        let probed = self.peers.statuses();
        let member = |(record, description): (MemberRecord, Option<DescribeResponse>)| MemberOverview {
            site: sites[&record.id].clone(),
            contact: contacts.as_ref().and_then(|contacts| contacts.get(&record.id).copied()),
            silent: match description {
                Some(_) => Some(Duration::ZERO),
                None => probed.iter().find(|peer| peer.member == record.id).map(|peer| peer.silent),
            },
            description,
            record,
        };
        records.into_iter().zip(descriptions).map(member).collect()
    }

    async fn description_of(&self, member: MemberId, deadline: Instant) -> Option<DescribeResponse> {
        if member == self.context.member {
            return Some(self.describe().await);
        }
        let mut client = self.peers.client(member, Lane::Urgent)?;
        let left = deadline.saturating_duration_since(self.context.now());
        match tokio::time::timeout(left, client.describe(DescribeRequest {})).await.ok()? {
            Ok(answer) => Some(answer.into_inner()),
            // A member of an earlier version is there, but has nothing to say.
            Err(status) => (status.code() == tonic::Code::Unimplemented).then(DescribeResponse::default),
        }
    }

    /// What only this member knows about itself.
    pub(crate) async fn describe(&self) -> DescribeResponse {
        let deadline = self.context.now() + self.peers.call_timeout();
        let size =
            self.reads.brief_read(Barrier::default(), deadline, |view| view.database_size().ok()).await;
        DescribeResponse {
            version: env!("CARGO_PKG_VERSION").to_string(),
            database_bytes: size.ok().flatten().map_or(0, |size| size.total_bytes),
            certificate_expires: self.certificate_expires.load(Ordering::Relaxed),
        }
    }

    /// The least time that the network adds to a write at this member: to the leader, to a quorum of the members that
    /// answer, and back.
    pub(crate) fn quorum_round_trip(&self) -> Option<Duration> {
        let (leader, probed) = (self.elections.view().leader_id()?.node, self.peers.statuses());
        let to_quorum = self.consensus.quorum().quorum_value(|voter| {
            let answers = probed.iter().all(|peer| peer.member != voter || peer.is_active);
            self.peers.round_trip(leader, voter).filter(|_| answers).map(std::cmp::Reverse)
        });
        Some(self.peers.round_trip(self.context.member, leader)? + to_quorum?.0)
    }
}
