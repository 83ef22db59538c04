//! Tests for natural key settings.

use super::*;

const KEYED: &str = "natural_key = [\"/order_id\", \"/lines/0/sku\"]\n";

fn read(lines: &str) -> Arc<OperationSettings> {
    let policy = policy(&operation(&format!("{KEYED}{lines}"))).unwrap();
    policy.matching(&Method::POST, "/v1/x").settings.clone()
}

fn refused(lines: &str, rule: &str) {
    assert_refused(&operation(&format!("{KEYED}{lines}")), rule);
}

#[test]
fn members_are_read_in_their_order() {
    let members: Vec<_> = read("").keys.members.iter().map(ToString::to_string).collect();
    assert_eq!(members, ["/order_id", "/lines/0/sku"]);
    for (lines, rule) in [
        ("natural_key = [\"order_id\"]", "wrong-value"),
        // The whole body cannot be the key: two customers may place identical orders.
        ("natural_key = [\"\"]", "wrong-value"),
        ("natural_key = [\"/lines/*/sku\"]", "wrong-value"),
        ("natural_key = [\"/a\", \"/a\"]", "duplicate"),
        ("natural_key = \"/a\"", "wrong-type"),
        ("natural_key = ['/a', 'json:/a']", "duplicate"),
        ("natural_key = ['form:']", "wrong-value"),
        ("key_from = ['header:X-Key']", "wrong-value"),
        ("key_from = ['query:a']\nnatural_key = ['/a']", "wrong-value"),
        ("natural_key = [1]", "wrong-type"),
    ] {
        assert_refused(&operation(lines), rule);
    }
    let members: Vec<_> = (0..9).map(|at| format!("\"/{at}\"")).collect();
    let many =
        |count: usize| operation(&format!("natural_key = [{}]", members[..count].join(", ")));
    assert!(policy(&many(8)).is_ok());
    assert_refused(&many(9), "wrong-value");
}

#[test]
fn for_ever_is_for_natural_keys_only() {
    assert_eq!(read("retention = \"forever\"").retention, Retention::Forever);
    assert_eq!(read("retention = \"forever\"\nmoney = true").retention, Retention::Forever);
    assert_eq!(read("").retention, Retention::For(Millis::from_secs(86_400)));
    let forever = "[defaults]\nretention = \"forever\"\n";
    assert_refused(forever, "forever-without-natural-key");
    assert_refused(&operation("retention = \"forever\""), "forever-without-natural-key");
    refused("retention = \"for ever\"", "wrong-unit");
}

#[test]
fn only_a_success_is_an_outcome() {
    refused("store = { \"404\" = \"store\" }", "forbidden-store");
    refused("store = { \"4xx\" = \"store\" }", "forbidden-store");
    let entries: Vec<_> = read("store = { \"404\" = \"unknown\" }").store.entries().collect();
    let entries: Vec<_> = entries.iter().map(|(key, it)| (key.as_str(), it.as_str())).collect();
    let expected = [("3xx", "unknown"), ("4xx", "release"), ("5xx", "unknown"), ("404", "unknown")];
    assert_eq!(entries, expected);
}

/// A natural key cannot be sent verbatim in a header, so downstreams get a derived key.
#[test]
fn downstreams_must_take_derived_keys() {
    refused("downstream = [{ key_max = 35 }]", "derived-key-above-downstream");
    read("downstream = [{ key_max = 36 }]\nkey_max = 200");
}

#[test]
fn operations_about_one_thing_share_no_keys_unless_they_say_so() {
    for profile in ["stripe", "adyen"] {
        let profile = format!("profile = \"{profile}\"\n");
        assert_eq!(read(&profile).scope, KeyScope::Route);
        assert_eq!(read(&format!("{profile}scope = \"account\"")).scope, KeyScope::Account);
        let plain = policy(&operation(&profile)).unwrap();
        assert_eq!(plain.matching(&Method::POST, "/v1/x").settings.scope, KeyScope::Account);
    }
    let defaults = "[defaults]\nscope = \"account\"\n".to_owned() + &operation(KEYED);
    let policy = policy(&defaults).unwrap();
    assert_eq!(policy.matching(&Method::POST, "/v1/x").settings.scope, KeyScope::Route);
}

#[test]
fn field_that_is_unlikely_to_match_gets_a_warning() {
    for (path, setting, expected) in [
        ("/x", "key_from = ['query: key']", &["space-in-field-name"][..]),
        ("/x", "natural_key = ['/id ']", &["space-in-field-name"]),
        ("/x", "scope_by = ['form: shop']", &["space-in-field-name"]),
        ("/shop.v1.Payments/Charge", "key_from = ['/request_id']", &["key-field-in-rpc"]),
        ("/shop.v1.Payments/Charge", "key_from = ['proto:3', '/requestId']", &[]),
        ("/shop.v1.Payments/{method}", "key_from = ['proto:3']", &["shared-field-number"]),
        ("/v1.0/Charges", "key_from = ['/request id']", &[]),
    ] {
        let text = format!("[[operation]]\nmatch = 'POST {path}'\n{setting}");
        let (_, warnings) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
        let rules = warnings.iter().map(|it| it.rule).filter(|rule| rule.contains("field"));
        assert_eq!(rules.collect::<Vec<_>>(), expected, "{setting}");
    }
}

#[test]
fn form_that_may_redirect_gets_a_warning_unless_it_has_a_journal() {
    for (settings, is_expected) in [
        ("natural_key = ['form:basket']", true),
        ("natural_key = ['form:basket']\non_unknown = 'resume'\njournal = 'required'", false),
        ("natural_key = ['form:MessageSid']\nprofile = 'webhook'\nstore.500 = 'unknown'", false),
        ("natural_key = ['/basket']", false),
        ("key_from = ['form:key']", false),
    ] {
        let (_, warnings) = Policy::parse(Path::new("policy.toml"), &operation(settings)).unwrap();
        let has_warning = warnings.iter().any(|it| it.rule == "redirect-under-natural-key");
        assert_eq!(has_warning, is_expected, "{settings}");
    }
}
