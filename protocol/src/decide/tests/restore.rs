//! Tests what a backup or an import puts in a shard, and what stays when it expires.

use super::fixtures::*;
use super::*;
use crate::cause::Cause;
use crate::command::Import;
use crate::journal::Access;
use crate::journal::fixtures::*;
use crate::stored::Obstacle;

const FORGOTTEN: State = State::Forgotten { until: Timestamp::ZERO };

fn loaded(record: impl Into<Record>) -> Decision {
    let command = Command::Restore { name: name(), record: Box::new(record.into()) };
    decide(&QUARANTINED, None, &command)
}

/// The import of the outcome that `completed(201)` has.
fn import(change: impl FnOnce(&mut Import)) -> Command {
    let like = plain(LEASED);
    let import = Import {
        name: name(),
        operation: None,
        print: like.print,
        search_terms: Vec::new(),
        terms: like.terms,
        response: stored_response(201, whole("body")),
        retain_until: None,
        token: like.token,
    };
    Command::Import(Box::new(changed(import, change)))
}

fn after_ended_journal(state: State) -> Generation {
    resuming(state, unpinned()).with_ended_journal()
}

#[test]
fn backup_overwrites_no_record_and_brings_no_shadow_record() {
    let backed_up = plain(completed(201));
    assert_eq!(written(loaded(backed_up.clone())), backed_up);
    let command = Command::Restore { name: name(), record: Box::new(backed_up.clone().into()) };
    assert_eq!(decided(&plain(QUEUED), &command), Decision::keep(Outcome::Kept));
    let shadow = changed(backed_up, |it| it.terms.on_unknown = OnUnknown::Forget);
    assert_eq!(loaded(shadow), Decision::keep(Outcome::Kept));
}

#[test]
fn restore_keeps_the_deadline_of_a_late_response() {
    let waiting = plain(QUEUED).with_trail(|trail| trail.listens_for = DAY);
    let restored = written(loaded(waiting.clone()));
    assert_ne!(restored.granted_at, waiting.granted_at);
    assert_eq!(restored.drained_at(), waiting.drained_at());

    assert_eq!(written(loaded(plain(QUEUED))).listens_until(), None);
}

#[test]
fn backups_tombstone_is_kept_only_for_its_history() {
    let bare = plain(QUEUED).to_tombstone(&CONTEXT);
    let audited = Tombstone { history: vec![decision(1)], ..bare.clone() };
    assert_eq!(loaded(bare), Decision::keep(Outcome::Kept));
    let next = loaded(audited).next;
    assert!(matches!(next, RecordChange::Put(Record::Tombstone(it)) if it.is_of_backup()));
}

#[test]
fn running_request_of_a_backup_is_taken_over_only_under_its_clients_key() {
    assert!(matches!(written(loaded(deduplicated(LEASED, true))).state, State::Over { .. }));
    let queued = written(loaded(deduplicated(LEASED, false)));
    assert_eq!((queued.cause(), queued.tainted, queued.granted_at), (Cause::Restored, true, NOW));
    assert_eq!(queued.state, State::Indeterminate { since: NOW });
}

#[test]
fn restored_request_with_a_journal_loses_its_holder_and_is_not_resent() {
    assert!(written(loaded(plain(LEASED))).holder.is_some());
    let after = written(loaded(scheduled(resuming(LEASED, unused(Access::Ordinary)))));
    assert_eq!((after.holder, after.stored.unwrap().obstacle), (None, Some(Obstacle::Restored)));
    let journal = after.journal.unwrap();
    assert!(journal.is_restored && journal.is_continued && journal.is_bound());
}

#[test]
fn import_is_repeated_only_with_the_same_request_operation_and_response() {
    let onto_done = |command: Command| decided(&plain(completed(201)), &command);
    assert_eq!(onto_done(import(|_| {})), Decision::keep(Outcome::Kept));
    for other in [
        import(|it| it.print.fingerprint.digest = [1; 32]),
        import(|it| it.operation = Some("other".to_owned())),
        import(|it| it.response.status = 200),
    ] {
        assert_eq!(onto_done(other), Decision::keep(Outcome::Conflict));
    }
}

#[test]
fn import_decides_a_held_key_under_its_id_and_no_other_indeterminate_one() {
    let imported = stored(&held(), &import(|_| {}));
    assert_eq!((imported.id, imported.fence), (FENCE, NEXT));
    assert_eq!(decided(&plain(QUEUED), &import(|_| {})), Decision::keep(Outcome::Conflict));
}

#[test]
fn import_over_a_lapsed_record_inherits_only_if_a_journal_was_ended() {
    assert_eq!(stored(&after_ended_journal(FORGOTTEN), &import(|_| {})).ended_journals(), 1);
    let once_released = plain(FORGOTTEN).handed_over(Handover::SameKey);
    assert_eq!(stored(&once_released, &import(|_| {})).lineage, None);
}

#[test]
fn only_a_backups_record_that_lapses_in_quarantine_may_have_run_again() {
    let is_of_backup = |context: Context, fence| {
        let lapsed = Generation { fence, ..plain(FORGOTTEN) }.lapsed(&context);
        matches!(lapsed, Record::Tombstone(tombstone) if tombstone.is_of_backup())
    };
    assert!(is_of_backup(QUARANTINED, FENCE));
    assert!(!is_of_backup(QUARANTINED, Fence::new(1, 50)));
    assert!(!is_of_backup(Context { quarantine: None, ..QUARANTINED }, FENCE));
}

#[test]
fn restored_journal_outlasts_a_forgotten_outcome_but_not_an_expired_one() {
    let is_kept =
        |state, journal| matches!(resuming(state, journal).lapsed(&CONTEXT), Record::Live(_));
    assert!(is_kept(FORGOTTEN, restored(unpinned())));
    assert!(!is_kept(FORGOTTEN, unpinned()));
    assert!(!is_kept(completed(201), restored(unpinned())));
}

#[test]
fn count_of_ended_journals_stays_for_ever_and_first_holds_a_forgotten_name() {
    let lapsed = |generation: &Generation| match generation.lapsed(&CONTEXT) {
        Record::Live(rest) => *rest,
        Record::Tombstone(_) => panic!("the count is lost"),
    };
    let is_permanent = |rest: &Generation| rest.release.unwrap().keep_until == Timestamp::MAX;
    let forgotten = lapsed(&after_ended_journal(FORGOTTEN));
    assert!(forgotten.has_released_request() && !is_permanent(&forgotten));
    for rest in [lapsed(&forgotten), lapsed(&after_ended_journal(completed(201)))] {
        assert!(!rest.has_released_request() && is_permanent(&rest));
        assert_eq!(rest.ended_journals(), 1);
    }
}
