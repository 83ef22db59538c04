//! Client operations on the [`Hold`].

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;

use super::Client;
use crate::error::SubmitError;
use crate::meta::{ChangeOutcome, Hold, HoldChange, MetaCommand, Refusal};
use crate::router::shard_commands::persist;
use crate::transport::Request;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::types::NodeId;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Lets a new cluster grant claims although its backup location is unreadable, or holds the
    /// backup of another cluster. Returns whether the cluster was waiting for that.
    ///
    /// # Errors
    /// See [`SubmitError`]; the call is safe to repeat. Another hold gets [`Refusal::State`].
    pub async fn start_empty(
        &self,
        deadline: Instant,
    ) -> Result<Result<bool, Refusal>, SubmitError> {
        self.release(|hold| matches!(hold, Hold::Unchecked(_) | Hold::BackupFound), deadline).await
    }

    /// Lets a cluster grant claims although its backup location shows keys that it lacks. That
    /// backup never holds it again. Returns whether the cluster was waiting for that.
    ///
    /// # Errors
    /// As for [`Client::start_empty`].
    pub async fn accept_lost_keys(
        &self,
        deadline: Instant,
    ) -> Result<Result<bool, Refusal>, SubmitError> {
        self.release(|hold| matches!(hold, Hold::Outdated(_)), deadline).await
    }

    async fn release(
        &self,
        is_meant: fn(&Hold) -> bool,
        deadline: Instant,
    ) -> Result<Result<bool, Refusal>, SubmitError> {
        Ok(match &self.latest_metadata(deadline).await?.summary.hold {
            None => Ok(false),
            Some(hold) if is_meant(hold) => {
                self.change_hold(HoldChange::Release, deadline).await?.map(|_| true)
            }
            Some(_) => Err(Refusal::State),
        })
    }

    /// Why this cluster grants no claim: it is new, outdated or a drill. Usually `None`.
    pub fn hold_reason(&self) -> Option<String> {
        let drill = "this cluster was restored with --drill, so it replays keys but executes none";
        match self.hold()? {
            Hold::Drill => Some(drill.to_owned()),
            _ => self.control().status.hold_obstacle(),
        }
    }

    /// Whether this cluster is held because its backup location shows keys that it lacks.
    pub fn is_outdated(&self) -> bool {
        matches!(self.hold(), Some(Hold::Outdated(_)))
    }

    /// Whether this cluster was restored as a drill.
    pub fn is_drill(&self) -> bool {
        self.hold() == Some(Hold::Drill)
    }

    /// While this cluster awaits a restore: a running node of the cluster that one of its nodes
    /// belonged to. A node that does not respond, or runs an earlier release, reports none.
    pub async fn former_peer(&self) -> Option<NodeId> {
        let transport = self.router().transport();
        let queries = transport.connected().into_iter().map(|node| {
            let request =
                Request { kind: Opcode::FormerPeer.into(), shard: NO_SHARD, body: Bytes::new() };
            transport.call(node, request, QUERY_TIMEOUT)
        });
        let mut responses = join_all(queries).await.into_iter().flatten();
        let reported = responses.find_map(|body| body.first_chunk().copied());
        let reported = reported.map(|id| NodeId(u64::from_le_bytes(id)));
        reported.or_else(|| self.control().status.former_peer())
    }

    /// The response to [`Opcode::FormerPeer`]: a node's ID, or nothing.
    pub(crate) fn report_former_peer(&self) -> Bytes {
        let peer = self.control().status.former_peer();
        peer.map(|peer| Bytes::copy_from_slice(&peer.0.to_le_bytes())).unwrap_or_default()
    }

    pub(crate) fn hold(&self) -> Option<Hold> {
        self.inner.router.meta_state().summary.hold.clone()
    }

    /// Returns once the local metadata shows the change.
    pub(crate) async fn change_hold(
        &self,
        change: HoldChange,
        deadline: Instant,
    ) -> Result<ChangeOutcome, SubmitError> {
        let service = &self.inner.control.metadata;
        let propose = |until| service.propose(0, MetaCommand::Hold(change.clone()), until);
        let outcome = persist(deadline, propose).await?;
        if let Ok(version) = outcome {
            self.await_version(version, deadline).await?;
        }
        Ok(outcome)
    }
}
