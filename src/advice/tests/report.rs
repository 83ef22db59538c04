//! Which routes the report keeps, and which it marks.

use cluster::{Clock, SystemClock};
use http::Method;

use super::{LOCKED, NOW, policy, seen, site};
use crate::advice::counts::Counts;
use crate::advice::ledger::Ledger;
use crate::advice::routes::{PERIOD, ROWS_MAX, Table};
use crate::advice::sharing::{self, REPORT_BYTES_MAX};
use crate::problem::Code;
use crate::request::site::SiteRef;
use crate::schemes::ClusterPolicy;

fn count(table: &mut Table, policy: &ClusterPolicy, path: &str, change: impl FnOnce(&mut Counts)) {
    let settings = policy.matching(&Method::POST, path).settings;
    table.row(SiteRef::new(settings, None, "POST", path)).update(settings.digest, |counts| {
        counts.requests += 1;
        change(counts);
    });
}

fn count_request(table: &mut Table, policy: &ClusterPolicy, path: &str, is_unprotected: bool) {
    count(table, policy, path, |counts| counts.unprotected += u64::from(is_unprotected));
}

/// What another process makes of the reports of these.
fn shared(tables: &[&Table]) -> Ledger {
    let mut ledger = Ledger::default();
    for table in tables {
        ledger.merge(&sharing::to_values(&table.read(NOW), |_| false), true);
    }
    ledger
}

fn marked(ledger: &Ledger, policy: &ClusterPolicy) -> Vec<String> {
    let advice = ledger.advice(policy);
    let routes = ledger.report(policy, &advice).into_iter().filter(|route| route.needs_attention);
    routes.map(|route| route.site.path.clone()).collect()
}

#[test]
fn paths_share_a_row_only_if_they_have_one_site() {
    let policy = policy("");
    let mut table = Table::default();
    for path in ["/users/%61nn/pay", "/users/7/pay", "/users/8/pay", "/users/9:close/pay"] {
        count_request(&mut table, &policy, path, false);
    }
    let rows =
        table.read(NOW).into_iter().map(|(site, counts)| (site.path, counts.total().requests));
    let expected = [("/users/ann/pay", 1), ("/users/{id}/pay", 2), ("/users/{id}:close/pay", 1)];
    assert_eq!(Vec::from_iter(rows), expected.map(|(path, count)| (path.to_owned(), count)));
}

#[test]
fn flood_of_paths_is_bounded_and_loses_no_count() {
    let policy = policy("[[operation]]\nmatch = 'POST /pay'");
    let mut table = Table::default();
    count_request(&mut table, &policy, "/basket", true);
    for number in 0..1000 {
        let version = format!("/a-long-path-that-a-scanner-has-made-up/v{number}");
        count_request(&mut table, &policy, &version, false);
    }
    count_request(&mut table, &policy, "/pay", true);
    table.upkeep(NOW);
    count_request(&mut table, &policy, "/later", true);
    let local = table.read(NOW);
    assert!(local.len() <= ROWS_MAX + 2);

    let values = sharing::to_values(&local, |_| false);
    assert!(values.keys().map(String::len).sum::<usize>() < REPORT_BYTES_MAX + 1024);
    let mut shared = Ledger::default();
    assert!(shared.merge(&values, true) && !shared.merge(&[].into(), true));
    assert!(shared.routes.len() < local.len());
    assert_eq!(shared.routes.values().map(|counts| counts.total().requests).sum::<u64>(), 1003);
    for path in ["/basket", "/pay", "/later"] {
        assert_eq!(shared.routes[&site(&policy, path)].total().unprotected, 1, "{path}");
    }

    table.upkeep(NOW.plus(PERIOD));
    assert!(table.read(NOW).contains_key(&site(&policy, "/pay")));
    table.upkeep(NOW.plus(PERIOD.times(2)));
    assert!(table.read(NOW).is_empty());
}

#[test]
fn listed_route_without_a_finding_outranks_strays_that_have_one() {
    let policy = policy("[[operation]]\nmatch = 'POST /payments'\nmoney = true");
    let mut table = Table::default();
    count_request(&mut table, &policy, "/payments", false);
    for number in 0..300 {
        count_request(&mut table, &policy, &format!("/a-path-that-is-made-up/v{number}"), true);
    }

    let routes = shared(&[&table]).routes;
    assert!(routes.len() < ROWS_MAX && routes.contains_key(&site(&policy, "/payments")));
}

#[test]
fn route_without_keys_is_shared_beside_hundreds_of_healthy_listed_ones() {
    let paths = Vec::from_iter((0..300).map(|number| format!("/a-route-of-the-api/v{number}")));
    let listed = paths.iter().map(|path| format!("[[operation]]\nmatch = 'POST {path}'\n"));
    let policy = policy(&String::from_iter(listed));
    let mut table = Table::default();
    for path in &paths {
        count_request(&mut table, &policy, path, path.ends_with("299"));
    }
    count_request(&mut table, &policy, "/unlisted", true);
    assert_eq!(marked(&shared(&[&table]), &policy), ["/a-route-of-the-api/v299", "/unlisted"]);
}

#[test]
fn outage_marks_a_route_until_any_process_has_served_it() {
    let policy = policy("");
    let [mut failing, mut working] = [(); 2].map(|()| Table::default());
    for (path, code) in [
        ("/moved", Code::UpstreamUnreachable),
        ("/moved", Code::ShardUnavailable),
        ("/down", Code::UpstreamUnreachable),
        ("/reused", Code::KeyReused),
    ] {
        count(&mut working, &policy, path, Counts::note_execution);
        count(&mut failing, &policy, path, |counts| counts.count_refusal(code));
    }
    assert_eq!(marked(&shared(&[&failing, &working]), &policy).len(), 3);

    // The counts have times in milliseconds.
    let failed_at = SystemClock.wall();
    while SystemClock.wall() == failed_at {
        std::hint::spin_loop();
    }
    for path in ["/moved", "/reused"] {
        count(&mut working, &policy, path, Counts::note_execution);
    }
    count(&mut working, &policy, "/down", Counts::note_replay);
    let ledger = shared(&[&failing, &working]);
    assert_eq!(marked(&ledger, &policy), ["/down", "/reused"]);
    assert_eq!(ledger.routes[&site(&policy, "/moved")].total().refusals.len(), 2);
}

#[test]
fn only_a_change_of_its_own_settings_unmarks_a_route() {
    let text = "[[operation]]\nmatch = 'POST /v1/{id}'\n\
        [[operation]]\nmatch = 'POST /v1/{*rest}'\nwait = '1s'\n";
    let refuse = |table: &mut Table, policy: &ClusterPolicy| {
        count(table, policy, "/v1/a/b", |counts| counts.count_refusal(Code::KeyReused));
    };
    let mut table = Table::default();
    refuse(&mut table, &policy(text));

    let admin = format!("[[admin]]\nname = 'a'\nrole = 'viewer'\ntoken_sha256 = '{:064}'", 1);
    for (added, is_marked) in [
        ("# a comment", true),
        (&admin, true),
        ("[[operation]]\nmatch = 'POST /other'", true),
        ("[defaults]\nwait = '2s'", true),
        ("[defaults]\nrequired = true", false),
        ("[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'", false),
        ("required = true", false),
    ] {
        let changed = policy(&format!("{text}{added}"));
        assert_eq!(!marked(&shared(&[&table]), &changed).is_empty(), is_marked, "{added}");
    }

    // Many versions lose no count, and each is marked by its own requests.
    for seconds in 2..9 {
        let changed = policy(&text.replace("1s", &format!("{seconds}s")));
        assert!(marked(&shared(&[&table]), &changed).is_empty());
        refuse(&mut table, &changed);
        let ledger = shared(&[&table]);
        assert_eq!(marked(&ledger, &changed), ["/v1/{*rest}"]);
        assert_eq!(ledger.routes[&site(&changed, "/v1/a/b")].total().requests, seconds);
    }
}

#[test]
fn open_question_outlasts_a_change_but_marks_nothing() {
    let ledger = seen(&policy(""), LOCKED, 0);
    assert_eq!(marked(&ledger, &policy("")).len(), 1);

    let changed = policy("[defaults]\nwait = '1s'");
    assert_eq!((ledger.advice(&changed).len(), marked(&ledger, &changed).len()), (1, 0));
}
