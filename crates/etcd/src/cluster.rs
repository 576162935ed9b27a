//! The Cluster service: lists, adds, removes, updates and promotes members.

use std::time::Instant;

use dqlited_proto::etcdserverpb::cluster_server::Cluster;
use dqlited_proto::etcdserverpb::*;
use dqlited_raft::{Barrier, MemberChange, Objection, added_member_id};
use dqlited_store::command::{AddMember, Command, Kind, PromoteMember, RemoveMember, UpdateMember};
use dqlited_store::read::MemberRecord;
use dqlited_store::{MemberId, Revision};
use tonic::{Request, Response, Status};

use crate::context::Context;
use crate::grpc::call::Deadline;
use crate::random::random_u64;
use crate::status::{EtcdError, from_command_error, from_propose_error, from_read_error, from_read_failure};

/// The Cluster service.
#[derive(Clone)]
pub struct ClusterService {
    context: Context,
}

impl ClusterService {
    pub fn new(context: Context) -> ClusterService {
        ClusterService { context }
    }

    fn header(&self) -> ResponseHeader {
        // As in etcd, the answers of this service contain no revision.
        self.context.header(Revision(0))
    }

    async fn linearizable_barrier(&self, deadline: Deadline) -> Result<Barrier, Status> {
        let barrier = self.context.node.linearizable_barrier(deadline.at).await;
        barrier.map_err(|error| deadline.final_status(from_read_failure(error)))
    }

    async fn members(&self, barrier: Barrier, deadline: Deadline) -> Result<Vec<Member>, Status> {
        let read = self.context.node.brief_read(barrier, deadline.at, |view| view.members()).await;
        let records = read.map_err(|error| deadline.final_status(from_read_failure(error)))?;
        Ok(records.map_err(from_read_error)?.into_iter().map(member).collect())
    }

    /// Applies a change of the membership, and returns all members after it.
    async fn change(&self, kind: Kind, deadline: Deadline) -> Result<Vec<Member>, Status> {
        let node = &self.context.node;
        let proposed = node.propose(Command { kind: Some(kind) }, deadline.at).await;
        let proposed = proposed.map_err(|error| deadline.final_status(from_propose_error(error)))?;
        proposed.result.map_err(from_command_error)?;
        self.members(node.local_barrier(), deadline).await
    }

    /// Refuses a change if the leader objects to it.
    async fn check_change(&self, change: MemberChange, deadline: Deadline) -> Result<(), Status> {
        let objection = self.context.node.check_change(change, deadline.at).await;
        match objection.map_err(|error| deadline.final_status(from_read_failure(error)))? {
            None => Ok(()),
            Some(Objection::LastVoter) => Err(EtcdError::NotEnoughStartedMembers.into()),
            Some(Objection::LosesQuorum) => Err(EtcdError::Unhealthy.into()),
            Some(Objection::NotCaughtUp) => Err(EtcdError::LearnerNotReady.into()),
        }
    }

    /// A member with a key moves only to an address with TLS, and not while it still answers at the old one.
    async fn check_move(&self, id: MemberId, peer_urls: &[String]) -> Result<(), Status> {
        let node = &self.context.node;
        let mut moving = node.members().await.map_err(from_read_failure)?;
        moving.retain(|record| {
            record.id == id && !record.public_key.is_empty() && record.peer_urls != peer_urls
        });
        if moving.is_empty() {
            return Ok(());
        }
        if !peer_urls.iter().all(|url| url.starts_with("https://")) {
            return Err(EtcdError::BadMemberUrls.into());
        }
        let asked = node.overview(moving, Instant::now() + node.election_timeout()).await;
        if asked.iter().any(|member| member.description.is_some()) {
            return Err(Status::failed_precondition(
                "etcdserver: the member still answers at its old address, stop it and start it with the new --address",
            ));
        }
        Ok(())
    }

    async fn find(&self, id: MemberId, deadline: Deadline) -> Result<Member, Status> {
        let barrier = self.linearizable_barrier(deadline).await?;
        let found = self.members(barrier, deadline).await?.into_iter().find(|member| member.id == id.0);
        found.ok_or_else(|| EtcdError::MemberNotFound.into())
    }
}

fn member(record: MemberRecord) -> Member {
    Member {
        id: record.id.0,
        name: record.name,
        peer_ur_ls: record.peer_urls,
        client_ur_ls: record.client_urls,
        is_learner: record.is_learner,
    }
}

/// Whether `host` is a name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(host: &str) -> bool {
    let is_address = host.starts_with('[') && host.ends_with(']');
    !host.is_empty() && !host.contains('/') && (is_address || !host.contains(':'))
}

/// Checks peer URLs by etcd's rule. etcd does not apply it to updates of a member, we do.
fn check_urls(urls: &[String]) -> Result<(), EtcdError> {
    let is_good = |url: &String| {
        let Some((scheme, address)) = url.split_once("://") else { return false };
        let port = address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
        ["http", "https"].contains(&scheme) && matches!(port, Some((host, Ok(_))) if is_host(host))
    };
    if !urls.is_empty() && urls.iter().all(is_good) { Ok(()) } else { Err(EtcdError::BadMemberUrls) }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let deadline = Deadline::of(&self.context, request.metadata().as_ref());
        let barrier = if request.get_ref().linearizable {
            self.linearizable_barrier(deadline).await?
        } else {
            self.context.node.local_barrier()
        };
        let members = self.members(barrier, deadline).await?;
        Ok(Response::new(MemberListResponse { header: Some(self.header()), members }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let deadline = Deadline::of(&self.context, request.metadata().as_ref());
        let MemberAddRequest { peer_ur_ls: mut peer_urls, is_learner } = request.into_inner();
        check_urls(&peer_urls)?;
        if !self.context.node.has_peer_network() {
            return Err(Status::failed_precondition(
                "etcdserver: this member does not listen for peers, start it with --listen-peer-urls",
            ));
        }
        peer_urls.sort();
        if is_learner {
            let barrier = self.linearizable_barrier(deadline).await?;
            let members = self.members(barrier, deadline).await?;
            if members.iter().filter(|member| member.is_learner).count() >= self.context.options.learners_max
            {
                return Err(EtcdError::TooManyLearners.into());
            }
        }
        let id = added_member_id(&peer_urls, random_u64());
        let add = AddMember { member: id.0, peer_urls, is_learner };
        let members = self.change(Kind::AddMember(add), deadline).await?;
        let member = members.iter().find(|member| member.id == id.0).cloned();
        Ok(Response::new(MemberAddResponse { header: Some(self.header()), member, members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let deadline = Deadline::of(&self.context, request.metadata().as_ref());
        let id = MemberId(request.into_inner().id);
        self.find(id, deadline).await?;
        self.check_change(MemberChange::Remove(id), deadline).await?;
        let members = self.change(Kind::RemoveMember(RemoveMember { member: id.0 }), deadline).await?;
        // The answer may be taken as permission to switch the member off, so it must have left Raft's
        // configuration.
        let left = self.context.node.removal_finished(id, deadline.at).await;
        left.map_err(|error| deadline.final_status(from_read_failure(error)))?;
        Ok(Response::new(MemberRemoveResponse { header: Some(self.header()), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let deadline = Deadline::of(&self.context, request.metadata().as_ref());
        let MemberUpdateRequest { id, peer_ur_ls: mut peer_urls } = request.into_inner();
        check_urls(&peer_urls)?;
        peer_urls.sort();
        self.check_move(MemberId(id), &peer_urls).await?;
        let update = UpdateMember { member: id, peer_urls };
        let members = self.change(Kind::UpdateMember(update), deadline).await?;
        Ok(Response::new(MemberUpdateResponse { header: Some(self.header()), members }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let deadline = Deadline::of(&self.context, request.metadata().as_ref());
        let id = MemberId(request.into_inner().id);
        if !self.find(id, deadline).await?.is_learner {
            return Err(EtcdError::NotALearner.into());
        }
        self.check_change(MemberChange::Promote(id), deadline).await?;
        let members = self.change(Kind::PromoteMember(PromoteMember { member: id.0 }), deadline).await?;
        Ok(Response::new(MemberPromoteResponse { header: Some(self.header()), members }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_have_a_scheme_a_host_and_a_port() {
        let check = |url: &str| check_urls(&[url.to_string()]);
        for good in ["http://127.0.0.1:2380", "https://[::1]:2380", "https://n1.example.com:1"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "junk",
            "http://a",
            "http://a:1/path",
            "ftp://a:1",
            "http://:1",
            "http://a:99999",
            "a:1",
            "http://::1:2380",
        ] {
            assert_eq!(check(bad), Err(EtcdError::BadMemberUrls), "{bad}");
        }
        assert_eq!(check_urls(&[]), Err(EtcdError::BadMemberUrls));
    }
}
