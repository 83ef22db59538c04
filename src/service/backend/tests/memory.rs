//! A backend with the real state machine, in-memory records, injected faults and its own clock.

mod watching;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster::features::{BASELINE, FeatureStatus};
use cluster::internal::RecordLookup;
use cluster::meta::{Change, MemberState, Meta, Placement, Refusal};
use cluster::{
    MemberStatus, NodeId, NodeStatus, Peer, Readiness, ReplicaStatus, ShardDigest, ShardId,
    ShardStatus, SubmitError, TransferError,
};
use protocol::command::ShardCommand;
use protocol::internal::{Command, CommandOutput};
use protocol::naming::Qualifier;
use protocol::{Millis, RecordName, ShardPosition, Timestamp};

use tokio::sync::{Barrier, watch};

use super::{Double, Fault, Kind, MemoryShard, current};
use crate::service::backend::{self, ClaimStore, Clock, ClusterAdmin, Store};

/// The wall clock's reading when a test begins: 2023-11-14T22:13:20Z.
const START: Timestamp = Timestamp::from_millis(1_700_000_000_000);

/// The delay before a metadata change reaches this process.
const PROPAGATION_DELAY: Duration = Duration::from_millis(20);

/// The in-memory backend. Clones share state.
#[derive(Clone)]
pub(crate) struct MemoryBackend {
    state: Arc<Mutex<State>>,
    /// When its clock began to run. Otherwise, only [`Self::advance`] moves it.
    started: Option<Instant>,
    /// The kinds of commands that are blocked.
    held: watch::Sender<Vec<Kind>>,
    /// Changes when a command arrives, and when it is decided.
    progress: watch::Sender<()>,
}

struct State {
    shard: MemoryShard,
    now: Timestamp,
    log: Vec<Kind>,
    /// Each applies once, to a command of its kind, or of any kind.
    faults: VecDeque<(Option<Kind>, Fault)>,
    clock_trusted: bool,
    reads_fail: bool,
    pause: Option<Arc<Barrier>>,
    /// Whether the sender has lost its last observed shard index.
    index_forgotten: bool,
    /// The committed cluster metadata, if any. `known` is this process's copy.
    metadata: Option<Meta>,
    known: watch::Sender<Arc<Meta>>,
    /// Metadata changes with their base versions.
    changes: Vec<(u64, Change)>,
}

impl Default for MemoryBackend {
    fn default() -> Self {
        let state = State {
            shard: MemoryShard::default(),
            now: START,
            log: Vec::new(),
            faults: VecDeque::new(),
            clock_trusted: true,
            reads_fail: false,
            pause: None,
            index_forgotten: false,
            metadata: None,
            known: watch::Sender::default(),
            changes: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            started: None,
            held: watch::Sender::default(),
            progress: watch::Sender::default(),
        }
    }
}

impl MemoryBackend {
    /// A backend whose clock follows real time, as the timers of a gateway do.
    pub(crate) fn running() -> Self {
        Self { started: Some(Instant::now()), ..Self::default() }
    }

    /// Like [`Self::running`], for a gateway that reaches it only through the released traits.
    pub(crate) fn released() -> Self {
        let backend = Self::running();
        backend.set_feature_version(BASELINE);
        backend
    }

    pub(crate) fn is_released(&self) -> bool {
        self.state().shard.feature_version == BASELINE
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn store(&self) -> Store {
        current(self)
    }

    pub(crate) fn advance(&self, span: Millis) {
        let mut state = self.state();
        state.now = state.now.plus(span);
    }

    pub(crate) fn set_feature_version(&self, version: u16) {
        self.state().shard.feature_version = version;
    }

    /// Sets the committed metadata and this process's possibly stale copy.
    pub(crate) fn tell(&self, metadata: Meta, known: Meta) {
        let mut state = self.state();
        state.metadata = Some(metadata);
        state.known.send_replace(Arc::new(known));
    }

    /// Metadata changes with their base versions.
    pub(crate) fn changes(&self) -> Vec<(u64, Change)> {
        self.state().changes.clone()
    }

    /// Applies a command as if another process had submitted it.
    pub(crate) fn decide(&self, command: Command) -> CommandOutput {
        let at = self.wall();
        self.state().shard.apply(command, None, at)
    }

    /// Queues a fault for one submission of this kind.
    pub(crate) fn fail(&self, kind: Kind, fault: Fault) {
        self.state().faults.push_back((Some(kind), fault));
    }

    /// Blocks submissions of this kind until [`Self::let_go`].
    pub(crate) fn hold(&self, kind: Kind) {
        self.held.send_modify(|held| held.push(kind));
    }

    /// Unblocks all submissions.
    pub(crate) fn let_go(&self) {
        self.held.send_modify(Vec::clear);
    }

    /// Commits the next command but drops its response.
    pub(crate) fn lose_response(&self) {
        self.state().faults.push_back((None, Fault::ResponseLost));
    }

    /// Fails the next command without committing it.
    pub(crate) fn refuse(&self, error: SubmitError) {
        self.state().faults.push_back((None, Fault::Refused(error)));
    }

    /// The next command waits at the barrier twice: when it arrives, and before it applies.
    pub(crate) fn pause_command(&self) -> Arc<Barrier> {
        Arc::clone(self.state().pause.insert(Arc::new(Barrier::new(2))))
    }

    pub(crate) fn fail_reads(&self) {
        self.state().reads_fail = true;
    }

    pub(crate) fn distrust_clock(&self) {
        self.state().clock_trusted = false;
    }

    pub(crate) fn forget_index(&self) {
        self.state().index_forgotten = true;
    }
}

impl Clock for MemoryBackend {
    fn wall(&self) -> Timestamp {
        let elapsed = self.started.map(|started| started.elapsed()).unwrap_or_default();
        self.state().now.plus(Millis::new(elapsed.as_millis().try_into().unwrap()))
    }

    fn boot(&self) -> Duration {
        self.wall().since(Timestamp::ZERO).to_std()
    }
}

impl Double for MemoryBackend {
    fn with_shard<T>(&self, work: impl FnOnce(&mut MemoryShard) -> T) -> T {
        work(&mut self.state().shard)
    }

    async fn commit(
        &self,
        command: Command,
        qualifier: Option<Qualifier>,
        _: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let kind = Kind::of(&command);
        self.state().log.push(kind);
        self.progress.send_replace(());

        self.held.subscribe().wait_for(|held| !held.contains(&kind)).await.map(drop).unwrap();
        let pause = self.state().pause.take();
        if let Some(barrier) = pause {
            barrier.wait().await;
            barrier.wait().await;
        }

        let at = self.wall();
        let mut state = self.state();
        let position = state.faults.iter().position(|(of, _)| of.is_none_or(|of| of == kind));
        let decided = match position.and_then(|position| state.faults.remove(position)) {
            Some((_, Fault::Refused(error))) => Err(error),
            Some((_, Fault::ResponseLost)) => {
                state.shard.apply(command, qualifier, at);
                Err(SubmitError::Lost)
            }
            None => Ok(state.shard.apply(command, qualifier, at)),
        };
        self.progress.send_replace(());
        decided
    }

    fn look_up(&self, name: &RecordName) -> Result<RecordLookup, SubmitError> {
        let now = self.wall();
        let mut state = self.state();
        if state.reads_fail {
            return Err(SubmitError::NoLeader);
        }

        // A read goes through the log, whose time must keep up with a clock that runs.
        let shard = &mut state.shard;
        if self.started.is_some() {
            shard.index += 1;
            shard.machine.time = shard.machine.time.max(now);
        }
        Ok(shard.look_up(name, now))
    }

    fn admin(&self) -> Option<&dyn backend::CustomAdmin> {
        Some(self)
    }
}

impl ClaimStore for MemoryBackend {
    async fn submit(
        &self,
        command: protocol::Command,
        deadline: Instant,
    ) -> Result<protocol::CommandOutput, SubmitError> {
        self.commit(command.into(), None, deadline).await.map(Into::into)
    }

    async fn submit_or_repeat(
        &self,
        claim: protocol::Claim,
        until: Instant,
    ) -> Result<protocol::CommandOutput, SubmitError> {
        self.submit(protocol::Command::Claim(claim), until).await
    }

    fn answer_applied(&self, _: &protocol::Claim) -> Option<protocol::CommandOutput> {
        None
    }

    async fn read(
        &self,
        name: &RecordName,
        _: Instant,
    ) -> Result<cluster::RecordLookup, SubmitError> {
        self.look_up(name).map(Into::into)
    }

    fn seen(&self, _: &RecordName) -> Result<ShardPosition, SubmitError> {
        let now = self.wall();
        let state = self.state();
        let index = if state.index_forgotten { 0 } else { state.shard.index };
        let position = ShardPosition { index, ..state.shard.position(now) };
        state.clock_trusted.then_some(position).ok_or(SubmitError::ClockNotTrusted)
    }

    fn outline_secret(&self) -> [u8; 32] {
        [7; 32]
    }

    fn stores_details(&self) -> bool {
        !self.is_released()
    }

    async fn credential_key(&self) -> Result<[u8; 32], crate::problem::Problem> {
        Ok([9; 32])
    }
}

impl ClusterAdmin for MemoryBackend {
    async fn unsettled(
        &self,
        after: Option<(Timestamp, RecordName)>,
        limit: usize,
        _: Instant,
    ) -> Result<Vec<cluster::IndeterminateRecord>, SubmitError> {
        Ok(self
            .with_shard(|it| it.indeterminate(after, limit))
            .into_iter()
            .map(Into::into)
            .collect())
    }

    fn readiness(&self) -> Readiness {
        match self.state().clock_trusted {
            true => Readiness::Ready,
            false => Readiness::NotReady("the clock is not trusted".to_owned()),
        }
    }

    /// Three nodes, the last unreachable, and two shards, the first without a leader.
    fn status(&self) -> NodeStatus {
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

    async fn digest(&self, shard: ShardId) -> Result<Option<ShardDigest>, SubmitError> {
        let inner = self.state();
        if !inner.clock_trusted {
            return Err(SubmitError::Stopping);
        }
        let digest = ShardDigest { applied_index: inner.shard.index, digest: [0xab; 32] };
        Ok((shard == ShardId(0)).then_some(digest))
    }

    /// Only a transfer to node 2 succeeds; each other node yields a different error.
    async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<(), TransferError> {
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

    fn features(&self) -> FeatureStatus {
        let mut features = FeatureStatus::default();
        features.active = self.with_shard(|it| it.feature_version);
        features
    }

    fn meta(&self) -> watch::Receiver<Arc<Meta>> {
        self.state().known.subscribe()
    }

    /// Records the change. The latest metadata propagates after a delay, even on rejection.
    async fn change(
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

    async fn drive(&self) -> std::convert::Infallible {
        std::future::pending().await
    }

    async fn order(
        &self,
        _: ShardId,
        _: ShardCommand,
        _: Instant,
    ) -> Result<ShardPosition, SubmitError> {
        Err(SubmitError::NoLeader)
    }

    async fn operations(
        &self,
        _: ShardId,
        _: Instant,
    ) -> Result<BTreeSet<(String, String)>, SubmitError> {
        Err(SubmitError::NoLeader)
    }
}
