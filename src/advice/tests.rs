mod report;

use std::path::Path;

use http::Method;
use protocol::{Millis, Timestamp};

use super::ledger::{Ledger, ROUTES_PER_KIND};
use super::*;
use crate::schemes::ClusterPolicy;

const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const LOCKED: Symptom = Symptom::StoredRefusal { status: 409 };

fn policy(text: &str) -> ClusterPolicy {
    ClusterPolicy::from(Policy::parse(Path::new("policy.toml"), text).unwrap().0)
}

fn site(policy: &ClusterPolicy, path: &str) -> Site {
    let route = policy.matching(&Method::POST, path);
    Site::new(route.settings, route.service, &Method::POST, path)
}

fn seen(policy: &ClusterPolicy, symptom: Symptom, measure: u64) -> Ledger {
    let mut ledger = Ledger::default();
    let settings = policy.matching(&Method::POST, "/orders/7/pay").settings;
    ledger.count((site(policy, "/orders/7/pay"), symptom), settings, measure, NOW);
    ledger
}

/// The first `name = value` in the answer to a question.
fn setting_of(remedy: &str) -> &str {
    let (_, answer) = remedy.split_once("? If so, set ").expect(remedy);
    [" in its ", " in the route's ", " in an ", " and "]
        .iter()
        .fold(answer, |text, end| text.split(end).next().unwrap())
}

#[test]
fn each_question_spells_out_a_valid_setting_that_ends_its_advice() {
    let base = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n\
        [defaults]\nmoney = true\n";
    let misspelled = Symptom::MisspelledKey { header: "idempotency-token".to_owned() };
    for (symptom, measure, expected) in [
        (LOCKED, 0, r#"store = { "409" = "release" }"#),
        (Symptom::Unrouted, 0, r#"store = { "404" = "release" }"#),
        (Symptom::BufferedStream, 0, "stream = true"),
        (Symptom::LongStream, 100_000, r#"max_execution = "150s""#),
        (Symptom::SlowResponse, 40_100, r#"answer_within = "60s""#),
        (Symptom::LargeResponse, 120_000, r#"max_snapshot = "256KiB""#),
        (Symptom::LargeResponse, 1 << 20, r#"max_snapshot = "1MiB""#),
        (Symptom::JsonRpcId, 0, r#"profile = "json-rpc""#),
        (Symptom::NoReferences, 0, r#"references = ["/FIELD"]"#),
        (Symptom::KeylessPayment, 0, "required = true"),
        (misspelled, 0, r#"headers = ["idempotency-key", "x-idempotency-key", "NAME"]"#),
        (Symptom::UnlistedCredential { sent: Vec::new() }, 0, r#"tenant = "app""#),
    ] {
        let before = policy(base);
        let ledger = seen(&before, symptom, measure);
        let entry = ledger.advice(&before).remove(0).entry;
        assert_eq!((setting_of(&entry.remedy), entry.lines), (expected, None));
        assert!(entry.condition.contains(" See docs/"), "{}", entry.condition);

        let setting = expected.replace("NAME", "Idempotency-Token");
        let after = format!("{base}[[operation]]\nmatch = 'POST /orders/{{n}}/pay'\n{setting}");
        assert!(ledger.advice(&policy(&after)).is_empty(), "{setting}");
    }
}

#[test]
fn lines_raise_a_listed_operation_only_as_far_as_the_limits() {
    let lines = |settings: &str, millis| {
        let policy =
            policy(&format!("[[operation]]\nmatch = 'POST /orders/{{n}}/pay'\n{settings}"));
        let entry = seen(&policy, Symptom::SlowResponse, millis).advice(&policy).remove(0).entry;
        entry.lines.map(|lines| Vec::from_iter(lines.lines().skip(2)).join(", "))
    };
    let both = r#"answer_within = "35s", max_execution = "300s""#;
    assert_eq!(lines("answer_within = '2s'", 2100).unwrap(), r#"answer_within = "10s""#);
    assert_eq!(lines("", 3_600_000).unwrap(), both);
    assert_eq!(lines("answer_within = '50s'", 60_000).unwrap(), r#"max_execution = "180s""#);
    assert_eq!(lines("answer_within = '1m'\nmax_execution = '10m'", 600_000), None);
}

#[test]
fn guests_get_a_warning_where_a_tenant_alone_is_unsafe() {
    let forward = "[auth.forward]\ntenant = 'app'\nurl = '/me'\ncaller = 'json:/id'\n";
    let stable = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n";
    let rotating = &stable.replace("stable", "rotating");
    for (parts, is_safe) in [
        ([forward, ""], false),
        ([stable, ""], true),
        ([stable, "from = ['cookie:session']"], false),
        ([rotating, ""], true),
        ([rotating, "[defaults]\nisolate = 'credential'"], false),
    ] {
        let policy = policy(&parts.concat());
        let ledger = seen(&policy, Symptom::UnlistedCredential { sent: Vec::new() }, 0);
        let remedy = ledger.advice(&policy).remove(0).entry.remedy;
        assert_eq!(!remedy.contains("not safe by itself"), is_safe, "{parts:?}");
    }
}

/// A node of 0.9.0 shares its counts during a rolling upgrade.
#[test]
fn observation_of_an_older_peer_is_judged_by_todays_rules() {
    let name = r#"advice:[[{"service":null,"path":"/orders","method":"POST"},
        {"unlisted-credential":{"sent":["cookie:AWSALB"]}}],
        {"last_seen":1800000000000,"measure":0,"field":null}]"#;
    let mut ledger = Ledger::default();
    ledger.merge(&[(name.to_owned(), 1)].into(), true);

    let policy = policy("[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'");
    let entry = ledger.advice(&policy).remove(0).entry;
    assert!(entry.symptom.contains("cookie:AWSALB"), "{entry:?}");
    assert!(entry.lines.is_none() && !entry.remedy.contains("AWSALB"), "{entry:?}");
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
        let advice = seen(&policy, Symptom::KeylessPayment, 0).advice(&policy);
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
        ledger.count((site(&policy, "/messages"), Symptom::IgnoredKey), policy.defaults(), 0, NOW);
    }
    for number in 0..1000 {
        let site = Site { path: format!("/{number}"), ..site(&policy, "/") };
        ledger.count((site, Symptom::IgnoredKey), policy.defaults(), 0, NOW);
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
fn advice_grows_no_faster_than_the_processes_that_report() {
    let policy = policy("[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'");
    let bytes = |processes: usize| {
        let mut sum = Ledger::default();
        for number in 0..processes * ROUTES_PER_KIND {
            let sent = Vec::from_iter((0..7).map(|nth| format!("header:x-key-{number:03}-{nth}")));
            sum.merge(&seen(&policy, Symptom::UnlistedCredential { sent }, 0).to_values(), true);
        }
        let entries = sum.advice(&policy).into_iter().map(|advice| advice.entry);
        serde_json::to_string(&Vec::from_iter(entries)).unwrap().len()
    };
    assert!(bytes(10) <= 5 * bytes(2));
}

#[test]
fn route_for_guests_gets_advice_on_an_api_key_but_none_on_cookies() {
    for mode in ["rotating", "stable", "mixed"] {
        let auth = format!("[auth.passthrough]\ntenant = 'a'\ncredentials = '{mode}'\n");
        let policy = policy(&(auth + "[defaults]\ntenant = 'a'"));
        let advice = |sent: &[&str]| {
            let sent = sent.iter().map(|name| (*name).to_owned()).collect();
            seen(&policy, Symptom::UnlistedCredential { sent }, 0).advice(&policy).pop()
        };
        assert!(advice(&["cookie:basket"]).is_none());

        let entry = advice(&["header:x-api-key", "header:cookie", "cookie:basket"]).unwrap().entry;
        assert!(entry.symptom.ends_with(r#"["header:x-api-key"]."#), "{entry:?}");
    }
}
