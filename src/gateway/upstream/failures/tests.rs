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

/// Simulates a new key, given each replica's status. Returns `None` if it is refused.
async fn pay(upstream: &Upstream, statuses: &[u16]) -> Option<u16> {
    advance(TICK).await;
    let replica = upstream.admits_new_key().then(|| upstream.ranked().remove(0))?;
    let (_request, status) = (replica.health.begin(), statuses[replica.index]);
    Report { upstream, replica: Some(replica) }.responded(status, Effect::Store);
    Some(status)
}

/// Sends 15 seconds of traffic, and counts the failed and the refused requests.
async fn traffic(callers: impl Fn(usize) -> Upstream, statuses: &[u16]) -> (usize, usize) {
    let (mut failed, mut refused) = (0, 0);
    for number in 0..120 {
        let status = pay(&callers(number), statuses).await;
        failed += usize::from(status >= Some(500));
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

/// Whether a new key is refused because of its route's earlier failure. No probe is answered.
async fn is_refused_as_suspect(upstream: &Upstream) -> bool {
    let mut upstream = upstream.clone();
    upstream.admit(true);
    upstream.is_suspect && upstream.refuses_suspect(Default::default()).await
}

#[tokio::test(start_paused = true)]
async fn failing_checks_leave_one_trial_a_minute_after_a_blocked_key() {
    let upstream = caller(&service(1), 0);
    let health = &upstream.replicas[0].health;
    health.note_check(tokio::time::Instant::now(), false);
    health.checked(false, &"status 500");
    assert!(!is_refused_as_suspect(&upstream).await);

    upstream.note_blocked(Some(500));
    for _ in 0..2 {
        advance(Duration::from_secs(59)).await;
        assert!(is_refused_as_suspect(&upstream).await);
        advance(Duration::from_secs(1)).await;
        assert!(!is_refused_as_suspect(&upstream).await);
    }

    // A success shows that these checks say nothing about the route.
    upstream.succeeded(&upstream.replicas[0]);
    upstream.note_blocked(Some(500));
    assert!(!is_refused_as_suspect(&upstream).await);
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
        keyed.failed(&keyed.replicas[0], Effect::Release);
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
        unlisted(&service, &format!("/{number}")).failed(&service.replicas[0], Effect::Store);
    }
    unlisted(&service, "/carts").succeeded(&service.replicas[0]);
    assert!(!payment.admits_new_key());
}
