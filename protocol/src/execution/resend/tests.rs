//! Runs many requests of one operation against the real shard rules, in simulated time.

mod answers;
mod backups;
mod detours;
mod operation;
mod script;
mod timing;

use std::collections::BTreeMap;

use super::*;
use crate::decide::{Context, RecordChange};
use crate::execution::Disposition;
use crate::journal::fixtures::{PINNED, bound, from_gateway};
use crate::journal::{Expectation, JournalClaim};
use crate::record::{OnUnknown, Retention};
use crate::response::{StoredBody, StoredResponse};
use crate::stored::StoredRequest;
use crate::{CommandOutput, Fingerprint, Record, RecordName, RecordPolicy, Timestamp, decide};

const MINUTE: u64 = 60_000;

/// What the API does with an attempt.
#[derive(Clone, Copy)]
enum Api {
    SucceedsAfter(u64),
    /// Responds without a marker, with this status and `Retry-After`.
    Fails(u16, u64),
    /// Responds with this status, and this marker of a required journal.
    Misses(u16, &'static str),
    /// Breaks this and every other running attempt.
    Crashes,
    Freezes,
    Refuses,
}

#[derive(Default)]
struct World {
    now: u64,
    serial: u64,
    responds_early: bool,
    stores: bool,
    /// Releases fail until this time.
    releases_from: u64,
    operation: OperationState,
    records: BTreeMap<u64, Record>,
    /// The key and machine of each client request.
    requests: Vec<(u64, Resender)>,
    events: BTreeMap<(u64, u64), (usize, Input)>,
    /// Each has a key and a time.
    sends: Vec<(u64, u64)>,
    answers: Vec<(u64, u64, ClientResponse)>,
}

/// Runs client requests, each a key and a time, against an API that gets the same.
fn run(has_journal: Option<bool>, clients: &[(u64, u64)], api: impl Fn(u64, u64) -> Api) -> World {
    let (mut world, mut clients) = (World::default(), clients.to_vec());
    world.operation.has_journal = has_journal;
    clients.sort_by_key(|it| it.1);
    for (key, at) in clients {
        world.run_until(at, &api);
        world.request(key, &api);
    }
    world.run_until(10 * MINUTE, &api);
    assert!(world.requests.iter().all(|it| it.1.stage == Stage::Finished));
    assert_eq!(world.answers.len(), world.requests.len());
    world
}

fn response(status: u16, disposition: Disposition, retry_after: u64) -> Input {
    let marker = (status == 201).then(|| format!("complete; database=\"{PINNED}\""));
    let progress = bound(Access::Always).expectation().read(status, marker.as_deref(), None);
    let response = Upstream::Answered { status, disposition };
    Input::Response { response, progress, retry_after: Millis::from_secs(retry_after) }
}

impl World {
    fn identity(&mut self) -> (ShardPosition, HolderId, Token) {
        self.serial += 1;
        let seen =
            ShardPosition { epoch: 0, index: self.serial, time: Timestamp::from_millis(self.now) };
        (seen, HolderId::of(b"", &self.serial.to_be_bytes()), Token::new([0; 16]))
    }

    fn claim(&mut self, key: u64) -> Claim {
        let (name, minute) =
            (RecordName::from_bytes(key.to_be_bytes().into()), Millis::new(MINUTE));
        let (seen, holder, token) = self.identity();
        let request =
            self.stores.then(|| StoredRequest { resume_for: minute, ..Default::default() });
        let journal = JournalClaim {
            key: JournalClaim::new(&name, minute).key,
            limits_crashes: true,
            request,
            access: Access::Always,
            ..from_gateway(PINNED)
        };
        let (retention, on_unknown) = (Retention::Forever, OnUnknown::FailClosed);
        let mut claim = Claim {
            name,
            seen,
            holder,
            token,
            journal: Some(Box::new(journal)),
            naming: 0,
            keeps_attempts: true,
            caller_tag_bytes: 0,
            lookup_max_age: None,
            operation: None,
            print: Fingerprint { version: 1, digest: [1; 32] }.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            lease: Millis::from_secs(10),
            terms: RecordPolicy {
                retention,
                on_unknown,
                max_execution: minute,
                expires_unknown: false,
            },
        };
        claim.print.set_details(vec![1]).unwrap();
        claim
    }

    fn request(&mut self, key: u64, api: &dyn Fn(u64, u64) -> Api) {
        let claim = self.claim(key);
        let (answer_within, seed) = (Millis::from_secs(30), self.serial ^ self.now);
        let schedule = Schedule {
            answer_within,
            resend_for: Millis::new(MINUTE),
            responds_early: self.responds_early,
            seed,
        };
        let (resender, outputs) = Resender::begin(claim, schedule, Millis::new(self.now));
        self.requests.push((key, resender));
        outputs.into_iter().for_each(|it| self.perform(self.requests.len() - 1, it, api));
    }

    fn run_until(&mut self, end: u64, api: &dyn Fn(u64, u64) -> Api) {
        while let Some(next) = self.events.first_entry().filter(|it| it.key().0 <= end) {
            let ((now, _), (id, input)) = next.remove_entry();
            let resender = &mut self.requests[id].1;
            let timer = resender.wake_at();
            let outputs = resender.handle(Millis::new(now), input, &mut self.operation);
            self.now = now;
            if let Some(at) = resender.wake_at().filter(|at| Some(*at) != timer) {
                self.after(at.get() - now, id, Input::Attempt(Event::Wake));
            }
            outputs.into_iter().for_each(|it| self.perform(id, it, api));
        }
        self.now = end;
    }

    fn after(&mut self, millis: u64, id: usize, input: Input) {
        self.serial += 1;
        self.events.insert((self.now + millis, self.serial), (id, input));
    }

    fn perform(&mut self, id: usize, output: Output, api: &dyn Fn(u64, u64) -> Api) {
        let (key, upstream) = (self.requests[id].0, |it| Input::Attempt(Event::Upstream(it)));
        let Output::Attempt(action) = output else {
            let identity = self.identity();
            return self.after(0, id, Input::Prepared(Some(identity)));
        };
        self.sends.extend((action == Action::Send).then_some((key, self.now)));
        let input = match (action, api(key, self.now)) {
            (Action::Submit { number, command: Command::Release { .. } }, _)
                if self.now < self.releases_from =>
            {
                Input::Attempt(Event::Reply { number, reply: Err(Failure::Indefinite) })
            }
            (Action::Submit { number, command }, _) => {
                Input::Attempt(Event::Reply { number, reply: Ok(self.apply(id, command)) })
            }
            (Action::Connect { .. }, Api::Refuses) => upstream(Upstream::Unsent { pooled: false }),
            (Action::Connect { .. }, _) => upstream(Upstream::Ready),
            (Action::Send, Api::SucceedsAfter(millis)) => {
                let stored =
                    StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
                return self.after(millis, id, response(201, Disposition::Store(stored), 0));
            }
            (Action::Send, Api::Fails(status, wait)) => {
                response(status, Disposition::Unknown, wait)
            }
            (Action::Send, Api::Misses(status, marker)) => {
                let expected = Expectation { database: Some("a".into()), ..Expectation::default() };
                Input::Response {
                    response: Upstream::Answered { status, disposition: Disposition::Unknown },
                    progress: expected.read(status, Some(marker), None),
                    retry_after: Millis::ZERO,
                }
            }
            (Action::Send, Api::Freezes) => Input::Frozen,
            (Action::Send, _) => {
                self.events.retain(|_, it| !matches!(it.1, Input::Response { .. }));
                return (0..self.requests.len())
                    .for_each(|id| self.after(0, id, upstream(Upstream::Broken)));
            }
            (Action::Answer(answer), _) => return self.answers.push((key, self.now, answer)),
            _ => return,
        };
        self.after(1, id, input);
    }

    fn apply(&mut self, id: usize, mut command: Command) -> CommandOutput {
        let basis @ ShardPosition { epoch, index, time: now } = self.identity().0;
        let ((key, resender), next_fence) = (&self.requests[id], Fence::new(0, index));
        if let Command::Unknown { cause, .. } = &mut command {
            *cause = resender.cause();
        }
        if let Command::Unknown { name, grant, .. } = &command
            && let Some(Progress::Missed(miss)) = resender.progress()
        {
            command = Command::Miss {
                name: name.clone(),
                grant: *grant,
                miss: miss.clone(),
                steps: None,
            };
        }
        let context =
            Context { now, index, epoch, next_fence, quarantine: None, claimable_from: 0 };
        let decision = decide(&context, self.records.get(key), &command);
        if let RecordChange::Put(record) = decision.next {
            self.records.insert(*key, record);
        }
        CommandOutput { outcome: decision.outcome, basis }
    }

    fn sends_of(&self, key: u64) -> Vec<u64> {
        self.sends.iter().filter(|it| it.0 == key).map(|it| it.1).collect()
    }

    fn stopped(&self) -> Vec<u64> {
        let records = self.records.iter().filter(|it| !it.1.generation().unwrap().is_resumable());
        records.map(|it| *it.0).collect()
    }

    fn is_completed(&self, key: u64) -> bool {
        matches!(self.records[&key].generation().unwrap().state, crate::record::State::Done { .. })
    }
}

#[test]
fn only_a_response_with_a_complete_marker_is_early() {
    for (shown, answers) in [(Progress::Marked(Marker::Complete), 1), (Progress::Unjournaled, 0)] {
        let mut world = World { responds_early: true, ..World::default() };
        let api = |_, _| Api::SucceedsAfter(100);
        world.request(1, &api);
        world.run_until(50, &api);
        for (_, input) in world.events.values_mut() {
            if let Input::Response { progress, .. } = input {
                *progress = shown.clone();
            }
        }
        // The completion takes another millisecond.
        world.run_until(world.sends[0].1 + 100, &api);
        assert_eq!(world.answers.len(), answers);
    }
}

#[test]
fn failing_operation_gets_under_five_times_its_load_and_then_drains() {
    // Eight keys a second, whose clients retry twice.
    let tries = |key| [0, 500, 1500].map(|after| (key, key * 125 + after));
    let api = |_, now| if now < MINUTE { Api::Fails(503, 0) } else { Api::SucceedsAfter(100) };
    let world = run(Some(true), &Vec::from_iter((0..480).flat_map(tries)), api);
    assert!(world.sends.iter().filter(|it| it.1 < MINUTE).count() < 5 * 480);
    assert!((80..480).all(|key| world.is_completed(key)));
    assert!(world.sends.iter().all(|it| it.1 < MINUTE + 10_000));
}

#[test]
fn retry_after_delays_the_resend_or_is_left_to_the_client() {
    for (seconds, resends, is_awaited) in [(5, 1, true), (45, 1, false), (120, 0, false)] {
        let api = |_, now| if now < 10 { Api::Fails(503, seconds) } else { Api::SucceedsAfter(1) };
        let world = run(Some(true), &[(0, 0)], api);
        assert_eq!(world.sends.len(), 1 + resends);
        assert!(world.sends[1..].iter().all(|it| it.1 > seconds * 1000));
        let (_, at, answer) = &world.answers[0];
        assert_eq!((*at > 10, *answer == ClientResponse::Own), (is_awaited, is_awaited));
    }
}

#[test]
fn crashing_request_slows_down_and_stops_however_often_its_client_retries() {
    for tries in [1, 600] {
        let clients = Vec::from_iter((0..tries).map(|n| (0, n * 100)));
        let world = run(Some(true), &clients, |_, _| Api::Crashes);
        let sends = world.sends_of(0);
        assert_eq!((sends.len(), world.stopped()), (5, vec![0]));
        assert!(sends[2] > 1250 && sends[4] > 8750, "{sends:?}");
    }
}

#[test]
fn requests_beside_a_crashing_one_finish() {
    let mut crashes = 0;
    for start in 0..100 {
        let clients = Vec::from_iter((0..30).map(|key| (key, start + key * 10)));
        let api = |key, _| if key == 29 { Api::Crashes } else { Api::SucceedsAfter(3000) };
        let world = run(Some(true), &clients, api);
        assert!((0..29).all(|key| world.is_completed(key)), "{start}");
        crashes += world.sends_of(29).len();
    }
    assert!(crashes < 700, "{crashes}");
}

#[test]
fn outage_behind_a_proxy_stops_no_request() {
    for (clients, api) in [(&[(0, 0)][..], Api::Fails(502, 0)), (&[(0, 0), (1, 500)], Api::Crashes)]
    {
        let world = run(Some(true), clients, |_, _| api);
        assert!(world.sends_of(0).len() > 5 && world.stopped().is_empty());
    }
}

#[test]
fn suspended_operation_resends_nothing() {
    let sends = |has_journal, api| run(has_journal, &[(0, 0)], |_, _| api).sends.len();
    let failures = [Api::Crashes, Api::Fails(502, 0), Api::Freezes, Api::Fails(500, 0)];
    assert!(failures.iter().all(|api| sends(None, *api) > 1));
    assert_eq!(failures.map(|api| sends(Some(false), api)), [1; 4]);

    let restarts = |_, now| match now {
        ..10 => Api::Crashes,
        10..20_000 => Api::Refuses,
        _ => Api::SucceedsAfter(1),
    };
    assert_eq!(run(None, &[(0, 0)], restarts).answers[0].2, ClientResponse::Own);
}

#[test]
fn stored_request_is_reported_as_unsent_only_after_its_release() {
    let unsent = ClientResponse::Unreachable { earlier_may_have_run: false };
    for (releases_from, expected) in [(5000, unsent), (MINUTE, ClientResponse::OutcomePending)] {
        let mut world = World { stores: true, releases_from, ..World::default() };
        world.request(1, &|_, _| Api::Refuses);
        world.run_until(2 * MINUTE, &|_, _| Api::Refuses);
        assert!(matches!(&world.answers[..], [(1, 5000.., answer)] if *answer == expected));
    }
}

#[test]
fn stored_request_leaves_the_gateway_with_its_client() {
    let mut world = World { stores: true, ..World::default() };
    world.operation.has_journal = Some(true);
    world.request(1, &|_, _| Api::Fails(503, 0));
    world.run_until(31_000, &|_, _| Api::Fails(503, 0));
    assert_eq!(world.answers, [(1, 30_000, ClientResponse::OutcomePending)]);
    assert_eq!(world.requests[0].1.stage, Stage::Finished);
    assert!(world.records[&1].awaits_attempt());
}

#[test]
fn third_unmarked_500_stops_the_request() {
    let world = run(Some(true), &[(0, 0)], |_, _| Api::Fails(500, 0));
    assert_eq!((world.sends.len(), world.stopped()), (3, vec![0]));
}

#[test]
fn status_502_is_no_crash_if_the_library_has_marked_it() {
    for marker in
        ["wrong-database; database=\"b\"", "incomplete; unstarted", "not-begun", "refused"]
    {
        let [with_502, with_503] =
            [502, 503].map(|status| run(Some(true), &[(0, 0)], |_, _| Api::Misses(status, marker)));
        assert!(with_503.sends.len() > 3, "{marker}");
        assert_eq!(with_502.sends, with_503.sends, "{marker}");
        assert_eq!(with_502.answers, with_503.answers, "{marker}");
    }
}
