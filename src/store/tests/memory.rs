//! A backend with the real state machine, in-memory records, injected faults and its own clock.

mod admin;
mod watching;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster::meta::{Change, Meta};
use cluster::{ClusterTime, RecordLookup, SearchPage, SubmitError};
use protocol::naming::{NameStatus, Qualifier};
use protocol::{
    Claim, Command, CommandOutput, Millis, Outcome, RecordName, ShardPosition, Timestamp,
};
use tokio::sync::{Barrier, watch};

use super::{Fault, Kind, MemoryShard};
use crate::config::keyring::CredentialKey;
use crate::schemes::ClusterPolicy;
use crate::store::Store;
use crate::store::encryption::Encryption;

/// The wall clock's reading when a test begins: 2023-11-14T22:13:20Z.
const START: Timestamp = Timestamp::from_millis(1_700_000_000_000);

/// The in-memory backend. Clones share state.
#[derive(Clone)]
pub(crate) struct MemoryBackend {
    state: Arc<Mutex<State>>,
    /// When its clock began to run. Otherwise, only [`Self::advance`] moves it.
    started: Option<Instant>,
    qualifier: Option<Qualifier>,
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
            qualifier: None,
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

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn store(&self) -> Store {
        Store::Memory(self.clone())
    }

    /// This backend for one record, whose claims and imports carry `qualifier`.
    pub(crate) fn qualified(&self, qualifier: Qualifier) -> Self {
        Self { qualifier: Some(qualifier), ..self.clone() }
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

/// The calls of [`Store`].
impl MemoryBackend {
    pub(crate) fn wall(&self) -> Timestamp {
        let elapsed = self.started.map(|started| started.elapsed()).unwrap_or_default();
        self.state().now.plus(Millis::new(elapsed.as_millis().try_into().unwrap()))
    }

    pub(crate) fn boot(&self) -> Duration {
        self.wall().since(Timestamp::ZERO).to_std()
    }

    pub(crate) fn time(&self) -> Timestamp {
        self.wall()
    }

    pub(crate) fn cluster_time(&self) -> ClusterTime {
        self.wall().into()
    }

    pub(crate) fn feature_version(&self) -> u16 {
        self.state().shard.feature_version
    }

    pub(crate) fn with_shard<T>(&self, work: impl FnOnce(&mut MemoryShard) -> T) -> T {
        work(&mut self.state().shard)
    }

    async fn commit(
        &self,
        command: Command,
        qualifier: Option<Qualifier>,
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

    pub(crate) fn look_up(&self, name: &RecordName) -> Result<RecordLookup, SubmitError> {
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

    pub(crate) async fn submit(
        &self,
        command: Command,
        _: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let qualifier = match command {
            Command::Claim(_) | Command::Import(_) | Command::Expire { .. } => self.qualifier,
            Command::Resolve { .. } => Some(Qualifier::KeepDetails),
            _ => None,
        };
        let output = self.commit(command, qualifier).await?;
        match output.outcome {
            Outcome::OtherNaming { .. } => Err(SubmitError::ConfigMismatch),
            _ => Ok(output),
        }
    }

    pub(crate) async fn replay_local(&self, _: &Claim) -> Option<CommandOutput> {
        None
    }

    pub(crate) async fn read(
        &self,
        name: &RecordName,
        _: Instant,
    ) -> Result<RecordLookup, SubmitError> {
        self.look_up(name)
    }

    pub(crate) async fn name_status(
        &self,
        name: &RecordName,
        _: u64,
        _: bool,
        _: Instant,
    ) -> Result<NameStatus, SubmitError> {
        let record = self.look_up(name)?.record;
        Ok(NameStatus::of(record.as_ref(), self.state().shard.machine.last_fence()))
    }

    pub(crate) fn scheduled(&self) -> SearchPage {
        let state = self.state();
        let scheduled = state.shard.records.iter().filter(|(_, record)| record.awaits_attempt());
        let records = scheduled.map(|(name, record)| (name.clone(), record.clone())).collect();
        SearchPage { records, ..SearchPage::default() }
    }

    pub(crate) fn missing_key(&self, policy: &ClusterPolicy) -> Option<String> {
        Encryption::default().mismatch(policy.encryption)
    }

    pub(crate) fn stored_name(&self, name: &RecordName) -> Result<RecordName, SubmitError> {
        Ok(name.clone())
    }

    pub(crate) async fn listed_name(
        &self,
        name: &RecordName,
        _: Instant,
    ) -> Result<RecordName, SubmitError> {
        Ok(name.clone())
    }

    pub(crate) fn possible_names(&self, name: &RecordName) -> Vec<RecordName> {
        vec![name.clone()]
    }

    pub(crate) fn hides_keys(&self) -> bool {
        false
    }

    pub(crate) fn seen(&self, _: &RecordName) -> Result<ShardPosition, SubmitError> {
        let now = self.wall();
        let state = self.state();
        let index = if state.index_forgotten { 0 } else { state.shard.index };
        let position = ShardPosition { index, ..state.shard.position(now) };
        state.clock_trusted.then_some(position).ok_or(SubmitError::ClockNotTrusted)
    }

    pub(crate) fn outline_secret(&self) -> [u8; 32] {
        [7; 32]
    }

    pub(crate) async fn credential_key(&self) -> Result<CredentialKey, crate::problem::Problem> {
        Ok(CredentialKey::new(&[9; 32]))
    }
}
