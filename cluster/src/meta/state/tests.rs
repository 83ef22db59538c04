//! Feature versions and chunked policies in the meta group's state machine.

use super::*;
use crate::features::{BASELINE, LARGE_POLICIES};
use crate::untagged::tests::round_trip;

fn after(state: &MetaState, command: MetaCommand) -> Result<MetaState, Refusal> {
    let proposal = Proposal { at: Timestamp::default(), base: state.version, command };
    state.after(round_trip(&proposal))
}

fn baseline() -> MetaState {
    Meta { version: 1, places_changed: 1, ..Meta::default() }.into()
}

fn activated() -> MetaState {
    after(&baseline(), MetaCommand::Activate(LARGE_POLICIES)).unwrap()
}

fn text() -> String {
    (0..100_000).map(|line| format!("name = \"tenant-{line}\"\n")).collect::<Vec<_>>().concat()
}

/// Stages `text` and returns the command that commits it.
fn stage(state: &mut MetaState, text: &str, change: fn(PolicyDocument) -> Change) -> MetaCommand {
    let mut policy = PolicyDocument { text: text.to_owned(), ..PolicyDocument::default() };
    let (ids, parts): (Vec<_>, Vec<_>) = chunks::split(&mut policy).into_iter().unzip();
    for part in parts {
        *state = after(state, MetaCommand::Stage(part)).unwrap();
    }
    MetaCommand::ChunkedChange(change(policy), ids)
}

#[test]
fn the_feature_version_never_decreases() {
    let state = after(&activated(), MetaCommand::Activate(BASELINE)).unwrap();
    assert_eq!(state.summary.feature_version, LARGE_POLICIES);
}

#[test]
fn activation_is_refused_after_a_membership_change() {
    let command = MetaCommand::Activate(LARGE_POLICIES);
    let proposal = Proposal { at: Timestamp::default(), base: 0, command };
    assert_eq!(baseline().after(proposal).err(), Some(Refusal::Stale(1)));
}

#[test]
fn chunks_are_refused_before_activation() {
    assert_eq!(after(&baseline(), MetaCommand::Stage(Bytes::new())).err(), Some(Refusal::TooLong));
}

#[test]
fn a_large_inline_policy_is_still_refused_so_that_old_logs_replay_identically() {
    let change = Change::Policy(PolicyDocument { text: text(), ..PolicyDocument::default() });
    assert_eq!(after(&activated(), MetaCommand::Change(change)).err(), Some(Refusal::TooLong));
}

#[test]
fn a_change_with_a_missing_chunk_is_refused() {
    let mut state = activated();
    let commit = stage(&mut state, &text(), Change::Policy);
    state.chunks.pop_first();
    assert_eq!(after(&state, commit).err(), Some(Refusal::Stale(1)));
}

#[test]
fn an_edit_adds_few_chunks_and_unused_ones_are_dropped() {
    let (first, mut state) = (text(), activated());
    let commit = stage(&mut state, &first, Change::Policy);
    state = after(&state, commit).unwrap();
    let before = state.chunks.len();
    let second = first.replace("name = \"tenant-20000\"\n", "");
    let commit = stage(&mut state, &second, Change::Rename);
    assert!(before > 12 && state.chunks.len() <= before + 3, "{before}, {}", state.chunks.len());
    state = after(&state, commit).unwrap();
    for (end, expected) in [(Change::Renamed, &second), (Change::KeepNames, &first)] {
        let ended = after(&state, MetaCommand::Change(end)).unwrap();
        assert_eq!(ended.chunks.len(), ended.summary.active.len());
        let summary = Summary::clone(&ended.summary);
        let reloaded = MetaState::default().assemble(summary, ended.chunks).unwrap();
        assert!(reloaded.meta == ended.meta);
        assert!(reloaded.policy.as_ref().unwrap().text == *expected);
    }
}

#[test]
fn only_a_restore_replaces_a_constant() {
    let set = |byte, replace| MetaCommand::SetConstants {
        constants: Constants::from([("key".to_owned(), [byte; 32])]),
        replace,
    };
    assert!(after(&baseline(), set(1, false)).is_err());
    let mut state = activated();
    for (command, expected) in
        [(set(1, false), (1, 2)), (set(2, false), (1, 2)), (set(3, true), (3, 3))]
    {
        state = after(&state, command).unwrap();
        assert_eq!((state.summary.extension.constants["key"][0], state.version), expected);
    }
}
