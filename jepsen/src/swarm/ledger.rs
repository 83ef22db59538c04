//! What happened to each intent: its effects at the API, and what its client was told.

use std::collections::BTreeSet;
use std::time::Duration;

use super::feature::Action;
use super::intent::Intent;

/// What a client learns from one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The success of the intent with this ID.
    Receipt(usize),
    /// The API's error, which may have followed an effect.
    Failure { replayed: bool },
    /// The API's request to try again.
    Rejection { replayed: bool },
    /// An error from oncegate, which may say whether the request executed.
    Problem { code: String, executed: Option<bool> },
    /// A JSON-RPC response with the ID of another call.
    OtherCall,
    /// No complete response.
    Lost,
}

impl Answer {
    pub(super) fn is_problem(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Problem { code, .. } if codes.contains(&code.as_str()))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Effect {
    /// What was done, such as "charge". Each may happen once for an intent.
    pub(super) name: &'static str,
    pub(super) attempt: usize,
    /// The number of attempts in the ledger when it happened, which orders it among them.
    pub(super) at: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) intent: usize,
    pub(super) answer: Option<Answer>,
    /// The number of attempts in the ledger when its client stopped waiting.
    pub(super) ended_at: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) intent: Intent,
    pub(super) effects: Vec<Effect>,
    /// The attempts and handlers that are still running.
    pub(super) running: usize,
    /// Whether the API has seen the request.
    pub(super) handled: bool,
    /// Whether the intent still waits for its import, before which its client does not retry.
    pub(super) awaits_import: bool,
    /// Whether the request was sent in shadow mode, which promises nothing for a retry.
    pub(super) shadowed: bool,
    /// Whether the cluster stores the request, and finishes it without its client.
    pub(super) stored: bool,
    /// Whether a handler has begun a journal for it.
    pub(super) has_journal: bool,
    /// Whether the database has refused it a journal, because it seemed older than its retention.
    pub(super) seemed_too_old: bool,
    /// Whether an operator has declared its success, and so answers for its remaining effects.
    pub(super) completed_by_hand: bool,
    /// The actions since the first attempt.
    pub(super) actions: BTreeSet<Action>,
    /// The actions that a retry has followed.
    pub(super) retried_after: BTreeSet<Action>,
}

/// The time for which all machines have been off.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outage {
    pub(super) length: Duration,
    /// Intents from this ID on were created after it.
    pub(super) first_later_intent: usize,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) outage: Outage,
    /// By intent ID.
    pub(super) entries: Vec<Entry>,
    /// By attempt ID, in the order in which they began.
    pub(super) attempts: Vec<Attempt>,
}

impl Ledger {
    /// Adds an intent and assigns its ID.
    pub(super) fn add(&mut self, intent: Intent) -> &mut Entry {
        let id = self.entries.len();
        self.entries.push(Entry {
            intent: Intent { id, ..intent },
            effects: Vec::new(),
            running: 0,
            handled: false,
            awaits_import: false,
            shadowed: false,
            stored: false,
            has_journal: false,
            seemed_too_old: false,
            completed_by_hand: false,
            actions: BTreeSet::new(),
            retried_after: BTreeSet::new(),
        });
        &mut self.entries[id]
    }

    /// Begins an attempt and returns its ID.
    pub(super) fn begin(&mut self, intent: usize) -> usize {
        let entry = &mut self.entries[intent];
        entry.running += 1;
        if entry.handled {
            entry.retried_after.clone_from(&entry.actions);
        }
        self.attempts.push(Attempt { intent, answer: None, ended_at: usize::MAX });
        self.attempts.len() - 1
    }

    pub(super) fn end(&mut self, attempt: usize, answer: Answer) {
        self.entry_of(attempt).running -= 1;
        self.attempts[attempt].answer = Some(answer);
        self.attempts[attempt].ended_at = self.attempts.len();
    }

    pub(super) fn add_effect(&mut self, attempt: usize, name: &'static str) {
        let at = self.attempts.len();
        self.entry_of(attempt).effects.push(Effect { name, attempt, at });
    }

    pub(super) fn entry_of(&mut self, attempt: usize) -> &mut Entry {
        &mut self.entries[self.attempts[attempt].intent]
    }

    /// The intents whose entries meet a condition.
    pub(super) fn intents(&self, condition: impl Fn(&Entry) -> bool) -> Vec<Intent> {
        self.entries.iter().filter(|it| condition(it)).map(|it| it.intent.clone()).collect()
    }
}
