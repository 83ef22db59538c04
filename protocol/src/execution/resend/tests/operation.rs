//! Tests an operation's budget of resends, and which request it blames for a crash.

use super::*;

const OWN: [u8; 16] = [1; 16];
const OTHER: [u8; 16] = [2; 16];
const BAD_GATEWAY: Cause = Cause::UpstreamStatus(502);

/// Takes all that clients can get at `millis`, and counts it.
fn for_clients(operation: &mut OperationState, millis: u64) -> usize {
    (0..100).take_while(|_| operation.withdraw(Millis::new(millis))).count()
}

fn for_background(operation: &mut OperationState, millis: u64) -> usize {
    (0..100).take_while(|_| operation.withdraw_for_background(Millis::new(millis))).count()
}

/// Whether a lone trial that ends with `cause` is at fault, after crashes of these requests.
fn is_at_fault(crashed: &[[u8; 16]], cause: Cause) -> bool {
    let mut operation = OperationState::default();
    crashed.iter().for_each(|key| operation.note_crash(*key));
    let trial = operation.begin_trial(OWN);
    operation.end_trial(trial, Some(cause))
}

#[test]
fn budget_allows_a_burst_and_then_one_resend_a_second() {
    let operation = &mut OperationState::default();
    assert_eq!([0, 999, 1000, MINUTE].map(|at| for_clients(operation, at)), [10, 0, 1, 10]);
}

#[test]
fn only_a_finished_request_earns_resends() {
    let operation = &mut OperationState::default();
    for_clients(operation, 0);
    for (marker, earned) in [(Marker::Incomplete, 0), (Marker::Complete, 2)] {
        operation.note_response(&Progress::Marked(marker));
        assert_eq!(for_clients(operation, 0), earned);
    }
}

#[test]
fn background_attempts_leave_half_of_the_burst_to_clients() {
    let operation = &mut OperationState::default();
    assert_eq!((for_background(operation, 0), for_clients(operation, 0)), (5, 5));
}

#[test]
fn background_attempt_goes_ahead_of_clients_once_in_five_seconds() {
    let operation = &mut OperationState::default();
    for (at, allowed) in [(0, 1), (4999, 0), (5000, 1)] {
        for_clients(operation, at);
        assert_eq!(for_background(operation, at), allowed, "{at}");
    }
}

#[test]
fn background_attempts_save_a_bounded_surplus_for_each_other() {
    for (deposited, saved) in [(3, 3), (50, 16)] {
        let operation = &mut OperationState::default();
        operation.deposit_for_background(deposited);
        assert_eq!((for_background(operation, 0), for_clients(operation, 0)), (saved + 5, 5));
    }
}

#[test]
fn request_is_not_at_fault_while_others_crash_too() {
    assert!(is_at_fault(&[], Cause::Reset));
    assert!(is_at_fault(&[OWN, OWN], Cause::Reset));
    assert!(!is_at_fault(&[OTHER], Cause::Reset));
    assert!(!is_at_fault(&[OTHER, OWN], Cause::Reset));
}

#[test]
fn proxys_502_is_the_requests_fault_only_if_the_api_responded_before_it() {
    assert!(is_at_fault(&[], BAD_GATEWAY));
    assert!(!is_at_fault(&[OWN], BAD_GATEWAY));
}

#[test]
fn neither_of_two_overlapping_trials_is_at_fault() {
    let mut operation = OperationState::default();
    for trial in [OWN, OTHER].map(|key| operation.begin_trial(key)) {
        assert!(!operation.end_trial(trial, Some(Cause::Reset)));
    }
    let alone = operation.begin_trial(OWN);
    assert!(operation.end_trial(alone, Some(Cause::Reset)));
}
