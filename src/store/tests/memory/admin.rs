//! The calls with which operators inspect and change the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::FeatureStatus;
use cluster::meta::{Change, MemberState, Meta, Placement, Refusal};
use cluster::stats::History;
use cluster::{
    AcceptError, Address, Addresses, IndeterminateRecord, IndeterminateSummary, MemberStatus,
    NodeId, NodeReplication, NodeStatus, Peer, QuorumRisk, Readiness, ReplicaStatus, ScanCursor,
    ScanPage, SearchPage, ShardDigest, ShardId, ShardStatus, SubmitError, TransferError,
};
use protocol::command::ShardCommand;
use protocol::{RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;

use super::MemoryBackend;

/// The delay before a metadata change reaches this process.
const PROPAGATION_DELAY: Duration = Duration::from_millis(20);

impl MemoryBackend {
    pub(crate) async fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        _: Instant,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        self.indeterminate_led(after, limit).await
    }

    pub(crate) async fn indeterminate_led(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
    ) -> Result<Vec<IndeterminateRecord>, SubmitError> {
        Ok(self.with_shard(|shard| shard.indeterminate(after, limit)))
    }

    pub(crate) async fn scan_erasable(
        &self,
        _: &str,
        _: ScanCursor,
        _: Instant,
    ) -> Result<ScanPage, SubmitError> {
        Err(SubmitError::NoLeader)
    }

    pub(crate) async fn search(
        &self,
        _: Option<Vec<u64>>,
        _: Option<RecordName>,
        _: Instant,
    ) -> Result<SearchPage, SubmitError> {
        Ok(SearchPage::default())
    }

    pub(crate) fn traffic_readiness(&self, fault: Option<String>) -> Readiness {
        fault.map_or_else(|| self.readiness(), Readiness::NotReady)
    }

    pub(crate) async fn quorum_risks(&self, _: NodeId) -> Vec<QuorumRisk> {
        Vec::new()
    }

    pub(crate) fn replication(&self) -> Vec<NodeReplication> {
        Vec::new()
    }

    pub(crate) async fn indeterminate_summary(&self) -> IndeterminateSummary {
        IndeterminateSummary::default()
    }

    pub(crate) async fn stats(&self, _: Timestamp) -> History {
        History::default()
    }

    pub(crate) async fn known_until(&self, _: Instant) -> Result<Option<Timestamp>, SubmitError> {
        Ok(None)
    }

    pub(crate) async fn accept_clock_step(&self) -> Result<i64, AcceptError> {
        Err(AcceptError::NoStep)
    }

    pub(crate) fn addresses(&self) -> Addresses {
        Addresses::new()
    }

    pub(crate) async fn change_with_address(
        &self,
        base: u64,
        change: Change,
        address: Address,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        match address.host_name() {
            Some(_) => Ok(Err(Refusal::State)),
            None => self.change(base, change, deadline).await,
        }
    }

    pub(crate) fn readiness(&self) -> Readiness {
        match self.state().clock_trusted {
            true => Readiness::Ready,
            false => Readiness::NotReady("the clock is not trusted".to_owned()),
        }
    }

    /// Three nodes, the last unreachable, and two shards, the first without a leader.
    pub(crate) fn status(&self) -> NodeStatus {
        let member = |id: u64, region: &str| MemberStatus {
            peer: Peer {
                id: NodeId(id),
                addr: ([127, 0, 0, 1], 7100 + id as u16).into(),
                region: region.to_owned(),
            },
            connected: id < 3,
            fit: id < 3,
            standing: MemberState::Active,
        };
        let shard = |shard: u16, leader: Option<u64>| ShardStatus {
            shard: ShardId(shard),
            leader: leader.map(NodeId),
            replica: Some(ReplicaStatus {
                term: 4,
                last_index: 30,
                applied_index: 29,
                purged_index: 7,
            }),
            placement: Placement { replicas: vec![NodeId(1), NodeId(2), NodeId(3)], next: None },
        };
        NodeStatus {
            id: Some(NodeId(1)),
            shards: vec![shard(0, None), shard(1, Some(2))],
            clock_offset_ms: Some(-3),
            clock_trusted: true,
            members: vec![member(1, "eu"), member(2, "us"), member(3, "ap")],
        }
    }

    pub(crate) async fn digest(&self, shard: ShardId) -> Result<Option<ShardDigest>, SubmitError> {
        let inner = self.state();
        if !inner.clock_trusted {
            return Err(SubmitError::Stopping);
        }
        let digest = ShardDigest { applied_index: inner.shard.index, digest: [0xab; 32] };
        Ok((shard == ShardId(0)).then_some(digest))
    }

    /// Only a transfer to node 2 succeeds; each other node yields a different error.
    pub(crate) async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<(), TransferError> {
        match (shard.0, to.0) {
            (0 | 1, 2) => Ok(()),
            (0 | 1, 1) => Err(TransferError::NotLeader),
            (0 | 1, 3) => Err(TransferError::Behind),
            (0 | 1, 4) => Err(TransferError::NotElected),
            (0 | 1, 5) => Err(TransferError::UnderWay),
            (0 | 1, _) => Err(TransferError::NoReplica),
            _ => Err(TransferError::NoShard),
        }
    }

    pub(crate) fn features(&self) -> FeatureStatus {
        FeatureStatus { active: self.with_shard(|it| it.feature_version), ..Default::default() }
    }

    pub(crate) fn meta(&self) -> watch::Receiver<Arc<Meta>> {
        self.state().known.subscribe()
    }

    /// Records the change. The latest metadata propagates after a delay, even on rejection.
    pub(crate) async fn change(
        &self,
        base: u64,
        change: Change,
        _: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let mut state = self.state();
        let metadata = state.metadata.clone().ok_or(SubmitError::NoLeader)?;
        if base != metadata.version {
            let version = metadata.version;
            state.known.send_replace(Arc::new(metadata));
            return Ok(Err(Refusal::Stale(version)));
        }
        state.changes.push((base, change));
        let (known, next) = (state.known.clone(), Arc::new(Meta { version: base + 1, ..metadata }));
        tokio::spawn(async move {
            tokio::time::sleep(PROPAGATION_DELAY).await;
            known.send_replace(next);
        });
        Ok(Ok(base + 1))
    }

    pub(crate) async fn drive(&self) -> std::convert::Infallible {
        std::future::pending().await
    }

    pub(crate) async fn order(
        &self,
        _: ShardId,
        _: ShardCommand,
        _: Instant,
    ) -> Result<ShardPosition, SubmitError> {
        Err(SubmitError::NoLeader)
    }
}
