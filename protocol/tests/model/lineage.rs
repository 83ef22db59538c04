//! Model-checks what a released unknown outcome passes on, on the real `Machine`.
//!
//! Two different requests share one key, and a provider charges once for each derived key. Any
//! attempt may charge and then be lost, and any indeterminate key may be released, however wrongly.
//! At any time the key gets a new name, as after a renaming or resharding, and the former name is
//! retired once a census finds it unused.
//!
//! A request may also arrive in several spellings of its query, while the cluster is upgraded to
//! feature version 16. Before that, each spelling counts as a request of its own once it is
//! released.
//!
//! Two requests may also have one fingerprint and different contexts. Such a pair is either two
//! requests, which must not share a derived key, or one, which must not get a second.
//! The same holds for two requests that differ only in a token, which their fingerprints start
//! with.

use std::collections::{BTreeSet, HashSet};

use protocol::cause::Cause;
use protocol::command::{Batch, Claim, Command, Grant, Outcome, Verdict};
use protocol::lineage::{ATTEMPTS_MAX, AttemptOutcome, Handover};
use protocol::machine::{Machine, MemoryRecords, RecordStore};
use protocol::naming::{NameStatus, Qualifier};
use protocol::record::{OnUnknown, Record, Retention};
use protocol::response::StoredBody;
use protocol::untagged::RecordPolicy;
use protocol::{
    Fence, Fingerprint, HolderId, Millis, RecordName, RequestDigest, ShardPosition, StoredResponse,
    Timestamp, Token,
};

const NOW: Timestamp = Timestamp::from_millis(1000);
const GRANTS_MAX: usize = 4;

const TWICE: &str = "a request was charged twice";
const SHARED: &str = "two requests had one derived key";
const SWITCHED: &str = "the upgrade changed the derived key of a spelling";
const MIXED: &str = "a request got the derived key or the response of another context";
const REFUSED: &str = "a free key was refused";
const UNLISTED: &str = "the timeline lacks an attempt that charged";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Bug {
    #[default]
    None,
    NothingHandedOver,
    RequestsNotCompared,
    HolderReleaseEndsLineage,
    ReleasedNameIsFree,
    CensusSkipsReleased,
    /// The rule before feature version 16.
    EscapesNotCompared,
    EarlierDetailsNotCompared,
    NothingRuledOut,
    ExactMatchLoses,
    ContextNotCompared,
    ContextInFingerprint,
    CallersNotCompared,
}

impl Bug {
    fn violation(self) -> &'static str {
        match self {
            Self::RequestsNotCompared => SHARED,
            Self::NothingRuledOut => REFUSED,
            Self::ExactMatchLoses => SWITCHED,
            Self::ContextNotCompared => MIXED,
            _ => TWICE,
        }
    }
}

/// A request as it is sent. The spelling 0 is the usual one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Sent {
    request: u8,
    spelling: u8,
    context: u8,
    /// 0 if the fingerprint is bound to no caller.
    token: u8,
}

const FIRST: Sent = Sent { request: 0, spelling: 0, context: 0, token: 0 };
const SECOND: Sent = Sent { request: 1, ..FIRST };

/// An attempt that reached the provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Call {
    sent: Sent,
    key: Key,
    fence: Fence,
    is_upgraded: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Naming {
    #[default]
    Original,
    Draining(Fence),
    Retired,
}

/// The name and the fence from which a key is derived.
type Key = (u8, Fence);

#[derive(Clone, Debug, Default)]
struct World {
    bug: Bug,
    machine: Machine,
    records: MemoryRecords,
    naming: Naming,
    grants: usize,
    /// Whether feature version 16 is active.
    is_upgraded: bool,
    was_refused: bool,
    /// Whether a request got the response of one with another context.
    was_mixed: bool,
    holder: Option<(Call, Grant)>,
    calls: BTreeSet<Call>,
}

fn name(number: u8) -> RecordName {
    RecordName::from_bytes(vec![number])
}

impl World {
    fn record(&self, number: u8) -> Option<Record> {
        self.records.get(&name(number)).unwrap()
    }

    /// Claims are never delayed here, so every entry can have the same index.
    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        let batch = Batch { at: NOW, order: None, commands: vec![command] };
        let outputs = self.machine.apply_qualified(&mut self.records, 1, &batch, &[qualifier]);
        outputs.unwrap().remove(0).outcome
    }

    /// Whether the first name is in use. With `bug`, a released record does not count.
    fn has_former_record(&self, boundary: Fence, bug: Bug) -> bool {
        let record = self.record(0).filter(|it| self.bug != bug || it.generation().is_some());
        NameStatus::of(record.as_ref(), boundary).generation_before(boundary).is_some()
    }

    /// The digest of a claim. Its details hold the normalized one, as those of version 15 do.
    fn digest(&self, sent: Sent) -> RequestDigest {
        let usual = if self.bug == Bug::RequestsNotCompared { 0 } else { 10 * sent.request };
        let usual =
            usual + if self.bug == Bug::ContextInFingerprint { 100 * sent.context } else { 0 };
        let mut digest =
            RequestDigest::from(Fingerprint { version: 1, digest: [usual + sent.spelling; 32] });
        if sent.token > 0 {
            digest.fingerprint.digest[0] = 200 + sent.token;
        }
        digest.set_details(vec![usual]).unwrap();
        if self.bug != Bug::ContextNotCompared {
            digest.set_context(vec![sent.context]);
        }
        if self.is_upgraded && self.bug != Bug::EscapesNotCompared {
            digest.set_normalized([usual; 32]);
        }
        digest
    }

    /// What a gateway claims next, after `own` was rejected for `stored`.
    fn redigest(&self, own: &RequestDigest, stored: &RequestDigest) -> Option<RequestDigest> {
        let details = stored.details().filter(|_| self.bug != Bug::EarlierDetailsNotCompared);
        let kept = stored.normalized().map(|digest| digest[0]).or(details.map(|it| it[0]));
        let usual = own.details().unwrap()[0];
        if kept.unwrap_or(stored.fingerprint.digest[0]) != usual {
            return own.ruling_out(stored).filter(|_| self.bug != Bug::NothingRuledOut);
        }

        let mut adopted = own.clone();
        adopted.fingerprint = stored.fingerprint;
        if own.normalized().is_some() {
            adopted.set_normalized([usual; 32]);
        }
        Some(adopted)
    }

    fn claim(mut self, sent: Sent, takeover: bool) -> Self {
        let (number, qualifier) = match self.naming {
            Naming::Original => (0, None),
            Naming::Draining(boundary)
                if self.has_former_record(boundary, Bug::ReleasedNameIsFree) =>
            {
                (0, Some(Qualifier::FormerName { boundary, takeover, floor: boundary }))
            }
            Naming::Draining(_) | Naming::Retired => (1, None),
        };
        let (retention, lease) = (Retention::Forever, Millis::from_secs(5));
        let mut claim = Claim::from(protocol::untagged::Claim {
            name: name(number),
            operation: None,
            holder: HolderId::of(&[], &self.grants.to_be_bytes()),
            seen: ShardPosition { epoch: 0, index: 1, time: NOW },
            print: Fingerprint::UNKNOWN.into(),
            lease,
            terms: RecordPolicy {
                retention,
                on_unknown: OnUnknown::FailClosed,
                max_execution: lease,
            },
            naming: 0,
            token: Token::new([0; 16]),
        });
        let forgets_spelling = self.is_upgraded && self.bug == Bug::ExactMatchLoses;
        claim.print =
            self.digest(if forgets_spelling { Sent { spelling: 9, ..sent } } else { sent });
        claim.caller_tag_bytes = u8::from(sent.token > 0 && self.bug != Bug::CallersNotCompared);

        loop {
            match self.apply(Command::Claim(claim.clone()), qualifier) {
                Outcome::Reused { stored }
                    if sent.token > 0 && stored.fingerprint.digest[0] != 200 + sent.token =>
                {
                    let is_free = self.record(number).unwrap().generation().is_none();
                    let is_rival = |call: &Call| call.sent.token != sent.token;
                    self.was_refused |= is_free && !self.calls.iter().any(is_rival);
                    return self;
                }
                Outcome::Reused { stored } if stored.differs_only_in_context(&claim.print) => {
                    // Only a request that may have charged can keep another from a free key.
                    let is_free = self.record(number).unwrap().generation().is_none();
                    let is_rival = |it: &Call| it.sent.context != sent.context;
                    self.was_refused |= is_free && !self.calls.iter().any(is_rival);
                    return self;
                }
                Outcome::Replay(_) => {
                    let completed = self.calls.iter().max_by_key(|call| call.fence);
                    self.was_mixed |= completed.is_some_and(|it| it.sent.context != sent.context);
                    return self;
                }
                Outcome::Reused { stored } => match self.redigest(&claim.print, &stored) {
                    Some(next) => claim.print = next,
                    None => {
                        self.was_refused |= self.record(number).unwrap().generation().is_none();
                        return self;
                    }
                },
                Outcome::Granted { grant, generation, .. } => {
                    let key = (number, generation);
                    let call =
                        Call { sent, key, fence: grant.fence, is_upgraded: self.is_upgraded };
                    self.holder = Some((call, grant));
                    self.grants += 1;
                    return self;
                }
                _ => return self,
            }
        }
    }

    /// The holder releases its grant, charges and completes, or charges and loses the response.
    fn holder_steps(&self) -> Option<[Self; 3]> {
        let (call @ Call { key, .. }, grant) = self.holder?;
        let (name, mut unsent) = (name(key.0), Self { holder: None, ..self.clone() });
        let mut lost = unsent.clone();
        lost.calls.insert(call);
        let mut completed = lost.clone();
        unsent
            .apply(protocol::untagged::Command::Release { name: name.clone(), grant }.into(), None);
        if self.bug == Bug::HolderReleaseEndsLineage {
            let before = unsent.record(key.0);
            unsent.records.replace(&name, before.as_ref(), None).unwrap();
        }
        lost.apply(
            protocol::untagged::Command::unknown_because(name.clone(), grant, Cause::Reset).into(),
            None,
        );
        let response = StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
        completed.apply(Command::Complete { name, grant, response }, None);
        Some([unsent, completed, lost])
    }

    fn release(mut self, number: u8) -> Option<Self> {
        let is_kept = self.bug != Bug::NothingHandedOver;
        let fence = self.record(number)?.generation()?.fence;
        self.resolve(number, fence, if is_kept { Handover::SameKey } else { Handover::None });
        Some(self)
    }

    fn resolve(&mut self, number: u8, fence: Fence, handover: Handover) {
        let command = Command::Resolve {
            name: name(number),
            fence,
            verdict: Verdict::Released(protocol::ReleaseEvidence::Operator),
            by: String::new(),
            reason: String::new(),
            force: true,
            handover,
        };
        self.apply(command, Some(Qualifier::KeepDetails));
    }

    fn renamed(self) -> Self {
        let naming = match self.naming {
            Naming::Original => Naming::Draining(self.machine.last_fence()),
            Naming::Draining(it) if self.has_former_record(it, Bug::CensusSkipsReleased) => {
                self.naming
            }
            Naming::Draining(_) | Naming::Retired => Naming::Retired,
        };
        Self { naming, ..self }
    }

    fn steps(&self, requests: &[Sent]) -> Vec<Self> {
        let requests = requests.iter().filter(|_| self.grants < GRANTS_MAX);
        let mut steps = Vec::from_iter(requests.map(|it| self.clone().claim(*it, true)));
        steps.extend(self.holder_steps().into_iter().flatten());
        steps.extend((0..2).filter_map(|it| self.clone().release(it)));
        steps.push(self.clone().renamed());
        steps.push(Self { is_upgraded: true, ..self.clone() });
        steps
    }

    fn violations(&self) -> BTreeSet<&'static str> {
        let mut found = BTreeSet::from_iter(self.was_refused.then_some(REFUSED));
        found.extend(self.was_mixed.then_some(MIXED));
        for Call { sent, key, fence, is_upgraded } in &self.calls {
            let earlier = self.calls.iter().filter(|other| other.fence < *fence);
            let (same, others): (Vec<&Call>, Vec<_>) =
                earlier.partition(|other| other.sent.request == sent.request);
            found.extend(others.iter().any(|other| other.key == *key).then_some(SHARED));
            let sender = |sent: Sent| (sent.context, sent.token);
            let is_mixed = |it: &&Call| it.key == *key && sender(it.sent) != sender(*sent);
            found.extend(same.iter().any(is_mixed).then_some(MIXED));

            let is_alike = |other: Sent| Sent { token: sent.token, ..other } == *sent;
            let known = Vec::from_iter(same.iter().filter(|it| *is_upgraded || is_alike(it.sent)));
            let is_new_key = !known.is_empty() && known.iter().all(|other| other.key != *key);
            found.extend(is_new_key.then_some(TWICE));

            let mut before_upgrade = same.iter().filter(|it| it.sent == *sent && !it.is_upgraded);
            found.extend(before_upgrade.any(|other| other.key != *key).then_some(SWITCHED));

            let timeline = self.record(key.0).and_then(|it| Some(it.occupant()?.timeline(NOW)));
            let is_listed = timeline.into_iter().flatten().any(|it| {
                (it.fence, it.key_fence) == (*fence, key.1)
                    && it.outcome != AttemptOutcome::NotExecuted
            });
            found.extend((!is_listed).then_some(UNLISTED));
        }
        found
    }

    /// The first request is sent, lost and released.
    fn lose_and_release(self) -> Self {
        let [.., lost] = self.claim(FIRST, true).holder_steps().unwrap();
        lost.release(0).unwrap()
    }
}

/// Explores every state. Returns the violations, and the most calls that reached the provider.
fn explore(start: World, requests: &[Sent]) -> (BTreeSet<&'static str>, usize) {
    let (mut visited, mut open) = (HashSet::new(), vec![start]);
    let (mut violations, mut calls) = (BTreeSet::new(), 0);
    while let Some(world) = open.pop() {
        violations.extend(world.violations());
        calls = calls.max(world.calls.len());
        if world.bug != Bug::None && violations.contains(world.bug.violation()) {
            break;
        }
        open.extend(world.steps(requests).into_iter().filter(|it| {
            let shard = (it.record(0), it.record(1), it.machine.grants);
            let cluster = (it.naming, it.is_upgraded, it.was_refused, it.was_mixed);
            visited.insert((shard, cluster, it.grants, it.holder, it.calls.clone()))
        }));
    }
    (violations, calls)
}

const SPELLINGS: [Sent; 4] = [
    FIRST,
    Sent { spelling: 1, ..FIRST },
    Sent { spelling: 2, ..FIRST },
    Sent { spelling: 1, ..SECOND },
];

#[test]
fn wrong_releases_never_charge_twice() {
    assert_eq!(explore(World::default(), &[FIRST, SECOND]), (BTreeSet::new(), GRANTS_MAX));
}

#[test]
fn other_escapes_never_charge_twice_after_the_upgrade() {
    // Without a renaming, which the test above covers.
    let start = World { naming: Naming::Retired, ..World::default() };
    assert_eq!(explore(start, &SPELLINGS), (BTreeSet::new(), GRANTS_MAX));
}

#[test]
fn each_rule_is_necessary() {
    for bug in [
        Bug::NothingHandedOver,
        Bug::RequestsNotCompared,
        Bug::HolderReleaseEndsLineage,
        Bug::ReleasedNameIsFree,
        Bug::CensusSkipsReleased,
    ] {
        let (violations, _) = explore(World { bug, ..World::default() }, &[FIRST, SECOND]);
        assert!(violations.contains(bug.violation()), "{bug:?}");
    }
}

#[test]
fn each_rule_for_escapes_is_necessary() {
    for bug in [
        Bug::EscapesNotCompared,
        Bug::EarlierDetailsNotCompared,
        Bug::NothingRuledOut,
        Bug::ExactMatchLoses,
    ] {
        let start = World { bug, naming: Naming::Retired, ..World::default() };
        assert!(explore(start, &SPELLINGS).0.contains(bug.violation()), "{bug:?}");
    }
}

#[test]
fn other_context_neither_shares_a_derived_key_nor_gets_a_second() {
    let requests = [FIRST, Sent { context: 1, ..FIRST }, SECOND];
    let start = |bug| World { bug, naming: Naming::Retired, is_upgraded: true, ..World::default() };
    assert_eq!(explore(start(Bug::None), &requests), (BTreeSet::new(), GRANTS_MAX));
    for bug in [Bug::ContextNotCompared, Bug::ContextInFingerprint] {
        assert!(explore(start(bug), &requests).0.contains(bug.violation()), "{bug:?}");
    }
}

#[test]
fn refreshed_token_neither_shares_a_derived_key_nor_gets_a_second() {
    let first = Sent { token: 1, ..FIRST };
    let requests = [first, Sent { token: 2, ..FIRST }, Sent { token: 1, ..SECOND }];
    let start = |bug| World { bug, naming: Naming::Retired, ..World::default() };
    assert_eq!(explore(start(Bug::None), &requests), (BTreeSet::new(), GRANTS_MAX));
    assert!(explore(start(Bug::CallersNotCompared), &requests).0.contains(TWICE));
}

#[test]
fn only_dropping_its_derived_key_lets_another_token_follow_a_released_request() {
    let [first, refreshed] = [1, 2].map(|token| Sent { token, ..FIRST });
    let [.., lost] = World::default().claim(first, true).holder_steps().unwrap();
    let released = lost.release(0).unwrap();
    for (handover, is_granted) in [(Handover::NewKey, false), (Handover::DropKeys, true)] {
        let mut world = released.clone();
        let fence = world.record(0).unwrap().occupant().unwrap().fence;
        world.resolve(0, fence, handover);
        assert_eq!(world.claim(refreshed, true).holder.is_some(), is_granted, "{handover:?}");
    }
}

/// Logs from before feature version 16 hold such claims.
#[test]
fn claim_from_before_the_upgrade_matches_only_its_own_spelling() {
    let key_of = |world: World, sent| world.claim(sent, true).holder.unwrap().0.key;
    let released = World::default().lose_and_release();
    let first = released.calls.first().unwrap().key;

    assert_ne!(key_of(released.clone(), SPELLINGS[1]), first);
    assert_eq!(key_of(World { is_upgraded: true, ..released }, SPELLINGS[1]), first);
}

#[test]
fn a_retry_that_cannot_use_the_former_name_gets_the_current_one() {
    let refused = World::default().lose_and_release().renamed().claim(FIRST, false);
    assert_eq!(refused.holder, None);
    assert!(matches!(refused.claim(FIRST, false).holder, Some((Call { key: (1, _), .. }, _))));
}

#[test]
fn a_full_timeline_keeps_its_first_and_last_attempts() {
    let world = (0..40).fold(World::default(), |world, _| world.lose_and_release());
    let timeline = world.record(0).unwrap().occupant().unwrap().timeline(NOW);
    assert_eq!(timeline.len(), ATTEMPTS_MAX);
    assert!(timeline.iter().map(|it| it.number).eq((1..=16).chain(25..=40)));
}
