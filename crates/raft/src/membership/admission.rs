//! The leader's side of a join: admits a member that was added, and tells it who belongs to the cluster (rule
//! D4).

use dqlited_proto::peer::{ClusterMember, JoinRequest, JoinResponse};
use dqlited_store::MemberId;
use dqlited_store::read::MemberRecord;
use openraft::ChangeMembers;
use tonic::Status;

use crate::environment::PeerAddress;
use crate::membership::members::Members;
use crate::protocol::types::{Incarnation, Membership};
use crate::read::reads::Barrier;
use crate::transport::passport::PROTOCOL;

impl Members {
    /// Admits a member, if this one leads. The incarnation of the new data directory is recorded through the
    /// log, so a member may ask again only with the same directory.
    ///
    /// Unless the caller has shown a certificate, the new member must confirm at its peer URLs that the request is its
    /// own. Otherwise anybody could take its place.
    pub(crate) async fn admit(
        &self,
        request: JoinRequest,
        has_certificate: bool,
    ) -> Result<JoinResponse, Status> {
        let unconfirmed = |_| Status::unavailable("this member cannot confirm that it leads");
        let read_index = self.elections.leader_read_index().await.map_err(unconfirmed)?;
        let records = self.reads.member_records(Barrier(read_index)).await;
        let records = records.map_err(|error| Status::unavailable(error.to_string()))?.0;
        let current = self.consensus.membership().await;
        let current = current.map_err(|error| Status::unavailable(error.to_string()))?;
        let member =
            check_join(&request, &records, &current.membership).map_err(Status::failed_precondition)?;
        if !has_certificate {
            let address = PeerAddress { member, urls: request.peer_urls.clone(), public_key: Vec::new() };
            self.peers.confirm_join(address, request.secret).await.map_err(Status::unavailable)?;
        }

        let incarnation = Incarnation(request.incarnation.clone());
        self.consensus.followers().forget(member);
        // openraft adds an unknown node as a learner.
        let changes = ChangeMembers::SetNodes([(member.0, incarnation)].into());
        let changed = self.consensus.change_membership(changes, current.log_id).await;
        changed.map_err(Status::unavailable)?;
        tracing::info!(%member, peer_urls = request.peer_urls.join(","), "member joined");
        let incarnation = |id: MemberId| match id == member {
            true => request.incarnation.clone(),
            false => current.membership.get_node(&id.0).map_or_else(String::new, |node| node.0.clone()),
        };
        let members = records.iter().map(|record| ClusterMember {
            member: record.id.0,
            incarnation: incarnation(record.id),
            peer_urls: record.peer_urls.clone(),
            public_key: record.public_key.clone().into(),
        });
        Ok(JoinResponse {
            cluster_id: self.peers.local().cluster_id,
            cluster_token: self.cluster_token.clone(),
            member: member.0,
            members: members.collect(),
        })
    }
}

/// Returns the id of the member that asks to join, or why it is refused.
fn check_join(
    request: &JoinRequest,
    records: &[MemberRecord],
    membership: &Membership,
) -> Result<MemberId, String> {
    if request.protocol != PROTOCOL {
        return Err(format!("it speaks peer protocol {}, the leader {PROTOCOL}", request.protocol));
    }
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    let urls = sorted(&request.peer_urls);
    let Some(record) = records.iter().find(|record| sorted(&record.peer_urls) == urls) else {
        if !request.public_key.is_empty() {
            return Err("its join was withdrawn, or its token has ended: run `dqlited join` again".into());
        }
        let urls = urls.join(",");
        return Err(format!("no member was added with the peer URLs {urls}; add it first (member add)"));
    };
    let member = record.id;
    if record.public_key != request.public_key {
        return Err(
            "the cluster does not know this machine's key: use `dqlited add-node` and `dqlited join`".into(),
        );
    }
    let mut others = records.iter().filter(|other| other.id != member && !other.name.is_empty());
    if let Some(other) = others.find(|other| other.name == request.name) {
        return Err(format!(
            "the name {:?} belongs to member {} already: start this one with another --name",
            request.name, other.id
        ));
    }
    if membership.voter_ids().any(|id| id == member.0) {
        return Err(format!(
            "member {member} votes already, and this data directory lacks what it has acknowledged: put the old directory \
             back, or remove the member and add it again"
        ));
    }
    let known = membership.get_node(&member.0).map(|node| node.0.as_str()).unwrap_or_default();
    if !known.is_empty() && known != request.incarnation {
        return Err(format!(
            "member {member} has joined already with another data directory: put that one back, or remove the member and \
             add it again"
        ));
    }
    Ok(member)
}
