use tokio::time::advance;

use super::*;
use crate::config::process::upstream::UpstreamSettings;
use crate::gateway::upstream::pool::Pool;

/// Eight requests a second.
const TICK: Duration = Duration::from_millis(125);

fn service(replicas: usize) -> Upstream {
    let urls = vec!["http://127.0.0.1".parse().unwrap(); replicas];
    let pool = Arc::new(Pool::new(Default::default(), 1, 0, Arc::new(|| Duration::ZERO)));
    Upstream::start("", &UpstreamSettings { urls, ..Default::default() }, &pool)
}

fn caller(service: &Upstream, caller: usize) -> Upstream {
    service.clone().with_source(Source::new(caller, "pay"), Protection::Keyed)
}

impl Upstream {
    fn admits_new_key(&self) -> bool {
        !self.clone().note_new_key() || self.admit_as_trial(false).is_ok()
    }
}

/// Simulates a new key, given each replica's status. Returns `None` if it is refused.
async fn pay(upstream: &Upstream, statuses: &[u16]) -> Option<u16> {
    advance(TICK).await;
    let upstream = &mut upstream.clone();
    if upstream.note_new_key() {
        upstream.admit(None).await.ok()?;
    }
    let replica = upstream.ranked().remove(0);
    let (_request, status) = (replica.health.begin(), statuses[replica.index]);
    let effect = if matches!(status, 401 | 429) { Effect::Unknown } else { Effect::Store };
    Report { upstream, replica: Some(replica) }.responded(status, effect);
    Some(status)
}

/// Sends 15 seconds of traffic, and counts the failed and the refused requests.
async fn traffic(callers: impl Fn(usize) -> Upstream, statuses: &[u16]) -> (usize, usize) {
    let (mut failed, mut refused) = (0, 0);
    for number in 0..120 {
        let status = pay(&callers(number), statuses).await;
        failed += usize::from(status >= Some(401));
        refused += usize::from(status.is_none());
    }
    (failed, refused)
}

#[tokio::test(start_paused = true)]
async fn failing_replica_is_ejected_until_a_trial_succeeds() {
    for callers in [1, 2, 3, 1000] {
        let service = service(2);
        let _pending = service.replicas[1].health.begin();
        let callers = |number| caller(&service, number % callers);
        let (failed, refused) = traffic(callers, &[500, 201]).await;
        assert!(failed <= 8 && refused == 0, "{failed} {refused}");
        traffic(callers, &[200, 201]).await;
        assert_eq!(pay(&callers(0), &[200, 201]).await, Some(200));
    }
}

#[tokio::test(start_paused = true)]
async fn last_replica_is_never_ejected() {
    let upstream = service(3);
    let ejected = || upstream.replicas.iter().filter(|it| upstream.is_ejected(it)).count();
    traffic(|_| upstream.clone(), &[500, 500, 500]).await;
    assert_eq!(ejected(), 0);
    for last in [200, 500] {
        traffic(|_| upstream.clone(), &[500, 500, last]).await;
        assert_eq!(ejected(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn bad_requests_eject_a_replica_only_for_their_caller() {
    let service = service(2);
    let anonymous = |it| service.clone().with_source(Source::new(it, "pay"), service.protection);
    traffic(anonymous, &[500, 200]).await;
    assert!(!caller(&service, 1).is_ejected(&service.replicas[0]));
    traffic(|_| caller(&service, 0), &[500, 200]).await;
    assert!(caller(&service, 0).is_ejected(&service.replicas[0]));
    assert!(!caller(&service, 1).is_ejected(&service.replicas[0]));
}

#[tokio::test(start_paused = true)]
async fn failing_service_gets_only_trials_until_one_succeeds() {
    for callers in [1, 2, 5, 1000] {
        let service = service(2);
        let callers = |number| caller(&service, number % callers);
        let (failed, _) = traffic(callers, &[503, 503]).await;
        assert!((10..20).contains(&failed), "{failed}");
        let (_, refused) = traffic(callers, &[201, 201]).await;
        assert!(refused <= 15 * 8, "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn trials_become_rarer_as_an_outage_lasts() {
    let service = service(1);
    let mut failed_by_minute = Vec::new();
    for _ in 0..12 {
        let mut failed = 0;
        for _ in 0..4 {
            failed += traffic(|number| caller(&service, number % 40), &[500]).await.0;
        }
        failed_by_minute.push(failed);
    }
    assert!(failed_by_minute[0] <= 40, "{failed_by_minute:?}");
    assert!((1..=3).contains(&failed_by_minute[11]), "{failed_by_minute:?}");
}

fn set_checks(service: &Upstream, has_passed: bool) {
    let health = &service.replicas[0].health;
    health.note_check(Instant::now(), has_passed);
    health.checked(has_passed, &"status");
}

/// Sends eight keys a second, and returns the second in which each admitted one was sent.
async fn seconds_of_sent_keys(callers: impl Fn(usize) -> Upstream, seconds: usize) -> Vec<usize> {
    let mut sent = Vec::new();
    for number in 0..8 * seconds {
        if pay(&callers(number), &[500]).await.is_some() {
            sent.push(number / 8);
        }
    }
    sent
}

#[tokio::test(start_paused = true)]
async fn api_that_is_down_gets_a_trial_after_a_second_and_then_every_fifteen() {
    let cases: [fn(&Upstream, usize) -> Upstream; 3] = [
        |service, _| caller(service, 0),
        caller,
        |service, number| unlisted(service, &format!("/orders/{number}/pay")),
    ];
    for case in cases {
        let service = service(1);
        set_checks(&service, false);
        let sent = seconds_of_sent_keys(|number| case(&service, number), 50).await;
        assert_eq!(sent, [0, 1, 16, 31, 46]);
        assert_eq!(case(&service, 1000).admit(None).await, Err(SECOND));
    }
}

#[tokio::test(start_paused = true)]
async fn checks_that_failed_before_a_success_are_not_believed() {
    let upstream = caller(&service(1), 0);
    set_checks(&upstream, false);
    for status in [201, 500, 500, 201] {
        assert_eq!(pay(&upstream, &[status]).await, Some(status));
    }
}

#[tokio::test(start_paused = true)]
async fn tripped_route_gets_a_trial_as_soon_as_its_api_is_up() {
    let service = service(1);
    let callers = |number| caller(&service, number);
    seconds_of_sent_keys(callers, 20).await;
    set_checks(&service, false);
    assert_eq!(seconds_of_sent_keys(|number| callers(1000 + number), 2).await, [0; 0]);

    set_checks(&service, true);
    assert_eq!(callers(2000).admit(None).await, Ok(()));
    assert_eq!(callers(2001).admit(None).await, Err(SECOND), "that trial is still running");
}

#[tokio::test(start_paused = true)]
async fn flapping_probe_gets_one_trial_a_second() {
    let upstream = caller(&service(1), 0);
    seconds_of_sent_keys(|_| upstream.clone(), 2).await;
    let mut trials = 0;
    for _ in 0..80 {
        advance(TICK).await;
        for is_down in [true, false] {
            trials += usize::from(upstream.admit_as_trial(is_down).is_ok());
        }
    }
    assert_eq!(trials, 10);
}

#[tokio::test(start_paused = true)]
async fn success_that_was_sent_before_a_503_does_not_end_the_probing() {
    let service = service(1);
    let mut earlier = caller(&service, 0);
    assert!(!earlier.note_new_key());
    pay(&caller(&service, 1), &[503]).await;
    earlier.succeeded(&service.replicas[0]);
    assert_eq!(earlier.admit_as_trial(true), Err(SECOND));

    pay(&caller(&service, 2), &[201]).await;
    assert!(!earlier.note_new_key());
}

#[tokio::test(start_paused = true)]
async fn refusal_names_the_time_until_the_next_trial() {
    let mut upstream = caller(&service(1), 0);
    seconds_of_sent_keys(|_| upstream.clone(), 20).await;
    let wait = upstream.admit(None).await.unwrap_err();
    assert!(wait > 2 * SECOND, "{wait:?}");
    advance(wait - TICK).await;
    assert_eq!(upstream.admit(None).await, Err(TICK));
    advance(TICK).await;
    assert_eq!(upstream.admit(None).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn blocked_429_refuses_its_caller_and_others_only_if_many_get_it() {
    for (callers, is_other_admitted) in [(1, true), (3, true), (1000, false)] {
        let service = service(2);
        let (blocked, _) = traffic(|number| caller(&service, number % callers), &[429; 2]).await;
        assert!((9..20).contains(&blocked), "{callers}: {blocked}");
        assert_eq!(caller(&service, 1000).admits_new_key(), is_other_admitted, "{callers}");
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_401s_of_strangers_refuse_nobody_else() {
    let service = service(1);
    assert_eq!(traffic(|number| caller(&service, number), &[401]).await, (120, 0));
    assert!(traffic(|_| caller(&service, 0), &[401]).await.1 > 0);
}

#[tokio::test(start_paused = true)]
async fn callers_of_one_identity_shut_out_no_other_identity() {
    let service = service(1);
    let user = |number: usize| {
        let source = Source::new(0_usize, "pay").sent_by(number);
        service.clone().with_source(source, Protection::Keyed)
    };
    assert!(traffic(user, &[500]).await.1 > 0);
    assert!((0..10).all(|_| caller(&service, 1).admits_new_key()));
}

#[tokio::test(start_paused = true)]
async fn end_of_a_wait_for_a_late_response_is_no_further_failure() {
    let service = service(1);
    for _ in 1..ROUTE_OUTAGE.failures {
        let mut upstream = caller(&service, 0);
        upstream.expect_late_response();
        let sender = upstream.clone();
        let report = Report { upstream: &sender, replica: Some(Arc::clone(&service.replicas[0])) };
        upstream.note_timeout();
        advance(SECOND).await;
        drop(report);
    }
    assert!((0..10).all(|_| caller(&service, 0).admits_new_key()));
}

#[tokio::test(start_paused = true)]
async fn bad_requests_shut_out_no_other_caller_or_operation() {
    let service = service(1);
    pay(&caller(&service, 1), &[500]).await;
    assert!(traffic(|_| caller(&service, 0), &[500]).await.1 > 0);
    let refund = service.clone().with_source(Source::new(0_usize, "refund"), Protection::Keyed);
    for other in [caller(&service, 1), caller(&service, 2), refund] {
        assert!((0..10).all(|_| other.admits_new_key()));
    }
}

#[tokio::test(start_paused = true)]
async fn invented_credentials_do_not_shut_out_a_successful_caller() {
    let service = service(1);
    pay(&caller(&service, 0), &[201]).await;
    assert!(traffic(|number| caller(&service, number + 1), &[500]).await.1 > 0);
    assert!((0..10).all(|_| caller(&service, 0).admits_new_key()));
}

#[tokio::test(start_paused = true)]
async fn bad_caller_cannot_take_every_trial_after_an_outage() {
    let service = service(1);
    traffic(|number| caller(&service, number % 3), &[503]).await;
    let mut statuses = Vec::new();
    for _ in 0..6 {
        traffic(|_| caller(&service, 0), &[500]).await;
        statuses.push(pay(&caller(&service, 1), &[201]).await);
    }
    assert!(statuses.contains(&Some(201)));
}

#[tokio::test(start_paused = true)]
async fn outage_is_forgotten_without_traffic() {
    let upstream = caller(&service(1), 0);
    traffic(|_| upstream.clone(), &[503]).await;
    advance(Duration::from_secs(17)).await;
    assert!((0..10).all(|_| upstream.admits_new_key()));
}

#[tokio::test(start_paused = true)]
async fn failures_that_use_up_no_key_refuse_nothing() {
    let keyed = caller(&service(1), 0);
    let resumable = keyed.clone().with_source(keyed.source, Protection::Resumable);
    assert_eq!(traffic(|_| resumable.clone(), &[503]).await, (120, 0));
    for _ in 0..20 {
        advance(TICK).await;
        keyed.failed(&keyed.replicas[0], Failure::Unavailable, Effect::Release);
        assert!(keyed.admits_new_key());
    }
}

fn unlisted(service: &Upstream, path: &str) -> Upstream {
    service.clone().with_source(Source::new(0_usize, "").at(path), Protection::Keyed)
}

/// Like [`traffic`], while the same caller succeeds on `/carts` at every replica.
async fn beside_carts(payments: impl Fn(usize) -> Upstream, statuses: &[u16]) -> (usize, usize) {
    let carts = unlisted(&payments(0), "/carts");
    let mut results = Vec::new();
    for number in 0..120 {
        results.push(pay(&payments(number), statuses).await);
        assert!(carts.admits_new_key());
        carts.replicas.iter().for_each(|replica| carts.succeeded(replica));
    }
    let failed = results.iter().filter(|status| **status >= Some(500)).count();
    (failed, results.iter().filter(|status| status.is_none()).count())
}

#[tokio::test(start_paused = true)]
async fn working_route_does_not_hide_a_replica_that_fails_another() {
    let service = service(2);
    let _pending = service.replicas[1].health.begin();
    let with_id = |number| unlisted(&service, &format!("/v1/orders/{number}/pay"));
    assert_eq!(beside_carts(|_| caller(&service, 0), &[500, 201]).await, (6, 0));
    assert_eq!(beside_carts(with_id, &[500, 201]).await, (6, 0));
    assert!(!unlisted(&service, "/carts").is_ejected(&service.replicas[0]));
}

#[tokio::test(start_paused = true)]
async fn working_route_neither_hides_nor_shares_the_outage_of_another() {
    let service = service(2);
    for failing in [caller(&service, 0), unlisted(&service, "/reports")] {
        let (failed, _) = beside_carts(|_| failing.clone(), &[503, 503]).await;
        assert!((10..20).contains(&failed), "{failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn distinct_paths_are_refused_only_in_a_long_outage_of_the_service() {
    let service = service(1);
    let order = |number| unlisted(&service, &format!("/orders/{number}/pay"));
    assert_eq!(beside_carts(order, &[503]).await, (120, 0));
    let (failed, _) = traffic(order, &[503]).await;
    assert!((30..45).contains(&failed), "{failed}");
    assert!((0..10).all(|_| unlisted(&service, "/refunds").admits_new_key()));
}

#[tokio::test(start_paused = true)]
async fn flood_of_failing_paths_does_not_displace_a_failing_route() {
    let service = service(1);
    let payment = caller(&service, 0);
    while pay(&payment, &[503]).await.is_some() {}
    for number in 0..1000 {
        unlisted(&service, &format!("/{number}")).lost_key(Failure::Error);
    }
    unlisted(&service, "/carts").succeeded(&service.replicas[0]);
    assert!(!payment.admits_new_key());
}
