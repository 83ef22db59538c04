//! Tests when a lease is renewed, and how long a failed request to the shard pauses.

use super::Life;
use super::life::{BEGUN, LEASE, grant, stored};
use crate::execution::retry::RetryLoop;
use crate::execution::{Action, HEARTBEAT, Upstream};
use crate::time::Millis;

fn with_heartbeat() -> Life {
    let mut life = Life::granted(1);
    life.execution.has_heartbeat = true;
    life.execution.renew_until_stored();
    life.upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
    life
}

#[test]
fn heartbeat_renews_a_running_request_sooner() {
    let mut life = with_heartbeat();
    life.sleep();
    life.renews();
    assert_eq!(life.now, BEGUN + HEARTBEAT.get());
}

#[test]
fn heartbeat_ends_once_the_completion_is_submitted() {
    let mut life = with_heartbeat();
    life.on_response(201, stored(201));
    life.completes();
    life.sleep();
    life.renews();
    assert_eq!(life.now, BEGUN + LEASE / 3);
}

#[test]
fn renewal_is_due_only_before_max_execution_ends() {
    let is_due = |max_execution| {
        let mut execution = Life::granted(1).execution;
        execution.claim.terms.max_execution = Millis::new(max_execution);
        execution.begin_lease(grant(), Millis::new(BEGUN)).due_at().is_some()
    };
    assert!(is_due(LEASE / 3 + 1));
    assert!(!is_due(LEASE / 3));
}

#[test]
fn pause_doubles_six_times_even_if_a_longer_one_is_allowed() {
    let mut retry = RetryLoop::sent(0);
    let pauses = [(); 8].map(|()| {
        retry.failed(Millis::ZERO, Millis::from_secs(60));
        retry.due_at().unwrap().get()
    });
    assert_eq!(pauses, [50, 100, 200, 400, 800, 1600, 3200, 3200]);
}
