use super::*;

const DECLINED: Cause = Cause::Status(400);
const CRASHED: Cause = Cause::Status(500);

fn at(second: u64) -> Timestamp {
    Timestamp::from_millis(second * 1000)
}

/// A process that has one failure each second from `start` on, by cause and caller.
fn process(
    succeeded: Option<u64>,
    start: u64,
    failures: impl IntoIterator<Item = (Cause, u16)>,
) -> Report {
    let mut run = Run { succeeded_at: succeeded.map(at), failures: Vec::new() };
    for (second, (cause, caller)) in (start..).zip(failures) {
        run.add(Failure { at: at(second), cause, caller });
    }
    let mut report = Report::new(0, String::new(), Timestamp::ZERO);
    report.operations.insert("pay".into(), [run.to_value()].into());
    report
}

fn outage(reports: &[Report]) -> Option<Outage> {
    Outage::all(reports.iter(), at(1000)).pop()
}

#[test]
fn long_outage_keeps_its_start_and_its_first_cause() {
    let failures = [(CRASHED, 1); 8].into_iter().chain([(Cause::NotSent, 1); 200]);
    let found = outage(&[process(None, 10, failures)]).unwrap();
    assert_eq!((found.since, found.last_failure), (at(10), at(217)));
    assert_eq!(found.causes, [CRASHED, Cause::NotSent]);
}

#[test]
fn errors_add_up_over_processes_until_any_of_them_succeeds() {
    let failing = || process(Some(1), 10, [(CRASHED, 1); 3]);
    assert_eq!(outage(&[failing()]), None);
    assert!(outage(&[failing(), failing()]).is_some());
    assert_eq!(outage(&[failing(), failing(), process(Some(20), 0, [])]), None);

    assert!(outage(&[failing(), failing(), process(Some(90_000), 0, [])]).is_some());

    let later = outage(&[process(None, 10, [(CRASHED, 1); 12]), process(Some(15), 0, [])]);
    assert_eq!(later.unwrap().since, at(16));
}

#[test]
fn rejections_need_an_earlier_success_and_several_callers() {
    let of_callers = |count: u16| (0..182).map(move |n| (DECLINED, n % count));
    assert!(outage(&[process(Some(1), 10, of_callers(4))]).is_some());
    assert_eq!(outage(&[process(None, 10, of_callers(50))]), None);

    // One caller looks different to each gateway.
    let gateways = [1, 2, 3, 4, 5].map(|caller| process(Some(1), 10, [(DECLINED, caller); 50]));
    assert_eq!(outage(&gateways), None);

    let then_one_busy = |others| of_callers(4).take(others).chain([(DECLINED, 0); 500]);
    assert_eq!(outage(&[process(Some(1), 10, then_one_busy(4))]), None);
    assert!(outage(&[process(Some(1), 10, then_one_busy(12))]).is_some());
}

#[test]
fn outage_without_further_requests_is_forgotten() {
    let reports = [process(None, 10, [(CRASHED, 1); 5])];
    assert_eq!(Outage::all(reports.iter(), at(15).plus(RETENTION)), []);
}
