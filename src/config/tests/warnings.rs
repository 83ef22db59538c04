//! Settings that load, but probably do not do what their author means.

use std::path::Path;

use crate::config::Policy;

fn count(rule: &str, text: &str) -> usize {
    let (_, warnings) = Policy::parse(Path::new("policy.toml"), text).unwrap();
    warnings.iter().filter(|warning| warning.rule == rule).count()
}

#[test]
fn pattern_is_reported_wherever_it_is_taken_literally() {
    for (setting, expected) in [
        ("fingerprint.headers = ['X-*']", 1),
        ("fingerprint.only = ['/meta_*', 'query:utm_*', 'form:*']", 3),
        ("headers = ['*-Key']", 1),
        ("scope_by = ['header:X-Org|X-Team']", 1),
        ("key_from = ['json:/key*']", 1),
        ("natural_key = ['query:id*']", 1),
        ("references = ['form:metadata[*]']", 1),
        ("[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\nfrom = ['cookie:wp_*']", 1),
        ("fingerprint.ignore = ['/items/*/at', 'form:items[0]']", 0),
        ("store_headers = ['ce-*']", 0),
    ] {
        let text = format!("[[operation]]\nmatch = 'POST /a'\n{setting}");
        assert_eq!(count("literal-pattern", &text), expected, "{setting}");
    }
}

#[test]
fn several_key_headers_are_reported_only_if_requests_are_sent_again() {
    let takeover = "on_unknown = 'takeover'\ndownstream = [{ idempotent = true }]";
    let release = "store = { 502 = 'release' }\ndownstream = [{ idempotent = true }]";
    let both = "headers = ['X-Idempotency-Key', 'Idempotency-Key']";
    for (recovery, keys, expected) in [
        (takeover, both, 1),
        (release, both, 1),
        (takeover, "headers = ['X-Idempotency-Key']\nkey_from = ['json:/key']", 1),
        (takeover, "headers = ['X-Idempotency-Key']", 0),
        ("", both, 0),
    ] {
        let text = format!("[defaults]\n{keys}\n[[operation]]\nmatch = 'POST /a'\n{recovery}");
        assert_eq!(count("several-key-headers", &text), expected, "{text}");
    }
}
