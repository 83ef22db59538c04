//! The life cycle of shard sets in the meta group's state machine.

use std::collections::BTreeSet;

use protocol::{IdempotencyKey, RecordName, Scope};

use super::*;
use crate::features::SHARD_SETS;
use crate::meta::placement::SlotTable;
use crate::meta::{
    Change, Home, Member, MemberState, MetaCommand, MetaState, PolicyDocument, Proposal,
};
use crate::untagged::tests::round_trip;

/// Applies a command through its log format, and passes the result through its wire format.
fn after(state: &MetaState, base: u64, command: MetaCommand) -> Result<MetaState, Refusal> {
    let proposal = Proposal { at: Timestamp::from_millis(1), base, command };
    let next = state.after(round_trip(&proposal))?;
    assert_eq!(round_trip(&*next.summary), *next.summary);
    Ok(next)
}

fn change(state: &MetaState, change: Change) -> Result<MetaState, Refusal> {
    after(state, state.version, MetaCommand::Change(change))
}

fn layout(state: &MetaState, change: LayoutChange) -> Result<MetaState, Refusal> {
    after(state, state.version, MetaCommand::Layout(LayoutProposal { change, namings: None }))
}

/// One node; shard 0 belongs to the home `eu`, and shards 1 and 2 to no home.
fn formed() -> MetaState {
    let (addr, instance) = (([127, 0, 0, 1], 7001).into(), Some([1; 16]));
    let member = Member { addr, region: "r".into(), instance, standing: MemberState::Active };
    let homes = vec![Home { name: "eu".into(), first_shard: 0, shards: 1, prefer: "r".into() }];
    let (nodes, policy) = ([(NodeId(1), member)].into(), Some(PolicyDocument::default()));
    let state = after(&MetaState::default(), 0, MetaCommand::Activate(SHARD_SETS)).unwrap();
    change(&state, Change::Found { nodes, shards: 3, homes, policy }).unwrap()
}

fn spec(home: Option<&str>, shards: u16) -> SetSpec {
    SetSpec { resize: true, ..SetSpec::new(home.map(str::to_owned), shards) }
}

/// Adds the plan's sets, and returns the change that puts them into service.
fn start(state: &MetaState, plan: &SetPlan) -> (MetaState, LayoutChange) {
    let placed = |(info, shards, _): &(SetInfo, u16, bool)| {
        (info.clone(), vec![vec![NodeId(1)]; usize::from(*shards)])
    };
    let added = (state.sets.len() as u32..).zip(&plan.added);
    let added = added.map(|(set, it)| SetUse { set, is_active: it.2, survive: it.0.survive });
    let used = LayoutChange::Use(plan.used.iter().copied().chain(added).collect());
    (layout(state, LayoutChange::Add(plan.added.iter().map(placed).collect())).unwrap(), used)
}

fn switch(state: &MetaState, plan: &SetPlan) -> MetaState {
    let (state, used) = start(state, plan);
    let staged = change(&state, Change::Rename(PolicyDocument::default())).unwrap();
    let (namings, progress, chunks) = Default::default();
    let renamed =
        NamingsChange { change: Some((Change::Renamed, vec![])), namings, progress, chunks };
    let proposal = LayoutProposal { change: used, namings: Some(renamed) };
    after(&staged, staged.version, MetaCommand::Layout(proposal)).unwrap()
}

fn reshard(state: &MetaState, specs: &[SetSpec]) -> MetaState {
    switch(state, &state.plan_sets(specs).unwrap())
}

/// The shards that the names of a set go to.
fn owners(state: &MetaState, set: Option<&str>) -> Vec<u16> {
    let table = SlotTable::new(&state.sets, state.shards.len() as u16);
    let (tenant, home) = ("acme".to_owned(), set.map(str::to_owned));
    let scope = Scope { tenant, home, sub_account: vec![], credential: None, operation: None };
    let owner = |key: u32| {
        let key = IdempotencyKey::from_text(&key.to_string(), 255).unwrap();
        table.shard_of(&RecordName::new(&scope, &key)).0
    };
    (0..200).map(owner).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn names_keep_their_shards_until_their_set_is_dropped() {
    let state = reshard(&formed(), &[spec(None, 3), spec(Some("eu"), 2)]);
    let sets = [None, Some("eu"), Some("#2"), Some("eu#2")];
    assert_eq!(sets.map(|it| owners(&state, it)), [&[1, 2][..], &[0], &[3, 4, 5], &[6, 7]]);
    let retired = layout(&state, LayoutChange::Retire(1)).unwrap();
    assert_eq!(owners(&retired, Some("eu")), [0]);
    let dropped = layout(&retired, LayoutChange::Drop(1)).unwrap();
    assert_eq!(owners(&dropped, Some("eu")), [6, 7], "the name stays in its home");
    assert!(dropped.shards[0].is_dropped());
    assert!(change(&dropped, Change::Place { shard: 0, replicas: vec![NodeId(1)] }).is_err());
}

#[test]
fn sets_switch_only_behind_a_barrier() {
    let (state, used) = start(&formed(), &formed().plan_sets(&[spec(None, 1)]).unwrap());
    assert_eq!(layout(&state, used).unwrap_err(), Refusal::State);
}

#[test]
fn only_a_draining_set_is_retired_and_not_on_an_outdated_count() {
    let state = reshard(&formed(), &[spec(None, 1)]);
    assert_eq!(layout(&state, LayoutChange::Retire(2)).unwrap_err(), Refusal::State);
    assert_eq!(layout(&state, LayoutChange::Drop(0)).unwrap_err(), Refusal::State);
    let restoring = Change::Quarantine { epoch: 1, backup_at: Timestamp::ZERO };
    let later = change(&state, restoring).unwrap();
    let retire = LayoutProposal { change: LayoutChange::Retire(0), namings: None };
    let refusal = after(&later, state.version, MetaCommand::Layout(retire)).unwrap_err();
    assert!(matches!(refusal, Refusal::Stale(_)));
}

#[test]
fn starting_set_does_not_move_and_is_replaced_by_the_next_attempt() {
    let plan = formed().plan_sets(&[spec(None, 1)]).unwrap();
    let (first, used) = start(&formed(), &plan);
    let moved = change(&first, Change::Place { shard: 3, replicas: vec![NodeId(1)] });
    assert_eq!(moved.unwrap_err(), Refusal::Placement);
    let (second, _) = start(&first, &plan);
    assert_eq!(second.sets[2].state, SetState::Dropped);
    assert_eq!(layout(&second, used).unwrap_err(), Refusal::State);
}

#[test]
fn unchanged_specs_plan_nothing() {
    let kept = SetSpec::new(Some("eu".into()), 9);
    assert!(!formed().plan_sets(&[spec(None, 2), kept]).unwrap().is_change());
}

#[test]
fn home_that_returns_or_has_a_sets_name_gets_a_new_set() {
    let removed = reshard(&formed(), &[spec(None, 2)]);
    let state = reshard(&removed, &[spec(None, 2), spec(Some("eu"), 1), spec(Some("eu#2"), 1)]);
    let names = Vec::from_iter(state.sets.iter().map(|set| set.name.as_deref()));
    assert_eq!(names, [None, Some("eu"), Some("eu#2"), Some("eu#2#2")]);
}

#[test]
fn restore_recreates_the_sets_of_a_backup() {
    let source = reshard(&formed(), &[spec(None, 4)]);
    let mut target = reshard(&formed(), &[spec(None, 2), spec(Some("us"), 1)]);
    for change in [LayoutChange::Retire(1), LayoutChange::Drop(1)] {
        target = layout(&target, change).unwrap();
    }
    let restored =
        switch(&target, &target.plan_restored_sets(&[], &source.changed_sets()).unwrap());
    let state_of = |state: &MetaState, name: Option<&str>| {
        state.sets.iter().rfind(|set| set.name.as_deref() == name).unwrap().state
    };
    for name in [None, Some("eu"), Some("#2")] {
        assert_eq!(state_of(&restored, name), state_of(&source, name), "{name:?}");
    }
    assert_eq!(state_of(&restored, Some("us")), SetState::Draining);
    assert_eq!(owners(&restored, Some("eu")), [4]);
}

#[test]
fn limits_are_refused() {
    for shards in [0, 4094] {
        assert_eq!(formed().plan_sets(&[spec(None, shards)]).unwrap_err(), SetError::ShardCount);
    }
    let counts = 3..3 + DRAINING_SETS_MAX as u16;
    let state = counts.fold(formed(), |state, shards| reshard(&state, &[spec(None, shards)]));
    assert_eq!(state.plan_sets(&[spec(None, 1)]).unwrap_err(), SetError::TooManyDraining);
}
