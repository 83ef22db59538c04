use super::*;
use crate::terms::PublishedTerms;

const TAKEOVER: &str = "on_unknown = 'takeover'\ndownstream = [{ idempotent = true }]";
const EARLY: &str = "respond = 'early'";

fn with_defaults(defaults: &str, own: &str) -> String {
    format!("[defaults]\n{defaults}\n{}", operation(own))
}

#[test]
fn timing_is_inherited_except_by_money() {
    for (defaults, own, early, wait) in [
        ("", "", false, 0),
        ("wait = '5s'", "money = true", false, 5000),
        (EARLY, "", true, 1000),
        (EARLY, "wait = '0s'", true, 0),
        (EARLY, "money = true", false, 0),
        ("", "money = true\nrespond = 'early'", true, 1000),
    ] {
        let policy = policy(&with_defaults(defaults, own)).unwrap();
        let timing = policy.matching(&Method::POST, "/v1/x").settings.timing;
        assert_eq!((timing.early, timing.wait.get()), (early, wait), "{defaults} {own}");
        let terms = &PublishedTerms::of(&policy, None).to_json()["operations"][0];
        assert_eq!(terms["respond"] == "early", early);
        assert_eq!(terms["wait_ms"].as_u64().unwrap_or(0), wait);
    }
}

#[test]
fn early_responses_are_refused_with_takeover() {
    assert_refused(&with_defaults(EARLY, TAKEOVER), "early-takeover");
    assert_refused(&with_defaults(TAKEOVER, EARLY), "early-takeover");
    policy(&with_defaults(EARLY, &format!("{TAKEOVER}\nrespond = 'durable'"))).unwrap();
}

#[test]
fn invalid_timing_is_refused() {
    assert_refused(&operation("wait = '31s'"), "out-of-range");
    assert_refused(&operation("wait = 5"), "wrong-type");
    assert_refused(&operation("respond = 'soon'"), "wrong-value");
}
