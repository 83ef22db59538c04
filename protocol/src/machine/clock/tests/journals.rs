//! Journals, stored requests and released keys, across outages and steps.

use super::*;
use crate::journal::{Access, Database, Journal, Marker, Miss, Sender};
use crate::steps::{Report, Steering, Step};
use crate::stored::{Obstacle, StoredRequest};

const WEEK: u64 = 7 * DAY as u64;
const HOUR: u64 = 3_600_000;
const OUTAGE: u64 = 8 * DAY as u64;

const PAYMENT: RecordPolicy =
    RecordPolicy { retention: Retention::For(Millis::new(WEEK)), ..TERMS };

/// The claim of a leader of release 0.9.0 if there is no `lag`.
fn journal_claim(is_required: bool, lag: Option<u64>) -> JournalClaim {
    let database = Database { id: "main".into(), spans_restore: true, ..Database::default() };
    JournalClaim {
        is_required,
        access: Access::Always,
        sender: Some(Sender::Gateway(database)),
        clock_lag: lag.map(Millis::new),
        ..JournalClaim::new(&name(0), Millis::new(WEEK))
    }
}

fn pruned() -> Report {
    Report { reason: Some("pruned".into()), ..Report::default() }
}

fn charged() -> Report {
    let step = Step { name: "charge".into(), state: "finished".into(), ..Step::default() };
    Report { steps: Some(vec![step]), finished: 1, ..Report::default() }
}

/// When a library prunes the journal, and from when it creates none.
fn expiry(journal: &Journal) -> Timestamp {
    let header = journal.to_string();
    let seconds = header.split("; ").find_map(|part| part.strip_prefix("retention=")).unwrap();
    journal.since.plus(Millis::from_secs(seconds.parse().unwrap()))
}

impl Shard {
    fn attempt(&mut self, journal: &JournalClaim) -> Option<(Grant, Journal)> {
        match self.claim_with(0, PAYMENT, Some(journal)) {
            Outcome::Granted { grant, journal, .. } => Some((grant, *journal?)),
            _ => None,
        }
    }

    fn report(&mut self, grant: Grant, marker: Marker, report: Report) {
        let keeps_journal = marker == Marker::Complete;
        let steps = Some(Box::new(report));
        let name = name(0);
        self.submit(Command::Report {
            name,
            grant,
            marker,
            keeps_journal,
            steps,
            starts_over: false,
        });
    }

    fn steer(&mut self, grant: Grant, action: Steering) {
        let outcome = self.submit(Command::Steer { name: name(0), fence: grant.fence, action });
        assert!(matches!(outcome, Outcome::Resolved { .. }), "{outcome:?}");
    }

    /// The record after `span`, and after the leader has expired whatever is due.
    fn record_after(&mut self, span: u64) -> Option<Record> {
        self.real += span;
        for _ in 0..3 {
            self.touch(0..1);
        }
        let Ok(record) = self.records.get(&name(0));
        record
    }

    fn obstacle_after(&mut self, span: u64) -> Option<Obstacle> {
        self.record_after(span).unwrap().generation().unwrap().stored.as_ref().unwrap().obstacle
    }

    fn store_request(&mut self) -> Grant {
        let request = StoredRequest { resume_for: Millis::new(HOUR), ..StoredRequest::default() };
        let claim = JournalClaim { request: Some(request), ..journal_claim(true, None) };
        self.attempt(&claim).unwrap().0
    }
}

#[test]
fn journal_expires_a_retention_after_its_first_attempt_by_the_wall_clock() {
    for is_required in [false, true] {
        let mut shard = Shard::new();
        let (_, first) = shard.attempt(&journal_claim(is_required, Some(OUTAGE))).unwrap();
        assert_eq!(expiry(&first), shard.clock().plus(Millis::new(OUTAGE + WEEK)));

        // That attempt may have finished its journal, which a second outage lets expire.
        shard.real += LEASE;
        let (_, second) = shard.attempt(&journal_claim(is_required, Some(2 * OUTAGE))).unwrap();
        assert_eq!(expiry(&second), expiry(&first));
    }
}

#[test]
fn retry_of_a_request_that_was_denied_before_an_outage_gets_a_whole_retention() {
    // Release 0.10.0 sends no lag with its entries, and must be followed when they are replayed.
    for (lag, added) in [(Some(Millis::ZERO), OUTAGE), (None, 0)] {
        let mut shard = Shard::new();
        let (grant, first) = shard.attempt(&journal_claim(true, Some(0))).unwrap();
        shard.submit(Command::Miss { name: name(0), grant, miss: Miss::Denied, steps: None });

        shard.real += HOUR;
        shard.lag = lag;
        let (_, second) = shard.attempt(&journal_claim(true, Some(OUTAGE))).unwrap();
        assert_eq!(second.since, first.since);
        assert_eq!(expiry(&second), shard.clock().plus(Millis::new(added + WEEK)));
    }
}

#[test]
fn request_that_was_blocked_before_it_began_runs_when_it_is_asked_for() {
    let retries: fn(&mut Shard, Grant) = |_, _| {};
    let resumes: fn(&mut Shard, Grant) = |shard, grant| shard.steer(grant, Steering::Resume);
    let releases: fn(&mut Shard, Grant) = |shard, grant| {
        shard.real += DRAIN;
        assert!(matches!(shard.release(0, grant.fence), Outcome::Resolved { .. }));
    };

    for remedy in [retries, resumes, releases] {
        for (is_required, lag) in [(false, OUTAGE), (true, OUTAGE), (true, 0)] {
            let mut shard = Shard::new();
            let (grant, first) = shard.attempt(&journal_claim(is_required, None)).unwrap();
            shard.report(grant, Marker::Blocked(None), pruned());
            assert_eq!(shard.attempt(&journal_claim(is_required, None)), None);

            shard.set_clock((OUTAGE - lag) as i64);
            remedy(&mut shard, grant);
            let (_, second) = shard.attempt(&journal_claim(is_required, Some(lag))).unwrap();
            assert_eq!((second.key, second.since), (first.key, first.since));
            assert_eq!(expiry(&second), shard.clock().plus(Millis::new(lag + WEEK)));
        }
    }
}

#[test]
fn blocked_request_is_started_by_no_resend_and_not_while_it_is_paused() {
    let mut shard = Shard::new();
    let (grant, _) = shard.attempt(&journal_claim(true, None)).unwrap();
    shard.report(grant, Marker::Blocked(None), pruned());

    let retry = journal_claim(true, Some(OUTAGE));
    assert_eq!(shard.attempt(&JournalClaim { resends: Some(grant.fence), ..retry.clone() }), None);
    shard.steer(grant, Steering::Pause("ops".into()));
    assert_eq!(shard.attempt(&retry), None);
}

#[test]
fn request_that_may_have_begun_stays_blocked_whatever_is_done() {
    let crashes: fn(&mut Shard, Grant) = |shard, _| shard.real += LEASE;
    let charges: fn(&mut Shard, Grant) =
        |shard, grant| shard.report(grant, Marker::Incomplete, charged());

    for end_attempt in [crashes, charges] {
        for is_required in [false, true] {
            let mut shard = Shard::new();
            let (grant, first) = shard.attempt(&journal_claim(is_required, Some(0))).unwrap();
            end_attempt(&mut shard, grant);

            let late = journal_claim(is_required, Some(OUTAGE));
            let (grant, second) = shard.attempt(&late).unwrap();
            shard.report(grant, Marker::Blocked(None), pruned());
            assert_eq!(shard.attempt(&late), None);

            shard.steer(grant, Steering::Resume);
            let (_, third) = shard.attempt(&late).unwrap();
            assert_eq!([expiry(&second), expiry(&third)], [expiry(&first); 2]);
        }
    }
}

#[test]
fn steps_neither_shorten_nor_restart_the_times_of_a_stored_request() {
    for errors in [&[5000][..], &[8 * DAY], &[DAY, 3 * DAY], &[3650 * DAY, 3650 * DAY + 5000]] {
        let mut shard = Shard::new();
        shard.store_request();
        assert_eq!(shard.obstacle_after(HOUR / 2), None);
        errors.iter().for_each(|error| shard.set_clock(*error));

        assert_eq!(shard.obstacle_after(HOUR / 2 - 1), None, "{errors:?}");
        assert_eq!(shard.obstacle_after(1), Some(Obstacle::TimePassed), "{errors:?}");
        assert_eq!(shard.obstacle_after(WEEK - HOUR - 1), Some(Obstacle::TimePassed));
        assert_eq!(shard.obstacle_after(1), Some(Obstacle::Deleted), "{errors:?}");
    }
}

#[test]
fn stored_request_outlasts_a_wrong_step_and_its_correction_and_then_ends() {
    for error in [3650 * DAY, -3650 * DAY] {
        let mut shard = Shard::new();
        shard.store_request();
        shard.set_clock(error);
        assert_eq!(shard.obstacle_after(HOUR / 2), None);
        shard.set_clock(0);

        assert_eq!(shard.obstacle_after(HOUR / 2 - 1), None, "{error}");
        assert_eq!(shard.obstacle_after(WEEK), Some(Obstacle::Deleted), "{error}");
    }
}

#[test]
fn entry_of_an_earlier_release_is_applied_as_that_release_does() {
    let mut shard = Shard { corrects_all: false, ..Shard::new() };
    shard.store_request();
    shard.set_clock(8 * DAY);

    let record = shard.record_after(LEASE).unwrap();
    let stored = record.generation().unwrap().stored.as_ref().unwrap();
    assert_eq!(stored.obstacle, Some(Obstacle::Deleted));
    assert_eq!((stored.retained_from, stored.resumed_from), (None, None));
}

#[test]
fn free_key_remembers_its_request_for_a_whole_retention() {
    let is_rejected: fn(&mut Shard) = |shard| {
        let (grant, _) = shard.attempt(&journal_claim(true, Some(0))).unwrap();
        shard.report(grant, Marker::Complete, charged());
    };
    let is_released: fn(&mut Shard) = |shard| {
        let (grant, _) = shard.attempt(&journal_claim(true, Some(0))).unwrap();
        shard.real += DRAIN;
        shard.release(0, grant.fence);
    };
    let leaves_tombstone: fn(&mut Shard) = |shard| {
        let grant = shard.grant(0, PAYMENT);
        shard.real += DRAIN;
        shard.release(0, grant.fence);
    };
    let follows_restore: fn(&mut Shard) = |shard| {
        let restored_until = shard.clock().plus(Millis::new(WEEK));
        let claim = JournalClaim { restored_until, ..journal_claim(false, Some(0)) };
        let (grant, _) = shard.attempt(&claim).unwrap();
        shard.submit(Command::Release { name: name(0), grant, evidence: ReleaseEvidence::NotSent });
    };

    for free_key in [is_rejected, is_released, leaves_tombstone, follows_restore] {
        for error in [DAY, 8 * DAY] {
            let mut shard = Shard::new();
            free_key(&mut shard);
            shard.real += HOUR;
            shard.set_clock(error);

            assert!(shard.record_after(0).is_some_and(|free| free.generation().is_none()));
            assert!(shard.record_after(WEEK - HOUR).is_some(), "{error}");
            assert_eq!(shard.record_after(1), None, "{error}");
        }
    }
}

#[test]
fn released_request_keeps_its_journal_through_a_step_and_an_unsent_retry() {
    let mut shard = Shard::new();
    let claim = journal_claim(true, Some(0));
    let (grant, _) = shard.attempt(&claim).unwrap();
    shard.report(grant, Marker::Complete, charged());
    shard.set_clock(8 * DAY);

    let (grant, _) = shard.attempt(&claim).unwrap();
    shard.submit(Command::Release { name: name(0), grant, evidence: ReleaseEvidence::NotSent });
    shard.record_after(HOUR);
    assert!(shard.attempt(&claim).unwrap().1.is_revived);
}

#[test]
fn step_does_not_end_the_time_in_which_a_lost_clusters_journals_are_continued() {
    for (age, is_restored) in [(WEEK - 1, true), (WEEK, false)] {
        let mut shard = Shard::new();
        shard.touch(0..1);
        let restored_until = shard.clock().plus(Millis::new(WEEK));
        shard.set_clock(8 * DAY);
        shard.real += age;

        let claim = JournalClaim { restored_until, ..journal_claim(false, Some(0)) };
        assert_eq!(shard.attempt(&claim).unwrap().1.is_restored, is_restored);
    }
}

#[test]
fn outcome_that_is_replaced_after_a_step_keeps_its_retention() {
    let mut shard = Shard::new();
    let grant = shard.grant(0, PAYMENT);
    shard.complete(0, grant);
    shard.set_clock(6 * DAY);

    let outcome = shard.submit(Command::Correct {
        name: name(0),
        fence: grant.fence,
        response: response(),
        by: String::new(),
        reason: String::new(),
    });
    assert!(matches!(outcome, Outcome::Resolved { .. }));
    shard.real = WEEK - 1;
    assert!(matches!(shard.claim(0, PAYMENT), Outcome::Replay(_)));
}
