//! Tests the failure of a backup replica after a copy of the database has declined the request.

use super::script::Script;
use super::*;
use crate::journal::fixtures::{bound, database, declined_by_copy};

fn at_backup(journal: Journal) -> Script {
    let mut script = Script::sent(journal);
    script.resender.send_to_backup();
    script
}

/// What the attempt reports after the backup's response, and whether it keeps the cause.
fn after(progress: Progress) -> (Progress, bool) {
    let mut script = at_backup(declined_by_copy());
    script.respond(progress);
    let resender = &script.resender;
    assert_eq!(resender.has_backup_failed(), resender.cause() == Cause::WrongDatabase);
    (resender.progress().unwrap().clone(), resender.has_backup_failed())
}

fn rejection(status: u16) -> Progress {
    Progress::Missed(Miss::Rejection { status, is_retryable: false })
}

#[test]
fn backup_that_ran_nothing_counts_as_the_copy_but_stops_nothing() {
    let copy = Miss::WrongDatabase { database: database("a-2"), is_conclusive: false };
    for miss in [Miss::NotBegun(503), Miss::Unstarted, Miss::Unforwarded(502)] {
        assert_eq!(after(Progress::Missed(miss)), (Progress::Missed(copy.clone()), true));
    }
}

#[test]
fn backup_that_may_have_run_steps_keeps_only_the_cause() {
    for progress in [Progress::Failed, rejection(429)] {
        assert_eq!(after(progress), (Progress::Failed, true));
    }
}

#[test]
fn backups_lasting_answer_stands() {
    let not_found = Progress::Missed(Miss::NotBegun(404));
    for progress in [not_found, rejection(403), Progress::Marked(Marker::Incomplete)] {
        assert_eq!(after(progress.clone()), (progress, false));
    }
}

#[test]
fn backups_closed_connection_is_a_crash_only_if_no_copy_has_declined() {
    let after_reset = |journal| {
        let mut script = at_backup(journal);
        script.crash();
        (script.resender.cause(), script.resender.crashes, script.resender.attempt.detour)
    };
    let goes_on = Some(Detour::Immediate);
    assert_eq!(after_reset(declined_by_copy()), (Cause::WrongDatabase, 0, goes_on));
    assert_eq!(after_reset(bound(Access::Known)), (Cause::Reset, 1, None));
}
