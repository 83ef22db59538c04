//! An in-memory backend with the real state machine and fault injection.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::SubmitError;
use cluster::features::BASELINE;
use cluster::internal::RecordLookup;
use protocol::internal::{Command, CommandOutput, Record};
use protocol::naming::Qualifier;
use protocol::{RecordName, ShardPosition, Timestamp};
use tokio::sync::watch;
use tokio::time::timeout;

use super::stub::TIMEOUT;
use crate::service::backend::tests::{Double, MemoryShard, current};
use crate::service::backend::{ClaimStore, Clock, Store};

/// The wall clock's reading when a test begins.
const START: u64 = 1_700_000_000_000;

/// The kinds of commands that a gateway submits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gateway) enum Kind {
    Claim,
    Renew,
    Complete,
    Release,
    Unknown,
    Revise,
    Withdraw,
    Report,
    Postpone,
}

/// A fault to inject into a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gateway) enum Fault {
    /// The command is not applied, and this error is returned.
    Refused(SubmitErrorKind),
    /// The command is applied, but the reply is lost.
    ResponseLost,
}

/// The errors that tests use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gateway) enum SubmitErrorKind {
    NoLeader,
    DiskFull,
    ConfigMismatch,
    Lost,
}

/// The test backend. Clones share state.
#[derive(Clone)]
pub(in crate::gateway) struct TestBackend(Arc<Inner>);

struct Inner {
    started: Instant,
    state: Mutex<State>,
    /// Command kinds that are currently blocked.
    held: watch::Sender<Vec<Kind>>,
    /// Number of commands submitted so far, decided or not.
    count: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    shard: MemoryShard,
    log: Vec<Kind>,
    faults: VecDeque<(Kind, Fault)>,
    clock_lost: bool,
}

impl TestBackend {
    pub(in crate::gateway) fn new() -> Self {
        Self(Arc::new(Inner {
            started: Instant::now(),
            state: Mutex::default(),
            held: watch::Sender::new(Vec::new()),
            count: watch::Sender::new(0),
        }))
    }

    /// A backend that its gateway reaches only through the released traits.
    pub(in crate::gateway) fn released() -> Self {
        let backend = Self::new();
        backend.with_shard(|it| it.feature_version = BASELINE);
        backend
    }

    pub(in crate::gateway) fn is_released(&self) -> bool {
        self.with_shard(|it| it.feature_version == BASELINE)
    }

    /// The store of a cluster with the current feature version.
    pub(in crate::gateway) fn store(&self) -> Store {
        current(self)
    }

    /// Queues a fault for one submission of this kind.
    pub(in crate::gateway) fn fail(&self, kind: Kind, fault: Fault) {
        self.0.state.lock().unwrap().faults.push_back((kind, fault));
    }

    /// Blocks submissions of this kind until [`TestBackend::let_go`].
    pub(in crate::gateway) fn hold(&self, kind: Kind) {
        self.0.held.send_modify(|held| held.push(kind));
    }

    /// Unblocks all submissions.
    pub(in crate::gateway) fn let_go(&self) {
        self.0.held.send_modify(Vec::clear);
    }

    /// Marks this process's clock as untrusted.
    pub(in crate::gateway) fn lose_clock(&self) {
        self.0.state.lock().unwrap().clock_lost = true;
    }

    /// The number of submissions of this kind.
    pub(in crate::gateway) fn submitted(&self, kind: Kind) -> usize {
        self.kinds().iter().filter(|&&submitted| submitted == kind).count()
    }

    /// The kinds of the submitted commands, in order.
    pub(in crate::gateway) fn kinds(&self) -> Vec<Kind> {
        self.0.state.lock().unwrap().log.clone()
    }

    /// Waits for `times` submissions of this kind.
    pub(in crate::gateway) async fn until(&self, kind: Kind, times: usize) {
        let mut count = self.0.count.subscribe();
        let enough = async {
            while self.submitted(kind) < times {
                count.changed().await.unwrap();
            }
        };
        timeout(TIMEOUT, enough)
            .await
            .unwrap_or_else(|_| panic!("no {kind:?}: {:?}", self.kinds()));
    }

    /// Waits until the sole record satisfies `wanted`.
    pub(in crate::gateway) async fn until_record(&self, wanted: impl Fn(&Record) -> bool) {
        let mut count = self.0.count.subscribe();
        let there = async {
            loop {
                if self.record().as_ref().is_some_and(&wanted) {
                    return;
                }
                count.changed().await.unwrap();
            }
        };
        let waited = timeout(TIMEOUT, there).await;
        assert!(waited.is_ok(), "the record is {:?}", self.record());
    }

    /// The sole record.
    pub(in crate::gateway) fn record(&self) -> Option<Record> {
        let state = self.0.state.lock().unwrap();
        let mut records = state.shard.records.iter().map(|(_, record)| record.clone());
        let record = records.next();
        assert!(records.next().is_none(), "more than one record");
        record
    }

    /// The name of the sole record.
    pub(in crate::gateway) fn name(&self) -> Option<RecordName> {
        self.0.state.lock().unwrap().shard.records.iter().map(|(name, _)| name.clone()).next()
    }

    /// Applies a command as if another process had submitted it.
    pub(in crate::gateway) fn decide(&self, command: Command) -> CommandOutput {
        let at = self.wall();
        self.with_shard(|it| it.apply(command, None, at))
    }

    async fn wait_while_held(&self, kind: Kind) {
        let mut held = self.0.held.subscribe();
        let _ = held.wait_for(|held| !held.contains(&kind)).await;
    }
}

impl State {
    fn take_fault(&mut self, kind: Kind) -> Option<Fault> {
        let at = self.faults.iter().position(|(faulty, _)| *faulty == kind)?;
        self.faults.remove(at).map(|(_, fault)| fault)
    }
}

impl Clock for TestBackend {
    fn wall(&self) -> Timestamp {
        let elapsed = u64::try_from(self.0.started.elapsed().as_millis()).unwrap();
        Timestamp::from_millis(START + elapsed)
    }

    fn boot(&self) -> Duration {
        self.0.started.elapsed()
    }
}

impl Double for TestBackend {
    fn with_shard<T>(&self, work: impl FnOnce(&mut MemoryShard) -> T) -> T {
        work(&mut self.0.state.lock().unwrap().shard)
    }

    async fn commit(
        &self,
        command: Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        assert!(deadline > Instant::now(), "a submission has time");
        let kind = Kind::of(&command);
        self.0.state.lock().unwrap().log.push(kind);
        self.0.count.send_modify(|count| *count += 1);
        self.wait_while_held(kind).await;
        let at = self.wall();
        let decided = {
            let mut state = self.0.state.lock().unwrap();
            match state.take_fault(kind) {
                Some(Fault::Refused(SubmitErrorKind::NoLeader)) => Err(SubmitError::NoLeader),
                Some(Fault::Refused(SubmitErrorKind::DiskFull)) => Err(SubmitError::DiskFull),
                Some(Fault::Refused(SubmitErrorKind::ConfigMismatch)) => {
                    Err(SubmitError::ConfigMismatch)
                }
                Some(Fault::Refused(SubmitErrorKind::Lost)) => Err(SubmitError::Lost),
                Some(Fault::ResponseLost) => {
                    state.shard.apply(command, qualifier, at);
                    Err(SubmitError::Lost)
                }
                None => Ok(state.shard.apply(command, qualifier, at)),
            }
        };
        self.0.count.send_modify(|count| *count += 1);
        decided
    }

    fn look_up(&self, name: &RecordName) -> Result<RecordLookup, SubmitError> {
        self.with_shard(|shard| {
            shard.index += 1;
            shard.machine.time = shard.machine.time.max(self.wall());
            Ok(shard.look_up(name, shard.machine.time))
        })
    }
}

impl ClaimStore for TestBackend {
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
        let state = self.0.state.lock().unwrap();
        let position = state.shard.position(self.wall());
        (!state.clock_lost).then_some(position).ok_or(SubmitError::ClockNotTrusted)
    }

    async fn credential_key(&self) -> Result<[u8; 32], crate::problem::Problem> {
        Ok([9; 32])
    }

    fn outline_secret(&self) -> [u8; 32] {
        [7; 32]
    }
}

impl Kind {
    fn of(command: &Command) -> Self {
        match command {
            Command::Claim(_) => Self::Claim,
            Command::Renew { .. } => Self::Renew,
            Command::Complete { .. } => Self::Complete,
            Command::Release { .. } => Self::Release,
            Command::Unknown { .. } => Self::Unknown,
            Command::Revise { .. } => Self::Revise,
            Command::Withdraw { .. } => Self::Withdraw,
            Command::Report { .. } | Command::Miss { .. } => Self::Report,
            Command::Postpone { .. } => Self::Postpone,
            other => panic!("a gateway never submits {other:?}"),
        }
    }
}
