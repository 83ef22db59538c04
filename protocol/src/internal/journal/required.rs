//! A required journal: every attempt of a request goes through one journal, in one database.
//!
//! # Rules
//!
//! - A gateway sends every attempt under [`PREFIX`], and any other holder declares its journal.
//!   *Prevents:* code without a journal runs the request.
//! - No unmarked response is an outcome, or shows that nothing ran. *Prevents:* the 404 of old code
//!   is stored, or a proxy that drops markers lets the pin move.
//! - `not-begun` is an outcome only if no attempt can have run. *Prevents:* an early return hides
//!   an open journal.
//! - The pin moves only while no attempt can have run, or to a database that an operator has
//!   accepted. *Prevents:* a second database repeats the steps.
//! - Such a move marks the journal as lost. *Prevents:* a call without a key is made again.
//! - A lost journal's rejection waits for an operator. So does a success that lacks a reported
//!   call, and a 200 or 303 without any call. *Prevents:* "sold out" hides a charge.
//! - A key that a backup lacks runs only in a database that the backup knows, or in an accepted
//!   one. *Prevents:* a restore and a failover together repeat a request.
//! - The first claim fixes the mode. *Prevents:* after a policy change, old code runs a request
//!   that has steps.

use serde::{Deserialize, Serialize};

use super::progress::{is_success, is_temporary};
use super::{
    Expectation, Journal, JournalClaim, Marker, Miss, Progress, has_flag, parameter, word,
};
use crate::envelope;
use crate::internal::steps::StepVerdict;
use crate::time::Timestamp;

/// Precedes the path of every attempt. One segment would match a route such as `/{tenant}/pay`.
pub const PREFIX: &str = "/.oncegate/journal/v1/required/attempt/of";

const DATABASE_BYTES_MAX: usize = 128;

/// Who would make an attempt. The variant order is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Sender {
    /// A holder that may run the request without a journal.
    Undeclared,
    /// A gateway that adds the prefix, and guesses that the handler has this database.
    Gateway(Database),
    /// A worker or middleware whose journal is in this database.
    Declared(Database),
}

/// A database of journals, with what the cluster's metadata says about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Database {
    /// Its identity. An empty one matches no database.
    pub id: String,
    /// Whether it may run a request that a restored backup lacks.
    pub spans_restore: bool,
    /// The databases in whose place operators have accepted it.
    pub replaces: Vec<Replacement>,
}

/// The requests that an operator has allowed to leave their database.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replacement {
    /// Their pin; `None` stands for any.
    pub former: Option<String>,
    /// They began before this time. A later request shows that its database is in use again.
    pub at: Timestamp,
}

/// The only database in which a request can run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Pin {
    /// See [`Database::id`].
    pub database: String,
    /// The database that the latest `wrong-database` named, until the journal begins.
    met: Option<String>,
    usage: Usage,
}

/// The earliest attempt that may have run a step. The order is part of the record format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Usage {
    #[default]
    Current,
    Earlier,
    None,
}

envelope! { struct Database { id; 1 @ 10 => spans_restore, 2 @ 10 => replaces } }
envelope! { struct Replacement { former, at } }
envelope! { struct Pin { database; 1 @ 10 => met, 2 @ 10 => usage } }

/// Whether `id` can identify a database, and stand in a header's string as it is.
pub fn is_database_id(id: &str) -> bool {
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_plain && (1..=DATABASE_BYTES_MAX).contains(&id.len())
}

/// The random token with which an identity begins. Every copy of its database shares it.
pub fn origin_of(id: &str) -> &str {
    id.split('-').next().unwrap_or(id)
}

/// Classifies the response to an attempt that carried `pin`. `value` is its marker, or empty.
pub(super) fn read(expected: &Expectation, pin: &str, status: u16, value: &str) -> Progress {
    let named = parameter(value, "database");
    // A library that does not repeat the pin has not checked it.
    if let Some(marker) = Marker::parse(value).filter(|_| named == Some(pin)) {
        return Progress::of(status, Some(marker), expected.is_continued);
    }

    let is_final = match status {
        408 | 500.. => false,
        _ if is_success(status) => !expected.needs_complete,
        _ => !expected.is_continued,
    };
    Progress::Missed(match word(value) {
        "not-begun" if is_final => Miss::Answered,
        "not-begun" => Miss::NotBegun(status),
        "incomplete" if has_flag(value, "unstarted") => Miss::Unstarted,
        "refused" => Miss::Refused,
        "wrong-database" if let Some(id) = named.filter(|id| is_database_id(id)) => {
            let database = Database { id: id.to_owned(), ..Database::default() };
            Miss::WrongDatabase { database, is_conclusive: true }
        }
        _ if is_success(status) => Miss::UnmarkedSuccess(status),
        _ if status == 500 => Miss::UnmarkedError(status),
        _ if is_temporary(status) => return Progress::Failed,
        _ => Miss::UnmarkedRejection(status),
    })
}

impl JournalClaim {
    /// The sender's database; `None` if it cannot make an attempt that requires a journal.
    pub(crate) fn database(&self) -> Option<&Database> {
        match self.sender.as_ref()? {
            Sender::Gateway(database) | Sender::Declared(database) => Some(database),
            Sender::Undeclared => None,
        }
    }
}

impl Pin {
    /// The database that an attempt last met in place of this one.
    pub fn other(&self) -> Option<&str> {
        self.met.as_deref().filter(|met| *met != self.database)
    }

    pub(super) const fn was_used_earlier(&self) -> bool {
        matches!(self.usage, Usage::Earlier)
    }

    /// The pin of the next attempt.
    pub(crate) fn continued(&self) -> Self {
        let usage = match self.usage {
            Usage::None => Usage::Current,
            Usage::Current if self.database.is_empty() => Usage::Current,
            Usage::Current | Usage::Earlier => Usage::Earlier,
        };
        Self { usage, ..self.clone() }
    }

    /// The pin of a request that revives this one's journal.
    pub(crate) fn revived(&self) -> Self {
        Self { database: self.database.clone(), ..Self::default() }
    }
}

impl Journal {
    /// Whether the request's first claim had `journal = "required"`.
    pub const fn is_required(&self) -> bool {
        self.pin.is_some()
    }

    /// Whether the request may run in `database`, provided that the current attempt ran nothing.
    pub fn may_move_to(&self, database: &Database) -> bool {
        let Some(pin) = &self.pin else { return false };
        if pin.database == database.id {
            return true;
        }
        if !self.is_bound() {
            return !self.is_restored || database.spans_restore;
        }
        database.replaces.iter().any(|replacement| {
            replacement.former.as_ref().is_none_or(|former| *former == pin.database)
                && self.began.unwrap_or(self.since) <= replacement.at
        })
    }

    /// Whether no attempt, including the latest one, can have run a step.
    pub fn has_run_nothing(&self) -> bool {
        let is_unused = self.pin.as_ref().is_some_and(|pin| pin.usage == Usage::None);
        is_unused && !self.is_restored && !self.is_revived
    }

    /// Whether `claim` proves that its holder has a database in which the request may run.
    pub(crate) fn is_reached_by(&self, claim: &JournalClaim) -> bool {
        let Some(Sender::Declared(database)) = &claim.sender else { return false };
        !database.id.is_empty() && self.may_move_to(database)
    }

    /// Pins the database of a claim that is being granted, if that is safe and better informed.
    pub(crate) fn pin_for(&mut self, claim: &JournalClaim) {
        let (Some(pin), Some(database)) = (&self.pin, claim.database()) else { return };
        let fills_gap = pin.database.is_empty() && !self.is_bound() && self.may_move_to(database);
        if fills_gap || self.is_reached_by(claim) {
            self.move_to(&database.id);
        }
    }

    /// Takes in a `wrong-database`, and returns whether the request may run in that database.
    pub(crate) fn meet(&mut self, database: &Database) -> bool {
        let may_move = self.may_move_to(database);
        let Some(pin) = &mut self.pin else { return false };
        // Behind a proxy that alternates between two databases, a pin that followed every response
        // would always be wrong.
        let before = pin.met.replace(database.id.clone());
        if may_move && before.is_none_or(|before| before == database.id) {
            self.move_to(&database.id);
        }
        may_move
    }

    /// Pins another database, which may lack whatever has run so far.
    pub(crate) fn move_to(&mut self, id: &str) {
        let Some(pin) = self.pin.as_mut().filter(|pin| pin.database != id) else { return };
        pin.database = id.to_owned();
        if self.is_bound() {
            self.lose_steps();
        }
    }

    /// Makes the handler treat every call that its database lacks as open.
    pub(crate) fn lose_steps(&mut self) {
        self.is_lost = true;
        self.allows_rejection = false;
        self.steps.lost = self.steps.report.take().or(self.steps.lost.take());
        self.steps.listed_by = None;
        // An attempt may have used the permission to call again, in commits that are lost.
        self.steps.decision.take_if(|decision| decision.verdict != StepVerdict::Happened);
    }

    /// Notes that the current attempt ran no step.
    pub(crate) fn note_unused(&mut self) {
        if let Some(pin) = self.pin.as_mut().filter(|pin| pin.usage == Usage::Current) {
            pin.usage = Usage::None;
        }
    }

    /// Notes that steps may have run in the pinned database, whatever is reported later.
    pub(crate) fn note_used(&mut self) {
        if let Some(pin) = self.pin.as_mut().filter(|pin| !pin.database.is_empty()) {
            pin.usage = Usage::Earlier;
            pin.met = None;
        }
    }

    /// Whether the pinned database may have steps from before the current attempt.
    fn is_bound(&self) -> bool {
        self.is_revived || self.pin.as_ref().is_some_and(Pin::was_used_earlier)
    }
}
