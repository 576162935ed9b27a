//! Reads and changes the cluster's members and credentials through Raft.

use std::time::Instant;

use dqlited_credentials::Credentials;
use dqlited_raft::{Barrier, MemberChange, Node, Objection, ReadFailure};
use dqlited_store::command::{Kind, RemoveMember, StoredCredentials};
use dqlited_store::read::{MemberRecord, ReadError, ReadView};
use dqlited_store::{Command, CommandError, MemberId};
use prost::Message;

use crate::failure::Failure;

const ASK_STATUS: &str = "`dqlited status` on a member shows who is missing";

/// Access to the records until a deadline.
pub(super) struct Registry<'a> {
    pub node: &'a Node,
    pub deadline: Instant,
}

/// The records after one log entry.
pub(super) struct Records {
    pub members: Vec<MemberRecord>,
    pub removed: Vec<MemberId>,
    pub credentials: Credentials,
    version: u32,
}

impl Registry<'_> {
    /// The latest records. This needs a quorum.
    pub async fn read(&self) -> Result<Records, Failure> {
        self.read_at(self.node.linearizable_barrier(self.deadline).await.map_err(unreadable)?).await
    }

    /// The records in this member's store, once it contains the barrier.
    pub async fn read_at(&self, barrier: Barrier) -> Result<Records, Failure> {
        let read = |view: &dyn ReadView| {
            Ok::<_, ReadError>((view.members()?, view.removed_members()?, view.credentials()?))
        };
        let read = self.node.brief_read(barrier, self.deadline, read).await.map_err(unreadable)?;
        let (members, removed, StoredCredentials { version, encoded }) = read.map_err(Failure::of)?;
        let credentials = Credentials::decode(&*encoded).map_err(Failure::of)?;
        Ok(Records { members, removed, credentials, version })
    }

    /// Changes the credentials. If another member was faster, `change` runs again on what that one has written.
    pub async fn update<T>(&self, change: impl Fn(&mut Records) -> Result<T, Failure>) -> Result<T, Failure> {
        loop {
            let mut records = self.read().await?;
            let before = records.credentials.clone();
            let result = change(&mut records)?;
            if records.credentials == before {
                return Ok(result);
            }
            let next = StoredCredentials {
                version: records.version + 1,
                encoded: records.credentials.encode_to_vec(),
            };
            match self.propose(Kind::SetCredentials(next)).await? {
                Err(CommandError::CredentialsChanged) if Instant::now() < self.deadline => {}
                applied => return applied.map(|()| result).map_err(Failure::of),
            }
        }
    }

    /// Proposes a command. After the outer error its outcome is unknown; the inner one is the store's refusal.
    pub async fn propose(&self, kind: Kind) -> Result<Result<(), CommandError>, Failure> {
        match self.node.propose(Command { kind: Some(kind) }, self.deadline).await {
            Ok(proposed) => Ok(proposed.result.map(drop)),
            Err(error) => {
                Err(Failure::new(format!("the change was not confirmed, but may still happen: {error}"))
                    .hint(ASK_STATUS))
            }
        }
    }

    /// Removes a member, with the checks of `etcdctl member remove`. Returns once its vote is no longer needed.
    pub async fn remove(&self, member: &MemberRecord) -> Result<(), Failure> {
        let MemberRecord { id, name, .. } = member;
        match self.node.check_change(MemberChange::Remove(*id), self.deadline).await.map_err(unreadable)? {
            None => {}
            Some(Objection::LastVoter) => {
                return Err(Failure::new(format!("{name} is the last voter, and cannot be removed"))
                    .hint("add another member first, or end the cluster with `dqlited stop`"));
            }
            Some(_) => {
                return Err(Failure::new(format!(
                    "without {name}, too few voters are reachable for a quorum"
                ))
                .hint("first start or remove the members that `dqlited status` shows as silent"));
            }
        }
        self.propose(Kind::RemoveMember(RemoveMember { member: id.0 })).await?.map_err(Failure::of)?;
        self.node.removal_finished(*id, self.deadline).await.map_err(|_| {
            Failure::new(format!("{name} is removed, but still has its vote"))
                .hint("leave it running until it ends by itself")
        })
    }
}

fn unreadable(error: ReadFailure) -> Failure {
    match error {
        ReadFailure::NoLeader | ReadFailure::TimedOut => {
            Failure::new("the cluster has no quorum").hint(ASK_STATUS)
        }
        error => Failure::of(error),
    }
}
