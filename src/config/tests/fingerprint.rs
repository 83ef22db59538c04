//! Tests for fingerprint settings.

use super::*;

#[test]
fn fingerprint_rules_are_parsed() {
    let of = |lines: &str| {
        let policy = policy(&operation(lines)).unwrap();
        policy.matching(&Method::POST, "/v1/x").settings.fingerprint.clone()
    };
    assert!(of("").are_default());
    assert!(of("fingerprint = { ignore = [], only = [] }").are_default());
    let rules = of("fingerprint = { ignore = [\"/a/*\", \"query:b\"], headers = [\"X-Shop\"] }");
    assert_eq!(rules.headers().collect::<Vec<_>>(), ["x-shop"]);
    assert_ne!(
        rules,
        of("fingerprint = { only = [\"/a/*\", \"query:b\"], headers = [\"X-Shop\"] }")
    );
    let defaults = "[defaults]\nfingerprint = { only = [\"/a\"] }\n";
    let with_defaults = policy(&(defaults.to_owned() + &operation(""))).unwrap();
    let listed = &with_defaults.matching(&Method::POST, "/v1/x").settings.fingerprint;
    let unlisted = &with_defaults.matching(&Method::POST, "/other").settings.fingerprint;
    assert_eq!((listed, unlisted), (&of("fingerprint = { only = [\"/a\"] }"), listed));
}

#[test]
fn invalid_fingerprint_rules_are_rejected() {
    let many = |count: usize| {
        let places: Vec<_> = (0..count).map(|nth| format!("\"/{nth}\"")).collect();
        format!("ignore = [{}]", places.join(","))
    };
    policy(&operation(&format!("fingerprint = {{ {} }}", many(32)))).unwrap();
    policy(&operation("fingerprint = { only = ['/id'], ignore = ['header:X-Org', 'host'] }"))
        .unwrap();
    for (rules, rule) in [
        ("ignore = [\"sent_at\"]", "no-place"),
        ("ignore = [\"header:a b\"]", "no-place"),
        ("ignore = [\"cookie:\"]", "no-place"),
        ("only = [\"header:x\"]", "no-place"),
        ("only = [\"query:\"]", "no-place"),
        ("only = [\"/a~b\"]", "no-place"),
        ("ignore = [\"\"]", "no-place"),
        ("ignore = [\"/a\"], only = [\"/b\"]", "wrong-value"),
        (&many(33), "wrong-value"),
        ("headers = [\"Authorization\"]", "forbidden-header"),
        ("headers = [\"Connection\"]", "forbidden-header"),
        ("headers = [\"Idempotency-Key\"]", "forbidden-header"),
        ("headers = [\"a b\"]", "wrong-value"),
        ("ignore = \"/a\"", "wrong-type"),
        ("ignored = [\"/a\"]", "unknown-name"),
    ] {
        assert_refused(&operation(&format!("fingerprint = {{ {rules} }}")), rule);
    }
    let own_key = "headers = [\"X-Key\"]\nfingerprint = { headers = [\"x-key\"] }";
    assert_refused(&operation(own_key), "forbidden-header");
}
