//! A handler with its database and its provider. Each move is one statement or one call.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Timestamp;
use protocol::journal::{Journal, Marker};

use crate::cluster::RETENTION;
use crate::config::{Config, Kind, Rule};

/// The name of the first step after a deploy. Other steps are named by their position.
const RENAMED: usize = 9;

/// The position of the call that undoes the first step after the second has failed.
const REFUND: usize = 2;

/// The status of a rejection that follows a step. A default releases it.
pub(crate) const LATE_REJECTION: u16 = 404;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Application {
    pub(crate) journals: BTreeMap<[u8; 16], Row>,
    /// The keys that the provider remembers.
    pub(crate) provider: BTreeSet<([u8; 16], Timestamp, usize, Key)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Row {
    began: Timestamp,
    since: Timestamp,
    digest: [u8; 32],
    pub(crate) state: State,
    pub(crate) holder: Option<usize>,
    pub(crate) expires_at: Timestamp,
    pub(crate) steps: BTreeMap<usize, Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum State {
    Open,
    Finished,
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    Started(Timestamp, Key),
    Done,
    Failed,
}

/// The key that a call sends to its provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Key {
    Derived,
    Own,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Sent,
    /// About to run the step at this position, or to finish after the last.
    Before(usize),
    Calling(usize, Key),
    Recording(usize),
    /// About to record a final error.
    Failing(usize),
    Responding(u16, Option<Marker>),
}

/// What an attempt does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Move {
    Proceed,
    /// A layer in front of the handler, or the handler before its first step, rejects the request.
    Reject,
    /// A call raises after it has taken effect, or a transaction raises and rolls back. The handler
    /// turns that into a rejection.
    Raise,
    /// A call raises with proof that it sent nothing.
    RaiseUnsent,
    /// A step's work raises a final error.
    Decline,
    /// The handler rejects the request between its first two steps.
    RejectLate,
    /// The handler goes on while its call is still running.
    Detach,
    ProceedDetached,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Handler {
    pub(crate) id: usize,
    pub(crate) header: Journal,
    pub(crate) phase: Phase,
    /// The phase of a call that runs beside the other steps.
    pub(crate) detached: Option<Phase>,
    pub(crate) key: Key,
    pub(crate) is_old_client: bool,
    pub(crate) is_deployed: bool,
    pub(crate) keeps_journal: bool,
    pub(crate) is_refunding: bool,
    pub(crate) began: Timestamp,
    /// The steps that were loaded when the attempt began, and that it has not reached.
    pub(crate) unvisited: BTreeMap<usize, Entry>,
}

/// What a move reads and changes.
pub(crate) struct Environment<'a> {
    pub(crate) config: &'a Config,
    pub(crate) now: Timestamp,
    pub(crate) application: &'a mut Application,
    /// How often each step of the attempt's request has taken effect.
    pub(crate) effects: &'a mut [u8; 3],
}

const BLOCKED: Phase = Phase::Responding(500, Some(Marker::Blocked(None)));
const INCOMPLETE: Phase = Phase::Responding(500, Some(Marker::Incomplete));

/// The header's `since` plus its `retention`.
fn expiry(header: &Journal) -> Timestamp {
    header.since.plus(RETENTION).plus(header.added_retention)
}

impl Row {
    pub(crate) fn new(header: &Journal) -> Self {
        Self {
            began: header.since,
            since: header.since,
            digest: header.digest,
            state: State::Open,
            holder: None,
            expires_at: expiry(header),
            steps: BTreeMap::new(),
        }
    }
}

impl Handler {
    /// Makes a move; `None` if it is not possible in this phase.
    pub(crate) fn advance(&mut self, env: &mut Environment<'_>, how: Move) -> Option<()> {
        self.phase = match (self.phase.clone(), how) {
            (Phase::Sent, Move::Proceed) if !self.keeps_journal => {
                env.effects[0] += 1;
                Phase::Responding(201, None)
            }
            (Phase::Sent, Move::Proceed) => self.begin(env),
            (Phase::Sent, Move::Reject) => Phase::Responding(403, None),
            (Phase::Before(0), Move::Reject) => self.finish(env, 402),
            (Phase::Before(at), Move::Proceed) if at < env.config.steps.len() => self.step(env, at),
            (Phase::Before(REFUND), Move::Proceed) if self.is_refunding => self.step(env, REFUND),
            (Phase::Before(_), Move::Proceed) if self.is_refunding => self.finish(env, 402),
            (Phase::Before(_), Move::Proceed) => self.finish(env, 201),
            (Phase::Before(1), Move::RejectLate)
                if self.header.is_revived || !self.is_old_client =>
            {
                self.finish(env, LATE_REJECTION)
            }
            (Phase::Before(at), Move::Raise) if self.starts_transaction(env, at) => {
                let is_final = at == 0 || !env.config.has(Rule::RejectionOnlyFirst);
                if is_final { self.finish(env, 402) } else { INCOMPLETE }
            }
            (Phase::Before(at), Move::Decline) if self.starts_transaction(env, at) => {
                Phase::Failing(at)
            }
            (Phase::Calling(0, _), Move::Decline) => {
                // The error is true, or answers the repetition of a call that has its result.
                let is_recorded = self.row(env)?.steps.get(&0) == Some(&Entry::Done);
                (env.effects[0] == 0 || is_recorded).then_some(Phase::Failing(0))?
            }
            (Phase::Calling(at, key), Move::Proceed) => self.call(env, at, key),
            (Phase::Calling(at, key), Move::Raise | Move::RaiseUnsent) => {
                self.raise(env, at, key, how)
            }
            (Phase::Recording(at), Move::Proceed) => self.record(env, at),
            (Phase::Failing(at), Move::Proceed) => self.fail(env, at),
            (call @ Phase::Calling(0, _), Move::Detach) => {
                self.detached = Some(call);
                Phase::Before(1)
            }
            (phase, Move::ProceedDetached) => {
                self.phase = self.detached.take()?;
                self.advance(env, Move::Proceed)?;
                self.detached =
                    matches!(self.phase, Phase::Recording(_)).then(|| self.phase.clone());
                phase
            }
            _ => return None,
        };
        Some(())
    }

    fn starts_transaction(&self, env: &Environment<'_>, at: usize) -> bool {
        kind(env.config, at) == Kind::Transaction && self.unvisited.is_empty()
    }

    fn fail(&mut self, env: &mut Environment<'_>, at: usize) -> Phase {
        let config = env.config;
        let row = self.held(env, Rule::HolderFails).filter(|it| it.state == State::Open);
        let Some(row) = row.filter(|_| !self.is_old_client) else { return INCOMPLETE };
        if row.steps.get(&at) == Some(&Entry::Done) && config.has(Rule::ResultWins) {
            return Phase::Before(at + 1);
        }
        row.steps.insert(at, Entry::Failed);
        self.catch(at)
    }

    /// Handles a step's final error: refunds the first step if that has succeeded, and rejects.
    fn catch(&mut self, at: usize) -> Phase {
        self.is_refunding = true;
        Phase::Before(if at == 0 { REFUND + 1 } else { REFUND })
    }

    fn begin(&mut self, env: &mut Environment<'_>) -> Phase {
        let (header, config, journals) = (&self.header, env.config, &mut env.application.journals);
        let is_old = env.now >= expiry(header);
        if is_old && !journals.contains_key(&header.key) && config.has(Rule::OldRequestBlocked) {
            return BLOCKED;
        }
        let row = journals.entry(header.key).or_insert_with(|| Row::new(header));
        if header.is_revived
            && !self.is_old_client
            && (row.state, row.digest) == (State::Finished, header.digest)
            && (row.since < header.since || !config.has(Rule::RevivedOnce))
        {
            row.state = State::Open;
        }
        if row.since < header.since
            && config.has(Rule::NewRequest)
            && !(row.state == State::Open && config.has(Rule::UnfinishedContinues))
            && !(header.to_string().contains("; restored") && config.has(Rule::Restored))
        {
            *row = Row::new(header);
        }
        if row.state == State::Closed
            || (row.since > header.since && config.has(Rule::EarlierRefused))
            || (row.digest != header.digest && config.has(Rule::SameDigest))
        {
            return BLOCKED;
        }
        (row.holder, row.since) = (Some(self.id), header.since);
        row.expires_at = row.expires_at.max(expiry(header));
        (self.began, self.unvisited) = (row.began, row.steps.clone());
        Phase::Before(0)
    }

    fn step(&mut self, env: &mut Environment<'_>, at: usize) -> Phase {
        let (config, now, name) = (env.config, env.now, self.name(at));
        let loaded = self.unvisited.remove(&name);
        if loaded == Some(Entry::Done) || kind(config, at) == Kind::Hook {
            return Phase::Before(at + 1);
        }
        if loaded == Some(Entry::Failed) && !self.is_old_client {
            return self.catch(at);
        }
        let Some(row) = self.held(env, Rule::HolderStarts) else { return INCOMPLETE };
        match (loaded.and(row.steps.get(&name).copied()), kind(config, at)) {
            (Some(Entry::Done), _) => Phase::Before(at + 1),
            (Some(Entry::Failed | Entry::Started(_, Key::Own)), _) if self.is_old_client => {
                if config.has(Rule::NewKindsBlock) {
                    BLOCKED
                } else {
                    Phase::Calling(at, self.key)
                }
            }
            (Some(Entry::Failed), _) => self.catch(at),
            (Some(_), Kind::CallOnce | Kind::WithHook) if config.has(Rule::KeylessStops) => BLOCKED,
            (Some(Entry::Started(since, _)), _)
                if now.since(since) >= RETENTION && config.has(Rule::OldCallStops) =>
            {
                BLOCKED
            }
            (Some(Entry::Started(_, key)), _) if config.has(Rule::StepKeepsKey) => {
                Phase::Calling(at, key)
            }
            (Some(_), _) => Phase::Calling(at, self.key),
            _ if !self.unvisited.is_empty() && config.has(Rule::SameStepsToStart) => BLOCKED,
            _ if row.state != State::Open && config.has(Rule::FinishedIsClosed) => BLOCKED,
            (None, Kind::Transaction) if config.has(Rule::OneTransaction) => {
                self.call(env, at, self.key);
                self.record(env, at)
            }
            (None, Kind::WithHook) => {
                let waits = config.has(Rule::ResultAfterHook);
                row.steps
                    .insert(name, if waits { Entry::Started(now, self.key) } else { Entry::Done });
                env.effects[at] += 1;
                Phase::Calling(at, self.key)
            }
            (None, Kind::Call | Kind::CallOnce) if config.has(Rule::IntentFirst) => {
                row.steps.insert(name, Entry::Started(now, self.key));
                Phase::Calling(at, self.key)
            }
            (None, _) => Phase::Calling(at, self.key),
        }
    }

    fn call(&self, env: &mut Environment<'_>, at: usize, key: Key) -> Phase {
        let key = (self.header.key, self.began, self.name(at), key);
        if kind(env.config, at) != Kind::Call || env.application.provider.insert(key) {
            let is_hook = kind(env.config, at) == Kind::WithHook;
            env.effects[at + usize::from(is_hook)] += 1;
        }
        Phase::Recording(at)
    }

    fn raise(&self, env: &mut Environment<'_>, at: usize, key: Key, how: Move) -> Phase {
        if how == Move::Raise {
            self.call(env, at, key);
        }
        if env.config.steps[at] == Kind::CallOnce
            && (how == Move::RaiseUnsent || !env.config.has(Rule::WithdrawsUnsent))
            && let Some(row) = self.row(env)
        {
            row.steps.remove(&self.name(at));
        }
        if env.config.has(Rule::ErrorIsNoResult) { INCOMPLETE } else { self.finish(env, 402) }
    }

    fn record(&self, env: &mut Environment<'_>, at: usize) -> Phase {
        let Some(row) = self.row(env) else { return INCOMPLETE };
        row.steps.insert(self.name(at), Entry::Done);
        Phase::Before(at + 1)
    }

    fn finish(&self, env: &mut Environment<'_>, status: u16) -> Phase {
        if !self.unvisited.is_empty() && env.config.has(Rule::SameStepsToFinish) {
            return BLOCKED;
        }
        if self.detached.is_some() && env.config.has(Rule::RunningStopsFinish) {
            return INCOMPLETE;
        }
        let expires_at = env.now.plus(RETENTION);
        let Some(row) = self.held(env, Rule::HolderFinishes) else { return INCOMPLETE };
        (row.state, row.holder) = (State::Finished, None);
        row.expires_at = row.expires_at.max(expires_at);
        Phase::Responding(status, Some(Marker::Complete))
    }

    /// The journal, unless `rule` denies it to an attempt that has been taken over.
    fn held<'a>(&self, env: &'a mut Environment<'_>, rule: Rule) -> Option<&'a mut Row> {
        let is_checked = env.config.has(rule);
        self.row(env).filter(|row| row.holder == Some(self.id) || !is_checked)
    }

    fn row<'a>(&self, env: &'a mut Environment<'_>) -> Option<&'a mut Row> {
        env.application.journals.get_mut(&self.header.key).filter(|row| row.began == self.began)
    }

    fn name(&self, at: usize) -> usize {
        if at == 0 && self.is_deployed { RENAMED } else { at }
    }
}

fn kind(config: &Config, at: usize) -> Kind {
    config.steps.get(at).copied().unwrap_or(Kind::Call)
}
