//! Invariant checks on a history, implemented independently of the product.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::history::{ClientResult, Event, Execution, Name, Seen, Verdict, What};
use super::resends::{self, is_resumed};
use super::run::Outcome;
use super::workload::{MARGIN, SHORT_RETENTION, is_short, is_takeover};
use super::world::{NODES, REPLICAS};

/// The allowance for clock skew and timestamp delay.
const SLACK: Duration = Duration::from_millis(1500);

/// A rule that a history breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) check: &'static str,
    pub(crate) what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.what)
    }
}

/// Every rule that a run breaks.
pub(crate) fn check(outcome: &Outcome) -> Vec<Violation> {
    let facts = Facts::of(&outcome.events);
    let mut found = Findings::default();
    executions(&facts, &mut found);
    check_responses(&facts, &mut found);
    fences(&facts, &mut found);
    acknowledged(&facts, &mut found);
    released(&facts, &mut found);
    indeterminate(&facts, &mut found);
    operators(&facts, &mut found);
    forward(&outcome.events, &mut found);
    in_time(&outcome.events, &mut found);
    justified(&outcome.events, &mut found);
    abandoned(&outcome.events, &mut found);
    consensus(&outcome.events, &mut found);
    replicas(&outcome.events, &mut found);
    health(outcome, &mut found);
    found.0.extend(resends::violations(&outcome.events));
    found.0
}

#[derive(Default)]
struct Findings(Vec<Violation>);

impl Findings {
    fn add(&mut self, check: &'static str, what: impl Into<String>) {
        self.0.push(Violation { check, what: what.into() });
    }
}

/// A decision of an operator that took effect.
struct Resolved<'a> {
    at: Duration,
    name: &'a Name,
    fence: u64,
    released: bool,
    drained: bool,
}

/// The history by key.
#[derive(Default)]
struct Facts<'a> {
    executions: BTreeMap<&'a Name, Vec<(Duration, &'a Execution)>>,
    by_nonce: BTreeMap<&'a str, (Duration, &'a Execution)>,
    operator: BTreeMap<&'a Name, Vec<(Duration, u64, Verdict)>>,
    resolved: Vec<Resolved<'a>>,
    released: BTreeMap<&'a Name, Vec<(Duration, u64)>>,
    sent: BTreeMap<(&'a Name, u64), Duration>,
    completing: BTreeMap<(&'a Name, u64), Duration>,
    result: Vec<(Duration, &'a Name, u8, &'a ClientResult)>,
    reads: Vec<(Duration, Duration, &'a Name, &'a Seen)>,
    finals: Vec<(Duration, &'a Name, usize, &'a Seen)>,
}

impl<'a> Facts<'a> {
    fn of(events: &'a [Event]) -> Self {
        let mut facts = Self::default();
        for Event { at, what } in events {
            match what {
                What::Executed(execution) => {
                    let of_name = facts.executions.entry(&execution.name).or_default();
                    of_name.push((*at, execution));
                    facts.by_nonce.insert(&execution.nonce, (*at, execution));
                }
                What::Operator { name, fence, verdict } => {
                    facts.operator.entry(name).or_default().push((*at, *fence, *verdict));
                }
                What::Completing { name, fence } => {
                    facts.completing.entry((name, *fence)).or_insert(*at);
                }
                What::Resolved { name, fence, released, drained } => {
                    let (at, fence, released, drained) = (*at, *fence, *released, *drained);
                    facts.resolved.push(Resolved { at, name, fence, released, drained });
                }
                What::Sent { name, fence, .. } => {
                    facts.sent.insert((name, *fence), *at);
                }
                What::Released { name, fence } => {
                    facts.released.entry(name).or_default().push((*at, *fence));
                }
                What::Responded { name, payload, result, .. } => {
                    facts.result.push((*at, name, *payload, result));
                }
                What::Read { requested_at, name, seen, .. } => {
                    facts.reads.push((*requested_at, *at, name, seen));
                }
                What::Final { name, node, seen } => facts.finals.push((*at, name, *node, seen)),
                _ => {}
            }
        }
        facts
    }

    /// Whether the execution's key may be free at `at`, because an operator released or forgot it,
    /// or its retention expired.
    fn may_be_new(&self, since: Duration, execution: &Execution, at: Duration) -> bool {
        let decided = self.operator.get(&execution.name).into_iter().flatten();
        let mut freed = decided.filter(|(sent_at, fence, verdict)| {
            *sent_at <= at && *fence >= execution.fence && *verdict != Verdict::Completed
        });
        let expired = is_short(&execution.name.key) && at + SLACK >= since + SHORT_RETENTION;
        freed.next().is_some() || expired
    }
}

/// Each generation executes at most once, every new generation has a cause, and fences strictly
/// increase.
fn executions(facts: &Facts<'_>, found: &mut Findings) {
    for (name, executions) in &facts.executions {
        for pair in executions.windows(2) {
            let ((since, one), (at, two)) = (pair[0], pair[1]);
            if two.fence <= one.fence {
                found.add("fences increase", format!("{name} at {at:?}: {one:?} then {two:?}"));
            }
            if one.generation == two.generation {
                if !is_takeover(&name.key) {
                    found.add("one execution", format!("{name} at {at:?}: {one:?} then {two:?}"));
                }
            } else if !facts.may_be_new(since, one, at) {
                found.add(
                    "a reason to run again",
                    format!("{name} at {at:?}: {one:?} then {two:?}"),
                );
            }
        }
    }
}

/// Responses match the client's key and request, and consistently describe the same execution.
fn check_responses(facts: &Facts<'_>, found: &mut Findings) {
    let mut first: BTreeMap<(&Name, u64), &str> = BTreeMap::new();
    for (at, name, payload, result) in &facts.result {
        let (ClientResult::Own { generation, nonce } | ClientResult::Replay { generation, nonce }) =
            result
        else {
            continue;
        };
        if nonce != "operator" {
            match facts.by_nonce.get(nonce.as_str()) {
                None => found.add("answers are real", format!("{name} at {at:?}: {nonce}")),
                Some((_, execution)) if execution.name.tenant != name.tenant => {
                    found.add("tenants apart", format!("{name} at {at:?} was told {nonce}"));
                }
                Some((_, execution))
                    if execution.name != **name || execution.payload != *payload =>
                {
                    let what = format!("{name} {payload} at {at:?} was told {nonce}");
                    found.add("answers fit requests", what);
                }
                // The upstream knows a released request by its first generation.
                Some(_) if is_resumed(&name.key) => {}
                Some((_, execution)) if execution.generation != *generation => {
                    found.add("answers fit generations", format!("{name} at {at:?}: {nonce}"));
                }
                Some(_) => {}
            }
        }
        let before = *first.entry((name, *generation)).or_insert(nonce);
        if before != nonce {
            found
                .add("replays equal the first", format!("{name} at {at:?}: {before} then {nonce}"));
        }
    }
}

/// A completion is rejected once another attempt has started under a newer fence.
fn fences(facts: &Facts<'_>, found: &mut Findings) {
    for (at, name, _, result) in &facts.result {
        let ClientResult::Own { nonce, .. } = result else { continue };
        let Some((_, execution)) = facts.by_nonce.get(nonce.as_str()) else { continue };
        let Some(begun) = facts.completing.get(&(*name, execution.fence)) else { continue };
        let executions = facts.executions.get(name).into_iter().flatten();
        let mut newer = executions
            .filter(|(executed, newer)| newer.fence > execution.fence && executed < begun);
        if let Some((_, newer)) = newer.next() {
            found.add("fences hold", format!("{execution:?} completed at {at:?} after {newer:?}"));
        }
    }
}

/// Every later read finds an acknowledged outcome, until it is legitimately removed.
fn acknowledged(facts: &Facts<'_>, found: &mut Findings) {
    let finals = facts.finals.iter().map(|(at, name, _, seen)| (*at, *at, *name, *seen));
    let reads: Vec<_> = facts.reads.iter().copied().chain(finals).collect();
    for (acked, name, _, result) in &facts.result {
        let (ClientResult::Own { generation, nonce } | ClientResult::Replay { generation, nonce }) =
            result
        else {
            continue;
        };
        let Some((since, execution)) = facts.by_nonce.get(nonce.as_str()) else { continue };
        for (sent_at, at, read, seen) in &reads {
            if read != name || sent_at < acked || facts.may_be_new(*since, execution, *at) {
                continue;
            }
            // The gateway knows a released request by its first generation, and the record by its
            // latest. The nonce still names the one execution.
            let kept = matches!(
                seen,
                Seen::Done { generation: g, nonce: n, .. }
                    if n == nonce && (g == generation || is_resumed(&name.key))
            );
            if !kept {
                found.add(
                    "acknowledged is kept",
                    format!("{name}: told {nonce} at {acked:?}, found {seen:?} at {at:?}"),
                );
                break;
            }
        }
    }
}

/// A grant released as unsent never executes.
fn released(facts: &Facts<'_>, found: &mut Findings) {
    for (name, released) in &facts.released {
        for (at, execution) in facts.executions.get(name).into_iter().flatten() {
            if released.iter().any(|(_, fence)| *fence == execution.fence) {
                found.add("released is not sent", format!("{name} at {at:?}: {execution:?}"));
            }
        }
    }
}

/// An indeterminate key executes only after an operator or its holder releases it.
fn indeterminate(facts: &Facts<'_>, found: &mut Findings) {
    for (responded_at, name, _, result) in &facts.result {
        if **result != ClientResult::Indeterminate {
            continue;
        }
        let executions = facts.executions.get(name).map_or(&[][..], Vec::as_slice);
        // A request that was already in flight may still arrive.
        let sent = |fence| facts.sent.get(&(*name, fence)).is_some_and(|sent| sent <= responded_at);
        let runs_again =
            |(at, execution): &&(Duration, &Execution)| at > responded_at && !sent(execution.fence);
        let Some((at, execution)) = executions.iter().find(runs_again) else { continue };
        let earlier = executions.iter().rev().find(|(at, _)| at <= responded_at);
        let freed = facts
            .operator
            .get(name)
            .into_iter()
            .flatten()
            .any(|(sent_at, _, verdict)| sent_at <= at && *verdict != Verdict::Completed);
        let expired = is_short(&name.key)
            && earlier.is_some_and(|(since, _)| *at + SLACK >= *since + SHORT_RETENTION);
        let released = facts.released.get(name).into_iter().flatten();
        let released = released.filter(|(said, _)| said <= at).count() > 0;
        if !freed && !expired && !released {
            let what =
                format!("{name}: indeterminate at {responded_at:?}, {execution:?} at {at:?}");
            found.add("indeterminate stays", what);
        }
    }
}

/// An operator's decision applies once. No execution follows an unforced release under the same
/// fence, and a resolved outcome never changes.
fn operators(facts: &Facts<'_>, found: &mut Findings) {
    let mut decided = BTreeSet::new();
    for Resolved { at, name, fence, released, drained } in &facts.resolved {
        if !decided.insert((name, fence)) {
            found.add("a decision counts once", format!("{name} at {at:?}: fence {fence}"));
        }
        let executions = facts.executions.get(name).into_iter().flatten();
        let mut late = executions.filter(|(ran, of)| ran > at && of.fence <= *fence);
        if let Some((_, late)) = late.next().filter(|_| *drained) {
            found.add("released is over", format!("{name} at {at:?}: {late:?}"));
        }
        let finals = facts.finals.iter().map(|(at, name, _, seen)| (*at, *name, *seen));
        let reads = facts.reads.iter().map(|(sent_at, _, name, seen)| (*sent_at, *name, *seen));
        for (sent_at, read, seen) in reads.chain(finals).filter(|_| !released) {
            let Seen::Done { generation, nonce, .. } = seen else { continue };
            if read == *name && sent_at > *at && generation <= fence && nonce != "operator" {
                found.add("an operator's word stands", format!("{name} at {sent_at:?}: {seen:?}"));
                break;
            }
        }
    }
}

/// Once a client has seen a generation, no later request sees an earlier one.
fn forward(events: &[Event], found: &mut Findings) {
    let mut newest: BTreeMap<&Name, u64> = BTreeMap::new();
    let mut known: BTreeMap<u64, u64> = BTreeMap::new();
    for Event { at, what } in events {
        match what {
            What::Requested { request, name, .. } => {
                known.insert(*request, newest.get(name).copied().unwrap_or(0));
            }
            What::Responded { request, name, result, .. } => {
                let (ClientResult::Own { generation, .. }
                | ClientResult::Replay { generation, .. }) = result
                else {
                    continue;
                };
                if known.get(request).is_some_and(|known| generation < known) {
                    found.add("answers go forward", format!("{name} at {at:?}: {result:?}"));
                }
                let newest = newest.entry(name).or_default();
                *newest = (*newest).max(*generation);
            }
            _ => {}
        }
    }
}

/// No request is sent under a lease that may have expired, and a relinquished grant is never
/// revived.
fn in_time(events: &[Event], found: &mut Findings) {
    for Event { at, what } in events {
        match what {
            What::Sent { name, fence, claimed_for, lease } if *claimed_for + MARGIN > *lease => {
                let what = format!("{name} at {at:?}: fence {fence}, claimed for {claimed_for:?}");
                found.add("sent under a lease", what);
            }
            What::Ghost { name, fence } => {
                found.add("granted to somebody", format!("{name} at {at:?}: fence {fence}"));
            }
            What::Revived { name, fence, how } => {
                found.add("given up is over", format!("{name} at {at:?}: fence {fence}, {how}"));
            }
            _ => {}
        }
    }
}

/// "In progress" needs another request for the key, "reused" one with another payload.
fn justified(events: &[Event], found: &mut Findings) {
    let mut sent_at: BTreeMap<&Name, BTreeSet<(u64, u8)>> = BTreeMap::new();
    for Event { at, what } in events {
        match what {
            What::Requested { request, name, payload, .. } => {
                sent_at.entry(name).or_default().insert((*request, *payload));
            }
            What::Responded { request, name, payload, result } => {
                let others = sent_at.get(name).into_iter().flatten();
                let mut others = others.filter(|(other, _)| other != request);
                let justified = match result {
                    ClientResult::InProgress => others.next().is_some(),
                    ClientResult::Reused => others.any(|(_, other)| other != payload),
                    _ => true,
                };
                if !justified {
                    found.add("refusals are justified", format!("{name} at {at:?}: {result:?}"));
                }
            }
            _ => {}
        }
    }
}

/// At the end, no key is held by a gateway that finished without sending anything, since its
/// outcome would never be reported.
fn abandoned(events: &[Event], found: &mut Findings) {
    let mut open: BTreeMap<u64, &Name> = BTreeMap::new();
    let mut sent: BTreeSet<(&Name, u64)> = BTreeSet::new();
    let mut released: BTreeSet<(&Name, u64)> = BTreeSet::new();
    for Event { at, what } in events {
        match what {
            What::Requested { request, name, .. } => {
                open.insert(*request, name);
            }
            What::Finished { request } => {
                open.remove(request);
            }
            What::Sent { name, fence, .. } => {
                sent.insert((name, *fence));
            }
            What::Released { name, fence } if is_takeover(&name.key) => {
                released.insert((name, *fence));
            }
            What::Final { name, seen: Seen::Held { fence, .. }, .. } => {
                // Exempt holders that crashed, which any worker may do, and keys that await
                // takeover without a holder.
                let died = open.values().any(|of| *of == name) || name.key.ends_with("-claimed");
                let held = (name, *fence);
                if !died && !released.contains(&held) && !sent.contains(&held) {
                    found.add("held by somebody", format!("{name} at {at:?}: fence {fence}"));
                }
            }
            _ => {}
        }
    }
}

/// A restart ends leadership, and acknowledged votes persist. Two nodes may lead successively in
/// one term, because leaders are ordered by term and node.
fn consensus(events: &[Event], found: &mut Findings) {
    let mut leaders = BTreeMap::new();
    for Event { at, what } in events {
        match what {
            What::Leads { shard, term, node, process } => {
                let leader = *leaders.entry((shard, term, node)).or_insert(process);
                if leader != process {
                    let what = format!("shard {shard} term {term} node {node} at {at:?}");
                    found.add("a restart ends a leadership", what);
                }
            }
            What::Term { shard, term, promised, node } if term < promised => {
                let what = format!("shard {shard} node {node}: {promised} to {term} at {at:?}");
                found.add("votes are remembered", what);
            }
            _ => {}
        }
    }
}

/// All replicas converge on the same applied index and state.
fn replicas(events: &[Event], found: &mut Findings) {
    let mut states: BTreeMap<u16, Vec<(u64, [u8; 4])>> = BTreeMap::new();
    for event in events {
        if let What::Digest { shard, applied, sha256, .. } = &event.what {
            states.entry(*shard).or_default().push((*applied, *sha256));
        }
    }
    for (shard, states) in states {
        let distinct: BTreeSet<_> = states.iter().collect();
        if states.len() != REPLICAS || distinct.len() != 1 {
            found.add("replicas agree", format!("shard {shard}: {states:?}"));
        }
    }
}

/// The cluster recovers from every fault, and no process fails without one.
fn health(outcome: &Outcome, found: &mut Findings) {
    for Event { at, what } in &outcome.events {
        match what {
            What::Failed { node, error, expected: false } => {
                found.add("processes live", format!("node {node} at {at:?}: {error}"));
            }
            What::Unhealed(reason) => found.add("faults are got over", reason.clone()),
            _ => {}
        }
    }
    if outcome.panics > 0 {
        found.add("nothing panics", format!("{} panics", outcome.panics));
    }
    let after = |result: &&Event| match &result.what {
        What::Responded { name, result, .. } => {
            name.key.starts_with("plain-after")
                && !matches!(result, ClientResult::Gone | ClientResult::Other(_))
        }
        _ => false,
    };
    if outcome.events.iter().filter(after).count() < NODES {
        found.add("faults are got over", "a claim is not decided at the end");
    }
}
