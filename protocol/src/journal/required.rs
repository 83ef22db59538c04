//! Makes every attempt of a request go through one journal, in one database.
//!
//! Suppose that a payment records its charge in the database A, and crashes before it responds. The
//! obvious answer is to send it to any replica of the API, and believe the response. But that
//! replica may use the database B, which lacks the charge, and would charge again. Or it may run
//! *old code*, which keeps no journal, and whose 404 would be stored although the card was charged.
//!
//! So a request has a [`Pin`], which names the only database that may run it. A library in any
//! other database runs nothing. A response shows the state of the journal only if its *marker*, the
//! header that the library adds, repeats the pin. This module reads those markers, and moves the
//! pin.
//!
//! # What a response proves
//!
//! - A gateway [chooses the path](Access) of each attempt, and any other holder declares its
//!   journal. *Prevents:* old code repeats the request.
//! - A response without a marker is an outcome only on the ordinary path, and only if no earlier
//!   attempt can have run. It never shows that no step ran. *Prevents:* the 404 of old code hides a
//!   journal, or a proxy that drops markers lets the pin move.
//! - `not-begun` says that this attempt returned before it opened the journal. That is an outcome
//!   only if no attempt can have run. *Prevents:* an early return hides an earlier attempt's open
//!   journal.
//!
//! # When the database changes
//!
//! - The pin moves in three cases: while no attempt can have run, to a database that an operator
//!   has accepted, or to a promoted copy (a later *timeline*) that holds the journal. *Prevents:* a
//!   second database repeats the steps.
//! - A copy may lack the last commits, so a move after an attempt marks the journal as *lost*.
//!   *Prevents:* a call without a key is made again, because its record is missing.
//! - In a lost journal, a call counts as new only if the handler's reports cover every attempt (see
//!   `steps::Coverage`), and none lists the call. *Prevents:* the same, for an attempt that crashed
//!   before it could report.
//! - A lost journal's rejection waits for an operator. So does a success that lacks a reported
//!   call, and a 200 or 303 without any call. *Prevents:* "sold out" hides a charge.
//! - After a restore, a key that the backup lacks has no pin. It runs only in a database that the
//!   backup knows, or in an accepted one. *Prevents:* a restore and a failover together repeat a
//!   request.
//!
//! # When the policy changes
//!
//! - The first claim fixes whether resends have the prefix. *Prevents:* after a policy change, old
//!   code runs a request that has steps.
//! - A request that was stored with a journal but no pin is not resumed. *Prevents:* a second
//!   database repeats its steps.

use serde::{Deserialize, Serialize};

use super::progress::{is_success, is_temporary};
use super::{
    Access, Expectation, Journal, JournalClaim, Marker, Miss, Progress, Stop, has_flag, parameter,
    word,
};
use crate::envelope;
use crate::steps::StepVerdict;
use crate::time::Timestamp;

/// Precedes the path of an attempt that only a journal may serve. One segment would match a route
/// such as `/{tenant}/pay`.
pub const PREFIX: &str = "/.oncegate/journal/v1/required/attempt/of";

const DATABASE_BYTES_MAX: usize = 128;

/// Who would make an attempt. The variant order is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Sender {
    /// A holder that may run the request without a journal.
    Undeclared,
    /// A gateway, which guesses that the handler has this database.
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
    /// Whether the library has found the request's journal in it.
    pub has_journal: bool,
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
    pub(super) access: Access,
    /// Whether an attempt that was rejected without a marker may have used the database.
    pub(super) is_kept: bool,
    /// Whether the database has been found to lack a journal of the lost cluster.
    pub(super) is_searched: bool,
}

/// The earliest attempt that may have run a step. The order is part of the record format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Usage {
    #[default]
    Current,
    Earlier,
    None,
}

envelope! { struct Database {
    id;
    1 @ 10 => spans_restore,
    2 @ 10 => replaces,
    3 @ 11 => has_journal,
}}
envelope! { struct Replacement { former, at } }
envelope! { struct Pin {
    database;
    1 @ 10 => met,
    2 @ 10 => usage,
    3 @ 11 => access,
    4 @ 11 => is_kept,
    5 @ 11 => is_searched,
}}

/// Whether `id` can identify a database, and stand in a header's string as it is.
pub fn is_database_id(id: &str) -> bool {
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_plain && (1..=DATABASE_BYTES_MAX).contains(&id.len())
}

/// The random token with which an identity begins. Every copy of its database shares it.
pub fn origin_of(id: &str) -> &str {
    id.split('-').next().unwrap_or(id)
}

/// Whether `later` is the PostgreSQL database `former` after a promotion. Such an identity has a
/// token, the numbers of the system, the database and the table, and a hexadecimal timeline.
fn is_later_timeline(later: &str, former: &str) -> bool {
    fn split(id: &str) -> Option<(&str, u32)> {
        let (history, timeline) = id.rsplit_once('-')?;
        // The number of a system can be negative.
        let numbers = Vec::from_iter(history.split('-').skip(1).filter(|part| !part.is_empty()));
        let is_postgresql =
            numbers.len() == 3 && numbers.iter().all(|number| number.parse::<u64>().is_ok());
        is_postgresql.then_some((history, u32::from_str_radix(timeline, 16).ok()?))
    }
    split(later).zip(split(former)).is_some_and(|(new, old)| new.0 == old.0 && new.1 > old.1)
}

/// Whether `pin` is the MariaDB identity `id` in its short form, which stored pins can have.
fn is_short_form(pin: &str, id: &str) -> bool {
    pin.split('-').count() == 3 && id.rsplit_once('-').is_some_and(|(short, _)| short == pin)
}

/// Classifies the response to an attempt that carried `pin`. `value` is its marker, or empty.
pub(super) fn read(expected: &Expectation, pin: &str, status: u16, value: &str) -> Progress {
    let named = parameter(value, "database");
    // A library that does not repeat the pin has not checked it.
    if let Some(marker) = Marker::parse(value).filter(|_| named == Some(pin)) {
        return Progress::marked(status, marker);
    }

    let is_final = match status {
        408 | 500.. => false,
        _ if is_success(status) => !expected.needs_complete,
        _ => !expected.is_continued,
    };
    let is_ordinary = expected.access.is_ordinary();
    Progress::Missed(match word(value) {
        "not-begun" if is_final => Miss::Answered,
        // A wrapper that marks every route may be around a proxy, whose upstream has begun.
        "not-begun" if expected.access == Access::Always && matches!(status, 502 | 504) => {
            return Progress::Failed;
        }
        "not-begun" => Miss::NotBegun(status),
        "incomplete" if has_flag(value, "unstarted") => Miss::Unstarted,
        "missing" if named == Some(pin) => Miss::Absent,
        "refused" => Miss::Refused,
        "wrong-database" if let Some(id) = named.filter(|id| is_database_id(id)) => {
            let has_journal = has_flag(value, "has-journal");
            let database = Database { id: id.to_owned(), has_journal, ..Database::default() };
            Miss::WrongDatabase { database, is_conclusive: true }
        }
        // A library that is too old for the pin can still say that its journal is open.
        other if is_ordinary && is_final && !matches!(other, "incomplete" | "blocked") => {
            return if is_success(status) {
                Progress::Unjournaled
            } else {
                Progress::Missed(Miss::Denied)
            };
        }
        _ if is_success(status) => Miss::UnmarkedSuccess(status),
        _ if status == 500 => Miss::UnmarkedError(status),
        // Old code may redirect after its effects.
        _ if is_ordinary && status < 400 => Miss::UnmarkedError(status),
        _ if is_ordinary && status < 500 && status != 408 => {
            Miss::Rejection { status, is_retryable: false }
        }
        _ if is_temporary(status) => return Progress::Failed,
        _ => Miss::UnmarkedRejection(status),
    })
}

impl JournalClaim {
    /// Keeps the claim from a request whose attempts may need the prefix.
    pub fn forbid_prefix(&mut self) {
        match (self.access, &mut self.sender) {
            (Access::Unchosen, Some(sender)) => *sender = Sender::Undeclared,
            (Access::Unchosen, None) => {}
            _ => self.is_unprefixable = true,
        }
    }

    /// The sender's database; `None` if it cannot make an attempt that requires a journal.
    pub(crate) fn database(&self) -> Option<&Database> {
        match self.sender.as_ref()? {
            Sender::Gateway(database) | Sender::Declared(database) => Some(database),
            Sender::Undeclared => None,
        }
    }
}

impl Pin {
    /// The pin of a new request, which names no database yet.
    pub(crate) fn new(access: Access) -> Self {
        Self { access, ..Self::default() }
    }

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
            // No step runs under an empty pin, but code without the journal ignores the pin.
            Usage::Current if self.database.is_empty() && !self.access.is_ordinary() => {
                Usage::Current
            }
            Usage::Current | Usage::Earlier => Usage::Earlier,
        };
        Self { usage, access: self.access.continued(), ..self.clone() }
    }

    /// The pin of a request that revives this one's journal.
    pub(crate) fn revived(&self) -> Self {
        Self { database: self.database.clone(), ..Self::new(self.access.with_journal()) }
    }

    /// Whether the request's next journal is this one, if its key is freed unused.
    pub(crate) const fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Forgets the result of a lookup, because another cluster may have made attempts since.
    pub(crate) const fn restore(&mut self) {
        self.is_searched = false;
    }
}

impl Journal {
    /// Whether the request's first claim had the setting `journal`.
    pub const fn is_required(&self) -> bool {
        self.pin.is_some()
    }

    /// Whether the request may run in `database`, provided that the current attempt ran nothing.
    pub fn may_move_to(&self, database: &Database) -> bool {
        let Some(pin) = &self.pin else { return false };
        if pin.database == database.id || self.has_moved_with(database) {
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

    /// Whether the pinned database has become `database`, and has taken the journal along. A clone
    /// has a later timeline too, but lacks the journal.
    fn has_moved_with(&self, database: &Database) -> bool {
        let Some(pin) = &self.pin else { return false };
        database.has_journal && is_later_timeline(&database.id, &pin.database)
    }

    /// The copy of the pinned database that has declined the request, as after a failover.
    pub(crate) fn declining_copy(&self) -> Option<&str> {
        let pin = self.pin.as_ref().filter(|_| self.is_bound())?;
        pin.other().filter(|other| origin_of(other) == origin_of(&pin.database))
    }

    /// Whether the request may still be pinned to any database.
    pub fn is_movable(&self) -> bool {
        self.is_required() && !self.is_bound() && !self.is_restored
    }

    /// Whether no attempt, including the latest one, can have run a step.
    pub fn has_run_nothing(&self) -> bool {
        self.pin.as_ref().is_some_and(|pin| pin.usage == Usage::None) && self.is_movable()
    }

    /// Whether `claim` proves that its holder has a database in which the request may run.
    pub(crate) fn is_reached_by(&self, claim: &JournalClaim) -> bool {
        let Some(Sender::Declared(database)) = &claim.sender else { return false };
        !database.id.is_empty() && (self.may_move_to(database) || self.has_short_pin_of(database))
    }

    /// Whether a library of 0.6.0 has bound the request to `database`, by a shorter identity.
    fn has_short_pin_of(&self, database: &Database) -> bool {
        let is_short = |pin: &Pin| is_short_form(&pin.database, &database.id);
        !self.is_movable() && self.pin.as_ref().is_some_and(is_short)
    }

    /// Pins the database of a claim that is being granted, if that is safe and better informed.
    pub(crate) fn pin_for(&mut self, claim: &JournalClaim) {
        let (Some(pin), Some(database)) = (&self.pin, claim.database()) else { return };
        let fills_gap = pin.database.is_empty() && !self.is_bound() && self.may_move_to(database);
        if fills_gap || (self.is_reached_by(claim) && !self.has_short_pin_of(database)) {
            self.move_to(&database.id);
        }
    }

    /// Takes in a `wrong-database`, and returns whether the request may run in that database.
    pub(crate) fn meet(&mut self, database: &Database) -> bool {
        let may_move = self.may_move_to(database);
        if may_move && database.has_journal {
            self.set_access(self.access().with_journal());
        }
        if self.has_moved_with(database) {
            self.note_used();
            self.move_to(&database.id);
            return true;
        }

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
        let was_bound = self.is_bound();
        let Some(pin) = self.pin.as_mut().filter(|pin| pin.database != id) else { return };
        pin.database = id.to_owned();
        if was_bound {
            self.lose_steps();
        }
    }

    /// Makes the handler treat each call that may have started, and that its database lacks, as
    /// open.
    pub(crate) fn lose_steps(&mut self) {
        self.steps.lists_all_lost = self.steps.coverage.has_earlier_attempts() && !self.is_lost;
        self.is_lost = true;
        self.allows_rejection = false;
        self.steps.lost = self.steps.report.take().or(self.steps.lost.take());
        self.steps.listed_by = None;
        // An attempt may have used the permission to call again, in commits that are lost.
        self.steps.decision.take_if(|decision| decision.verdict != StepVerdict::Happened);
    }

    /// Notes that the current attempt ran nothing.
    pub(crate) fn note_unused(&mut self) {
        self.note_no_plain_effect();
        self.steps.coverage.add_current();
        // The stop was for this attempt, which might have met code without the journal.
        if self.access() == Access::Always {
            self.stop.take_if(|stop| *stop == Stop::Unmarked);
        }
        if let Some(pin) = self.pin.as_mut().filter(|pin| pin.usage == Usage::Current) {
            pin.usage = Usage::None;
        }
    }

    /// Notes that an attempt has held the request's journal.
    pub(crate) fn note_begun(&mut self) {
        self.set_access(self.access().with_journal());
    }

    /// Notes that steps may have run in the pinned database, whatever is reported later.
    pub(crate) fn note_used(&mut self) {
        if let Some(pin) = self.pin.as_mut().filter(|pin| !pin.database.is_empty()) {
            pin.usage = Usage::Earlier;
            pin.met = None;
        }
    }

    /// Whether the pinned database may have steps from before the current attempt.
    pub fn is_bound(&self) -> bool {
        let was_used = |pin: &Pin| pin.is_kept || pin.was_used_earlier();
        self.is_revived || self.pin.iter().any(|pin| was_used(pin) && !pin.database.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pin_of_three_parts_is_short_for_an_identity() {
        assert!(is_short_form("t-1-ff", "t-1-ff-9c"));
        assert!(!is_short_form("t-2-ff", "t-1-ff-9c") && !is_short_form("t-1-ff", "t-1-ff"));
        assert!(!is_short_form("t-7-5-9", "t-7-5-9-00000002"), "a timeline is no mere detail");
    }

    #[test]
    fn only_postgresql_has_later_timelines() {
        for (later, former, expected) in [
            ("t-7-5-9-0000000A", "t-7-5-9-00000009", true),
            ("t--7-5-9-00000002", "t--7-5-9-00000001", true),
            ("t-7-5-9-00000001", "t-7-5-9-00000002", false),
            ("t-7-6-9-00000002", "t-7-5-9-00000001", false),
            ("u-7-5-9-00000002", "t-7-5-9-00000001", false),
            // Aurora ends with its table's number, and MariaDB with a digest of its name.
            ("t-7-5-10", "t-7-5-9", false),
            ("t-1-ffffffff", "t-1-00000000", false),
        ] {
            assert_eq!(is_later_timeline(later, former), expected, "{later} after {former}");
        }
    }
}
