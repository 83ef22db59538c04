use std::path::Path;

use http::Method;
use protocol::{Millis, Timestamp};

use super::ledger::{Ledger, ROUTES_PER_KIND};
use super::routes::{PERIOD, REPORT_BYTES_MAX, ROWS_MAX, Table};
use super::site::SiteRef;
use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const LOCKED: Symptom = Symptom::StoredRefusal { status: 409 };

fn policy(text: &str) -> Policy {
    Policy::parse(Path::new("policy.toml"), text).unwrap().0
}

fn site(policy: &Policy, path: &str) -> Site {
    let route = policy.matching(&Method::POST, path);
    Site::new(route.settings, route.service, &Method::POST, path)
}

fn seen(policy: &Policy, symptom: Symptom, measure: u64) -> Ledger {
    let mut ledger = Ledger::default();
    ledger.count((site(policy, "/orders/7/pay"), symptom), measure, NOW);
    ledger
}

#[test]
fn lines_are_valid_and_end_their_advice() {
    let base = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n\
        [[service]]\nname = 'shop'\npath = '/orders'\n\
        [defaults]\nmoney = true\nstore = { 500 = 'unknown' }\n";
    for (symptom, measure, expected) in [
        (LOCKED, 0, r#"store = { "500" = "unknown", "409" = "release" }"#),
        (Symptom::BufferedStream, 0, "stream = true"),
        (Symptom::LongStream, 100_000, r#"max_execution = "150s""#),
        (Symptom::SlowResponse, 40_100, "answer_within = \"60s\"\nmax_execution = \"120s\""),
        (Symptom::LargeResponse, 120_000, r#"max_snapshot = "256KiB""#),
        (Symptom::LargeResponse, 1 << 20, r#"max_snapshot = "1MiB""#),
        (Symptom::JsonRpcId, 0, r#"profile = "json-rpc""#),
        (Symptom::NoReferences, 0, "references = ["),
        (Symptom::KeylessPayment, 0, "required = true"),
        (Symptom::Unrouted, 0, r#"store = { "500" = "unknown", "404" = "release" }"#),
        (Symptom::UnlistedCredential { sent: Vec::new() }, 0, r#"tenant = "app""#),
    ] {
        let before = policy(base);
        let ledger = seen(&before, symptom, measure);
        let lines = ledger.advice(&before).remove(0).entry.lines.unwrap();
        assert!(lines.contains(expected) && lines.contains("service = \"shop\""), "{lines}");
        assert!(ledger.advice(&policy(&format!("{base}{lines}"))).is_empty(), "{lines}");
    }
}

#[test]
fn advice_never_guesses_which_cookie_holds_the_session() {
    let lines = |credentials: &str, cookies: &str| {
        let head = "[auth.passthrough]\ntenant = 'app'\n";
        let policy = policy(&format!("{head}credentials = '{credentials}'"));
        let site = &site(&policy, "/orders");
        let subject = Subject { policy: &policy, settings: site.settings(&policy).unwrap(), site };
        let headers = [(http::header::COOKIE, cookies.parse().unwrap())].into_iter().collect();
        let sent = callers::likely_credentials(subject, &headers);
        seen(&policy, Symptom::UnlistedCredential { sent }, 0).advice(&policy).remove(0).entry.lines
    };

    assert!(lines("rotating", "actor=1; csrftoken=2").unwrap().ends_with(r#""cookie:actor"]"#));
    assert!(lines("rotating", "_fbp=1; _ga=1; actor=1").unwrap().ends_with(r#""cookie:actor"]"#));
    assert!(lines("rotating", "_ga=1; AWSALB=1; csrftoken=2").unwrap().contains("tenant = "));
    for cookies in ["seen=1; actor=1", "_trackerSession=1; actor=1"] {
        assert!(lines("rotating", cookies).unwrap().ends_with(r#""header:cookie"]"#), "{cookies}");
        assert_eq!(lines("stable", cookies), None);
    }
}

#[test]
fn guests_and_cookies_are_combined_only_in_one_key_space() {
    let forward = "[auth.forward]\ntenant = 'app'\nurl = '/me'\ncaller = 'json:/id'\n";
    let stable = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
    let rotating = &stable.replace("stable", "rotating");
    let guests = "[[operation]]\nmatch = 'POST /basket'\ntenant = 'app'\n";
    for (parts, admits_guests, lists_cookie) in [
        ([forward, ""], false, true),
        ([forward, guests], false, false),
        ([stable, ""], true, false),
        ([stable, "from = ['cookie:session']"], false, false),
        ([rotating, guests], true, true),
        ([rotating, &format!("[defaults]\nisolate = 'credential'\n{guests}")], false, false),
    ] {
        let policy = policy(&parts.concat());
        let has_lines = |sent| {
            let ledger = seen(&policy, Symptom::UnlistedCredential { sent }, 0);
            ledger.advice(&policy)[0].entry.lines.is_some()
        };
        let given = (has_lines(Vec::new()), has_lines(vec!["cookie:a".to_owned()]));
        assert_eq!(given, (admits_guests, lists_cookie), "{parts:?}");
    }
}

#[test]
fn route_gets_no_tenant_line_while_its_callers_may_have_an_unlisted_credential() {
    let head = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n";
    let before = policy(head);
    let mut ledger = seen(&before, Symptom::UnlistedCredential { sent: Vec::new() }, 0);
    let session = Symptom::UnlistedCredential { sent: vec!["cookie:session".to_owned()] };
    ledger.count((site(&before, "/orders/7/pay"), session), 0, NOW);

    let admits_guests = |policy: &Policy| {
        let mut lines = ledger.advice(policy).into_iter().filter_map(|it| it.entry.lines);
        lines.any(|lines| lines.contains("[[operation]]"))
    };
    assert!(!admits_guests(&before));
    assert!(admits_guests(&policy(&format!("{head}from = ['cookie:session']"))));
}

/// A node of 0.9.0 shares its counts during a rolling upgrade.
#[test]
fn observation_of_an_older_peer_is_judged_by_todays_rules() {
    let name = r#"advice:[[{"service":null,"path":"/orders","method":"POST"},
        {"unlisted-credential":{"sent":["cookie:AWSALB"]}}],
        {"last_seen":1800000000000,"measure":0,"field":null}]"#;
    let mut ledger = Ledger::default();
    ledger.merge(&[(name.to_owned(), 1)].into(), true);

    for (mode, has_lines) in [("stable", false), ("mixed", false), ("rotating", true)] {
        let policy = policy(&format!("[auth.passthrough]\ntenant = 'a'\ncredentials = '{mode}'"));
        let entry = ledger.advice(&policy).remove(0).entry;
        assert!(entry.symptom.contains("cookie:AWSALB"), "{entry:?}");
        assert_eq!(entry.lines.is_some(), has_lines, "{entry:?}");
    }
}

#[test]
fn no_line_admits_unverified_callers_to_an_api_that_trusts_the_gateway() {
    let sent = [(http::header::AUTHORIZATION, "a".parse().unwrap())].into_iter().collect();
    for (forward, is_trusted) in
        [("tenant_header = 'X-Tenant'", true), ("authorization = 'remove'", true), ("", false)]
    {
        let policy = policy(&format!("[defaults]\nforward = {{ {forward} }}"));
        let site = &site(&policy, "/orders");
        let subject = Subject { policy: &policy, settings: site.settings(&policy).unwrap(), site };
        for headers in [&sent, &http::HeaderMap::new()] {
            assert_eq!(probed::not_admitted(subject, headers).lines.is_none(), is_trusted);
        }
    }
}

#[test]
fn listed_route_is_found_again_by_its_pattern() {
    for route in ["/orders/{order}/pay", "/orders/7/pay", "/{*rest}"] {
        let listed = format!("[[operation]]\nmatch = 'POST {route}'\nmoney = true");
        let policy = policy(&listed);
        let advice = seen(&policy, Symptom::NoReferences, 0).advice(&policy);
        assert_eq!(advice[0].site.route(), format!("POST {route}"));
    }
}

#[test]
fn declared_intent_gets_no_advice() {
    for (setting, symptom) in [
        ("max_snapshot = '0B'", Symptom::LargeResponse),
        ("max_snapshot = '0B'", Symptom::OversizedResponse),
        ("store = { 409 = 'store' }", LOCKED),
        ("money = true\nreferences = []", Symptom::NoReferences),
        ("protect = false", Symptom::SlowResponse),
    ] {
        let before = policy("[defaults]\nmoney = true");
        let ledger = seen(&before, symptom, 100_000);
        let after = policy(&format!("[[operation]]\nmatch = 'POST /orders/{{n}}/pay'\n{setting}"));
        assert_eq!(
            (ledger.advice(&before).len(), ledger.advice(&after).len()),
            (1, 0),
            "{setting}"
        );
    }
}

#[test]
fn flood_of_routes_displaces_neither_frequent_nor_other_symptoms() {
    let policy = policy("");
    let mut ledger = seen(&policy, LOCKED, 0);
    for _ in 0..2 {
        ledger.count((site(&policy, "/messages"), Symptom::IgnoredKey), 0, NOW);
    }
    for number in 0..1000 {
        let site = Site { path: format!("/{number}"), ..site(&policy, "/") };
        ledger.count((site, Symptom::IgnoredKey), 0, NOW);
    }

    let advice = ledger.advice(&policy);
    assert_eq!(advice.len(), ROUTES_PER_KIND + 1);
    assert!(advice.iter().any(|advice| advice.symptom == LOCKED));
    assert!(advice.iter().any(|advice| advice.tally.count == 2));

    ledger.expire(NOW.plus(Millis::from_secs(86_400)));
    assert!(ledger.advice(&policy).is_empty());
}

#[test]
fn reports_are_summed_and_unknown_symptoms_skipped() {
    let policy = policy("");
    let mut sum = seen(&policy, Symptom::LargeResponse, 70_000);
    let values = seen(&policy, Symptom::LargeResponse, 300_000).to_values();
    let later = values.keys().map(|name| (name.replace("large-response", "later"), 1));
    sum.merge(&later.collect(), true);
    sum.merge(&values, false);
    sum.merge(&seen(&policy, Symptom::LargeRequest { limit: 9 }, 10).to_values(), false);

    let [advice] = &sum.advice(&policy)[..] else { panic!("one symptom remains") };
    assert_eq!((advice.tally.count, advice.tally.measure), (2, 300_000));
}

#[test]
fn lines_for_one_setting_agree_so_that_none_undoes_another() {
    let policy = policy("[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'");
    let sent = |name: &str| Symptom::UnlistedCredential { sent: vec![name.to_owned()] };
    let misspelled = |name: &str| Symptom::MisspelledKey { header: name.to_owned() };
    for (one, (path, other), expected) in [
        (sent("cookie:sid"), ("/b", sent("header:x-token")), r#""cookie:sid", "header:x-token"]"#),
        (misspelled("a-key"), ("/b", misspelled("b-key")), r#""a-key", "b-key"]"#),
        (LOCKED, ("/orders/7/pay", Symptom::Unrouted), r#""404" = "release", "409" = "release""#),
    ] {
        let mut ledger = seen(&policy, one, 0);
        ledger.count((site(&policy, path), other), 0, NOW);
        let lines = ledger.advice(&policy).into_iter().map(|advice| advice.entry.lines.unwrap());
        let [first, second] = &Vec::from_iter(lines)[..] else { panic!("two entries") };
        assert!(first == second && first.contains(expected), "{first}\n{second}");
    }
}

#[test]
fn route_for_guests_gets_advice_on_an_api_key_but_none_on_cookies() {
    for (mode, has_line) in [("rotating", true), ("stable", false), ("mixed", false)] {
        let auth = format!("[auth.passthrough]\ntenant = 'a'\ncredentials = '{mode}'\n");
        let policy = policy(&(auth + "[defaults]\ntenant = 'a'"));
        let advice = |sent: &[&str]| {
            let sent = sent.iter().map(|name| (*name).to_owned()).collect();
            seen(&policy, Symptom::UnlistedCredential { sent }, 0).advice(&policy).pop()
        };
        assert!(advice(&["cookie:basket"]).is_none());

        let entry = advice(&["header:x-api-key", "header:cookie", "cookie:basket"]).unwrap().entry;
        assert!(entry.symptom.ends_with(r#"["header:x-api-key"]."#), "{entry:?}");
        let line = entry.lines.map(|lines| lines.ends_with(r#"ion", "header:x-api-key"]"#));
        assert_eq!(line, has_line.then_some(true));
    }
}

fn count_request(table: &mut Table, policy: &Policy, path: &str, is_unprotected: bool) {
    let settings = policy.matching(&Method::POST, path).settings;
    table.row(SiteRef::new(settings, None, "POST", path)).update(|counts| {
        counts.requests += 1;
        counts.unprotected += u64::from(is_unprotected);
    });
}

#[test]
fn paths_share_a_row_only_if_they_have_one_site() {
    let policy = policy("");
    let mut table = Table::default();
    for path in ["/users/%61nn/pay", "/users/7/pay", "/users/8/pay", "/users/9:close/pay"] {
        count_request(&mut table, &policy, path, false);
    }
    let rows = table.read(NOW).into_iter().map(|(site, counts)| (site.path, counts.requests));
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

    let values = routes::to_values(&local);
    assert!(values.keys().map(String::len).sum::<usize>() < REPORT_BYTES_MAX + 1024);
    let mut shared = Ledger::default();
    assert!(shared.merge(&values, true) && !shared.merge(&[].into(), true));
    assert!(shared.routes.len() < local.len());
    assert_eq!(shared.routes.values().map(|counts| counts.requests).sum::<u64>(), 1003);
    for path in ["/basket", "/pay", "/later"] {
        assert_eq!(shared.routes[&site(&policy, path)].unprotected, 1, "{path}");
    }

    table.upkeep(NOW.plus(PERIOD));
    assert!(table.read(NOW).contains_key(&site(&policy, "/pay")));
    table.upkeep(NOW.plus(PERIOD.times(2)));
    assert!(table.read(NOW).is_empty());
}
