//! Model-checks provisional grants: API requests that share an attempt, on the real `decide`.
//!
//! Every message that was sent may be applied any number of times, at any later moment, and its
//! reply may be lost. A request may give up at any point before it delivers a grant.
//!
//! - Renew a grant that has another request's token before sending it. *Prevents:* its creator
//!   withdraws a grant that a client has.
//! - Withdraw only the request's own token, and only if its grant was not sent. *Prevents:* a
//!   released generation executes.
//! - Repeat the withdrawal until it releases the grant or every copy has expired. *Prevents:* a
//!   delayed copy is granted to nobody.
//! - Before sending or renewing a grant, check that the client is still connected. *Prevents:* a
//!   process that was frozen grants the requests in its sockets.

use std::collections::HashSet;

use protocol::command::Grant;
use protocol::decide::{Context, RecordChange, decide};
use protocol::lease::claim_ttl;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::{
    Claim, Command, Fence, Fingerprint, HolderId, Millis, Outcome, Record, RecordName,
    RequestDigest, ShardPosition, Timestamp, Token,
};

const LEASE: Millis = Millis::from_secs(5);
/// One tick outlasts a claim's TTL, and two outlast its lease.
const TICK: Millis = Millis::from_secs(3);
const LAST_CLAIM: Timestamp = Timestamp::from_millis(TICK.get());
const END: Timestamp = Timestamp::from_millis(3 * TICK.get());

const RELEASED: &str = "a delivered grant was withdrawn";
const STRANDED: &str = "a grant that nobody received is still held";

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    DeliversWithoutRenewal,
    StopsBeforeCopiesExpire,
}

#[derive(Clone, Copy)]
struct Config {
    /// Each request's attempt, and whether its claim is provisional.
    requests: [(u8, bool); 3],
    on_unknown: OnUnknown,
    bug: Bug,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Claiming,
    Renewing,
    Delivered(Fence),
    Withdrawing,
    Finished,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Request {
    phase: Phase,
    copy: Option<ShardPosition>,
    renewal: Option<Grant>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    record: Option<Record>,
    now: Timestamp,
    /// Counts only the entries that make the key claimable or grant it.
    index: u64,
    grants: u64,
    requests: [Request; 3],
    withdrawn: Vec<Fence>,
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

fn token(request: usize) -> Token {
    Token::new([request as u8; 16])
}

impl Config {
    fn claim(&self, request: usize, seen: ShardPosition) -> Command {
        let (attempt, is_provisional) = self.requests[request];
        let request_digest = RequestDigest::from(Fingerprint::UNKNOWN);
        let (on_unknown, retention) = (self.on_unknown, Retention::Forever);
        Command::Claim(Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(b"worker", &[attempt]),
            seen,
            print: request_digest,
            search_terms: Vec::new(),
            provisional: is_provisional,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: LEASE,
            terms: RecordPolicy {
                retention,
                on_unknown,
                max_execution: LEASE,
                expires_unknown: false,
            },
            naming: 0,
            token: token(request),
        })
    }
}

impl World {
    fn apply(&self, command: &Command) -> (Self, Outcome) {
        let context = Context {
            now: self.now,
            index: self.index + 1,
            epoch: 0,
            next_fence: Fence::new(0, self.grants + 1),
            quarantine: None,
            claimable_from: 0,
        };
        let (decision, mut next) = (decide(&context, self.record.as_ref(), command), self.clone());
        next.grants += u64::from(decision.took_fence);
        if matches!(decision.next, RecordChange::Put(_))
            && matches!(decision.outcome, Outcome::Released | Outcome::Superseded)
        {
            next.index += 1;
        }
        match decision.next {
            RecordChange::Keep => {}
            RecordChange::Put(record) => next.record = Some(record),
            RecordChange::Remove => next.record = None,
        }
        (next, decision.outcome)
    }

    fn in_phase(&self, request: usize, phase: Phase) -> Self {
        let mut next = self.clone();
        next.requests[request].phase = phase;
        next
    }

    fn held(&self) -> Option<Fence> {
        match &self.record {
            Some(Record::Live(generation)) => generation.holder.map(|_| generation.fence),
            _ => None,
        }
    }

    fn claim_steps(&self, config: &Config, request: usize, steps: &mut Vec<Self>) {
        let Request { phase, copy, .. } = self.requests[request];
        let is_provisional = config.requests[request].1;
        let Some(seen) = copy else {
            if self.now <= LAST_CLAIM {
                let mut next = self.in_phase(request, Phase::Claiming);
                let seen = ShardPosition { epoch: 0, index: self.index, time: self.now };
                next.requests[request].copy = Some(seen);
                steps.push(next);
            }
            return;
        };
        let (applied, outcome) = self.apply(&config.claim(request, seen));
        if let (Phase::Claiming, Outcome::Granted { grant, .. }) = (phase, outcome) {
            let is_own = grant.token == token(request);
            if is_own || !is_provisional || config.bug == Bug::DeliversWithoutRenewal {
                steps.push(applied.in_phase(request, Phase::Delivered(grant.fence)));
            } else {
                let mut next = applied.in_phase(request, Phase::Renewing);
                next.requests[request].renewal = Some(grant);
                steps.push(next);
            }
        }
        steps.push(applied);
        if matches!(phase, Phase::Claiming | Phase::Renewing) && is_provisional {
            steps.push(self.in_phase(request, Phase::Withdrawing));
        }
    }

    fn holder_steps(&self, config: &Config, request: usize, steps: &mut Vec<Self>) {
        let Request { phase, copy, renewal } = self.requests[request];
        if let Some(grant) = renewal {
            let renew = Command::Renew { name: name(), grant, lease: Millis::ZERO };
            let (applied, outcome) = self.apply(&renew);
            if phase == Phase::Renewing && matches!(outcome, Outcome::Renewed { .. }) {
                steps.push(applied.in_phase(request, Phase::Delivered(grant.fence)));
            }
            steps.push(applied);
        }
        if let (Phase::Withdrawing | Phase::Finished, Some(seen)) = (phase, copy) {
            let (mut applied, outcome) =
                self.apply(&Command::Withdraw { name: name(), token: token(request) });
            let is_released = outcome == Outcome::Released;
            applied.withdrawn.extend(self.held().filter(|_| is_released));
            let is_closed = self.now > seen.time.plus(claim_ttl(LEASE));
            if is_released || is_closed || config.bug == Bug::StopsBeforeCopiesExpire {
                steps.push(applied.in_phase(request, Phase::Finished));
            }
            steps.push(applied);
        }
    }

    fn violation(&self, config: &Config) -> Option<&'static str> {
        let is_delivered =
            |fence: Fence| self.requests.iter().any(|it| it.phase == Phase::Delivered(fence));
        if self.withdrawn.iter().copied().any(is_delivered) {
            return Some(RELEASED);
        }
        // A request that renewed the grant, or did not claim provisionally, may strand it.
        let is_quiet = self.requests.iter().zip(config.requests).all(|(it, (_, provisional))| {
            match it.phase {
                Phase::Idle => true,
                Phase::Delivered(_) => provisional,
                Phase::Finished => it.renewal.is_none(),
                _ => false,
            }
        });
        (is_quiet && self.held().is_some_and(|fence| !is_delivered(fence))).then_some(STRANDED)
    }
}

/// Explores every state, and returns the first violation.
fn explore(config: Config) -> Option<&'static str> {
    let (mut visited, mut open) = (HashSet::new(), vec![World::default()]);
    while let Some(world) = open.pop() {
        if let Some(violation) = world.violation(&config) {
            println!("{world:?}");
            return Some(violation);
        }
        let mut steps = Vec::new();
        if world.now < END {
            steps.push(World { now: world.now.plus(TICK), ..world.clone() });
        }
        for request in 0..world.requests.len() {
            world.claim_steps(&config, request, &mut steps);
            world.holder_steps(&config, request, &mut steps);
        }
        open.extend(steps.into_iter().filter(|next| visited.insert(next.clone())));
    }
    assert!(visited.iter().any(|world| !world.withdrawn.is_empty()));
    None
}

const ONE_ATTEMPT: Config =
    Config { requests: [(1, true); 3], on_unknown: OnUnknown::FailClosed, bug: Bug::None };

#[test]
fn only_undelivered_grants_are_withdrawn() {
    assert_eq!(explore(ONE_ATTEMPT), None);
}

#[test]
fn a_process_without_provisional_claims_keeps_its_grant() {
    let requests = [(1, true), (1, true), (1, false)];
    assert_eq!(explore(Config { requests, ..ONE_ATTEMPT }), None);
}

#[test]
fn takeovers_are_withdrawn_like_first_grants() {
    let downstream_retention = Millis::from_secs(3600);
    let on_unknown = OnUnknown::Takeover { downstream_retention, by_client_key: true };
    let requests = [(1, true), (2, true), (2, true)];
    assert_eq!(explore(Config { requests, on_unknown, bug: Bug::None }), None);
}

#[test]
fn each_rule_is_necessary() {
    assert_eq!(explore(Config { bug: Bug::DeliversWithoutRenewal, ..ONE_ATTEMPT }), Some(RELEASED));
    assert_eq!(
        explore(Config { bug: Bug::StopsBeforeCopiesExpire, ..ONE_ATTEMPT }),
        Some(STRANDED)
    );
}
