//! Runs a backlog of one operation in simulated time.

use super::*;

const BACKLOG: u64 = 1000;

/// The requests of a run are numbered from the oldest.
struct Run {
    seconds: u64,
    finished_steps: fn(u64) -> u32,
    conclusion: fn(u64) -> Conclusion,
    is_woken: bool,
    is_overloaded: bool,
}

const OUTAGE: Run = Run {
    seconds: 10,
    finished_steps: |_| 0,
    conclusion: |_| Conclusion::Failed,
    is_woken: false,
    is_overloaded: false,
};
const RECOVERY: Run = Run { conclusion: |_| Conclusion::Finished, ..OUTAGE };

struct Start {
    request: u64,
    at: Millis,
}

impl Run {
    fn candidate(&self, request: u64) -> Candidate {
        Candidate {
            name: RecordName::from_bytes(request.to_be_bytes().into()),
            fence: Fence::new(0, 1),
            kind: Kind {
                operation: String::new(),
                cause: Cause::Incomplete,
                finished_steps: (self.finished_steps)(request),
                obstacle: None,
                is_woken: self.is_woken,
            },
            since: Timestamp::from_millis(request),
            is_due: true,
        }
    }

    fn starts(&self) -> Vec<Start> {
        self.starts_beside(|_, _| {})
    }

    /// `live_traffic` uses the budget in each millisecond, before the scheduler does.
    fn starts_beside(
        &self,
        mut live_traffic: impl FnMut(&mut OperationState, Millis),
    ) -> Vec<Start> {
        let mut scheduler = Scheduler::new(1);
        let mut operation = OperationState::default();
        let mut starts = Vec::new();
        scheduler.refresh((0..BACKLOG).map(|request| self.candidate(request)).collect());

        for now in (0..self.seconds * 1000).map(Millis::new) {
            live_traffic(&mut operation, now);
            let withdraw = |_: &str| operation.withdraw_for_background(now);
            if let Some(candidate) = scheduler.start(now, self.is_overloaded, withdraw) {
                let request = candidate.since.as_millis();
                scheduler.conclude(&candidate.kind, (self.conclusion)(request), &mut operation);
                starts.push(Start { request, at: now });
            }
        }
        starts
    }

    fn sends(&self, request: u64) -> bool {
        self.starts().iter().any(|start| start.request == request)
    }
}

#[test]
fn failing_group_is_tried_once_a_second_whatever_other_requests_earn() {
    assert_eq!(OUTAGE.starts().len(), 10);
    assert_eq!(OUTAGE.starts_beside(|operation, _| operation.deposit_for_background(1)).len(), 10);
}

#[test]
fn backlog_drains_at_an_even_pace() {
    let starts = RECOVERY.starts();
    assert_eq!(starts.len() as u64, BACKLOG);
    assert!(starts.windows(2).all(|pair| pair[1].at == pair[0].at.plus(SPACING)));
}

#[test]
fn overloaded_gateway_starts_one_attempt_a_second() {
    assert_eq!(Run { is_overloaded: true, ..RECOVERY }.starts().len(), 10);
}

#[test]
fn requests_that_always_fail_hold_no_others_back() {
    assert!(Run { seconds: 2, ..OUTAGE }.sends(BACKLOG - 1), "the newest one");

    let finished_steps = |request| u32::from(request == 7);
    assert!(Run { seconds: 1, finished_steps, ..OUTAGE }.sends(7), "one at another step");

    let conclusion =
        |request| if request % 3 == 0 { Conclusion::Finished } else { Conclusion::Failed };
    assert_eq!(Run { seconds: 30, conclusion, ..OUTAGE }.starts().len() as u64, BACKLOG);
}

#[test]
fn waiting_clients_and_every_group_share_one_budget() {
    let run = Run { seconds: 60, finished_steps: |request| request as u32 % 20, ..OUTAGE };
    let mut foreground = 0;
    let resend = |operation: &mut OperationState, now| {
        foreground += usize::from(operation.withdraw(now));
    };
    let background = run.starts_beside(resend).len();

    // The budget holds ten resends, and regains one a second.
    assert!(foreground + background <= 10 + 60, "{foreground} and {background}");
    assert!(background >= 10, "waiting clients starve the backlog");
    assert!(foreground > 2 * background, "the backlog starves waiting clients");
}

#[test]
fn unsent_and_woken_requests_cost_nothing() {
    for run in [
        Run { conclusion: |_| Conclusion::Overtaken, ..OUTAGE },
        Run { conclusion: |_| Conclusion::Postponed(Obstacle::CredentialRejected), ..OUTAGE },
        Run { is_woken: true, ..OUTAGE },
    ] {
        assert_eq!(run.starts().len() as u64, BACKLOG);
    }
}

#[test]
fn attempts_that_hang_are_bounded() {
    let run = Run { is_woken: true, finished_steps: |request| request as u32 % 5, ..OUTAGE };
    let mut scheduler = Scheduler::new(1);
    scheduler.refresh((0..BACKLOG).map(|request| run.candidate(request)).collect());
    let starts = (0..10_000).filter_map(|now| scheduler.start(Millis::new(now), false, |_| true));
    assert_eq!(starts.count() as u64, RUNNING_MAX);
}
