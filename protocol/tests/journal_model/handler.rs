//! A handler with its database and its provider. Each move is one statement or one call.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Timestamp;
use protocol::internal::journal::{Journal, Marker};

use crate::cluster::RETENTION;
use crate::config::{Config, Kind, Rule};

/// The name of the first step after a deploy. Other steps are named by their position.
const RENAMED: usize = 9;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Application {
    pub(crate) journals: BTreeMap<[u8; 16], Row>,
    /// The keys that the provider remembers.
    pub(crate) provider: BTreeSet<([u8; 16], Timestamp, usize)>,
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
    Started(Timestamp),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Sent,
    /// About to run the step at this position, or to finish after the last.
    Before(usize),
    Calling(usize),
    Recording(usize),
    Responding(u16, Option<Marker>),
}

/// What an attempt does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Move {
    Proceed,
    /// A layer in front of the handler, or the handler before its first step, rejects the request.
    Reject,
    /// A call raises after it has taken effect, and the handler turns that into a rejection.
    Raise,
    /// A call raises with proof that it sent nothing.
    RaiseUnsent,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Handler {
    pub(crate) id: usize,
    pub(crate) header: Journal,
    pub(crate) phase: Phase,
    pub(crate) is_deployed: bool,
    pub(crate) keeps_journal: bool,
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

impl Row {
    pub(crate) fn new(header: &Journal) -> Self {
        Self {
            began: header.since,
            since: header.since,
            digest: header.digest,
            state: State::Open,
            holder: None,
            expires_at: header.since.plus(RETENTION),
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
            (Phase::Before(_), Move::Proceed) => self.finish(env, 201),
            (Phase::Calling(at), Move::Proceed) => self.call(env, at),
            (Phase::Calling(at), Move::Raise | Move::RaiseUnsent) => self.raise(env, at, how),
            (Phase::Recording(at), Move::Proceed) => self.record(env, at),
            _ => return None,
        };
        Some(())
    }

    fn begin(&mut self, env: &mut Environment<'_>) -> Phase {
        let (header, config, journals) = (&self.header, env.config, &mut env.application.journals);
        let is_old = env.now >= header.since.plus(RETENTION);
        if is_old && !journals.contains_key(&header.key) && config.has(Rule::OldRequestBlocked) {
            return BLOCKED;
        }
        let row = journals.entry(header.key).or_insert_with(|| Row::new(header));
        if row.since < header.since
            && config.has(Rule::NewRequest)
            && !(row.state == State::Open && config.has(Rule::UnfinishedContinues))
            && !(header.is_restored && config.has(Rule::Restored))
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
        row.expires_at = row.expires_at.max(header.since.plus(RETENTION));
        (self.began, self.unvisited) = (row.began, row.steps.clone());
        Phase::Before(0)
    }

    fn step(&mut self, env: &mut Environment<'_>, at: usize) -> Phase {
        let (config, now, name) = (env.config, env.now, self.name(at));
        let loaded = self.unvisited.remove(&name);
        if loaded == Some(Entry::Done) {
            return Phase::Before(at + 1);
        }
        let Some(row) = self.held(env, Rule::HolderStarts) else { return INCOMPLETE };
        match (loaded.and(row.steps.get(&name).copied()), config.steps[at]) {
            (Some(Entry::Done), _) => Phase::Before(at + 1),
            (Some(_), Kind::CallOnce) if config.has(Rule::KeylessStops) => BLOCKED,
            (Some(Entry::Started(since)), _)
                if now.since(since) >= RETENTION && config.has(Rule::OldCallStops) =>
            {
                BLOCKED
            }
            (Some(_), _) => Phase::Calling(at),
            _ if !self.unvisited.is_empty() && config.has(Rule::SameStepsToStart) => BLOCKED,
            _ if row.state != State::Open && config.has(Rule::FinishedIsClosed) => BLOCKED,
            (None, Kind::Transaction) if config.has(Rule::OneTransaction) => {
                self.call(env, at);
                self.record(env, at)
            }
            (None, Kind::Call | Kind::CallOnce) if config.has(Rule::IntentFirst) => {
                row.steps.insert(name, Entry::Started(now));
                Phase::Calling(at)
            }
            (None, _) => Phase::Calling(at),
        }
    }

    fn call(&self, env: &mut Environment<'_>, at: usize) -> Phase {
        let key = (self.header.key, self.began, self.name(at));
        if env.config.steps[at] != Kind::Call || env.application.provider.insert(key) {
            env.effects[at] += 1;
        }
        Phase::Recording(at)
    }

    fn raise(&self, env: &mut Environment<'_>, at: usize, how: Move) -> Phase {
        if how == Move::Raise {
            self.call(env, at);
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
