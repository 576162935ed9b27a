//! The KV service: it turns the bytes of a request into the bytes of the answer.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dqlited_raft::{Barrier, Proposed};
use dqlited_store::Command;
use dqlited_store::command::Kind;
use tonic::Status;

use super::checks;
use super::collection::WriteRoom;
use crate::alarms::quota::Quota;
use crate::context::Context;
use crate::grpc::call::Deadline;
use crate::grpc::memory_budget::{MemoryBudget, Reservation};
use crate::grpc::methods::KvCall;
use crate::grpc::slow_clients::SlowClients;
use crate::metrics::slow_log::SlowLog;
use crate::status::{self, EtcdError};

/// The KV service of a member.
#[derive(Clone)]
pub struct KvService {
    pub(super) context: Context,
    pub(super) quota: Arc<Quota>,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) slow: Arc<SlowLog>,
}

impl KvService {
    /// The service of a running member.
    pub fn new(context: Context, quota: Arc<Quota>, budget: Arc<MemoryBudget>) -> KvService {
        let node = context.node.clone();
        let round_trip = move || node.quorum_round_trip().unwrap_or_default();
        let slow = Arc::new(SlowLog::new(context.options.warning_apply_duration).with_round_trip(round_trip));
        KvService { context, quota, budget, slow }
    }

    /// Answers a unary call. Returns the encoded answer with its frame header.
    pub async fn unary(&self, call: KvCall, message: Bytes, deadline: Deadline) -> Result<Bytes, Status> {
        // The client has given up already. A write that is not proposed cannot have an unknown outcome.
        if deadline.is_from_client && Instant::now() >= deadline.at {
            return Err(EtcdError::DeadlineExceeded.into());
        }
        let result = match call {
            KvCall::Range => self.range(message, deadline).await,
            KvCall::Put => self.put(message, deadline).await,
            KvCall::Txn => self.txn(message, deadline).await,
            KvCall::DeleteRange => self.delete_range(message, deadline).await,
            KvCall::Compact => self.compact(message, deadline).await,
        };
        result.map_err(|status| deadline.final_status(status))
    }

    /// The clients that are reading large answers.
    pub fn slow_clients(&self) -> &SlowClients {
        &self.budget.slow_clients
    }

    /// What a read must see: everything committed before it, or for a serializable read everything applied
    /// here.
    pub(super) async fn barrier(&self, is_serializable: bool, at: Instant) -> Result<Barrier, Status> {
        if is_serializable {
            return Ok(self.context.node.local_barrier());
        }
        self.context.node.linearizable_barrier(at).await.map_err(status::from_read_failure)
    }

    pub(super) async fn propose(&self, kind: Kind, deadline: Deadline) -> Result<Proposed, Status> {
        let command = Command { kind: Some(kind) };
        self.context.node.propose(command, deadline.at).await.map_err(status::from_propose_error)
    }

    /// Reserves memory for the answer of a write, and proposes the write. The reservation is returned with the
    /// response.
    pub(super) async fn propose_answered(
        &self,
        kind: Kind,
        deadline: Deadline,
    ) -> Result<(Proposed, Option<Reservation>), Status> {
        let (reservation, deadline) = self.reserve_for_write(&kind, deadline).await?;
        let room = WriteRoom::new(self.budget.clone(), reservation);
        let command = Command { kind: Some(kind) };
        let proposed = self.context.node.propose_with_room(command, deadline.at, room.clone()).await;
        Ok((proposed.map_err(status::from_propose_error)?, room.take()?))
    }

    /// Refuses a write whose log record would exceed `--max-request-bytes`.
    pub(super) fn check_size(&self, message_bytes: usize) -> Result<(), EtcdError> {
        checks::check_size(message_bytes, self.context.options.max_request_bytes)
    }

    /// Reserves memory for an answer. Waits as long as the client does, because its own unread answers may
    /// hold the memory.
    pub(super) async fn reserve(&self, bytes: usize, deadline: Deadline) -> Result<Reservation, Status> {
        let taken = self.budget.reserve(bytes);
        match deadline.client {
            Some(at) => tokio::time::timeout_at(at.into(), taken)
                .await
                .map_err(|_| EtcdError::DeadlineExceeded.into()),
            None => Ok(taken.await),
        }
    }
}

#[cfg(test)]
mod tests;
