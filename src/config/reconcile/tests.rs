//! Tests that unsafe or mistyped reconciler settings are rejected.

use std::path::Path;

use crate::config::Policy;
use crate::config::Severity::Error;

const VALID: &str = r#"
[[operation]]
match = "POST /payments"
references = ["/order_id"]
[operation.reconcile]
url = "http://api.test/payments?order={/order_id}"
found = { "/status" = "paid" }
not_found_status = [404]
release_after = "10m"
rate = 5
"#;

fn errors(text: &str) -> String {
    let result = Policy::parse(Path::new("policy.toml"), text);
    result.err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn invalid_settings_are_named() {
    assert_eq!(errors(VALID), "");
    for (from, to, expected) in [
        ("api.test", "{tenant}.test", "only in its path and query"),
        ("api.test/payments?order=", "api.test", "only in its path and query"),
        ("http://api.test", "", "absolute"),
        ("?order", "#order", "fragment"),
        ("{/order_id}", "{tenant}", "must identify the request"),
        ("{/order_id}", "{random}", "must identify the request"),
        ("\"paid\"", "\"{random}\"", "only in the lookup's URL"),
        ("{/order_id}", "{/other}", "listed in \"references\""),
        ("{/order_id}", "{key", "unclosed"),
        ("{/order_id}", "{secret:token}", "only in the lookup's headers"),
        ("[\"/order_id\"]", "[\"order_id\"]", "JSON pointer"),
        ("\"/order_id\"]", "\"header:Authorization\"]", "cannot read the header"),
        ("\"/status\" = \"paid\"", "", "must not be empty"),
        ("\"paid\"", "{ exist = true }", "exists = true"),
        ("found =", "fund =", "needs \"found\""),
        ("404", "503", "must list 204 or 404"),
        ("404", "200", "must list 204 or 404"),
        ("not_found_status = [404]", "", "needs \"not_found\""),
        ("10m", "1d", "shorter than \"max_age\""),
        ("rate = 5", "confirmations = 1", "2 to 100"),
        ("rate = 5", "headers = { A = \"{secret:../key}\" }", "name of a file"),
        ("rate = 5", "method = 'POST'\nbody = '{\"a\":{key}}'", "only inside strings"),
        ("rate = 5", "response.headers.Set-Cookie = 'a'", "cannot be stored"),
        ("operation.reconcile", "defaults.reconcile", "belongs in an [[operation]]"),
    ] {
        let errors = errors(&VALID.replace(from, to));
        assert!(errors.contains(expected), "{to}: {errors}");
    }
}

#[test]
fn the_example_in_the_guide_is_valid() {
    let guide = include_str!("../../../docs/guides/reconciler.md");
    let example = guide.split("```toml\n").nth(1).unwrap().split_once("```").unwrap().0;
    assert_eq!(errors(example), "");
}

const TENANTS: &str = "tenant = [{ name = 'a' }, { name = 'b' }]\n";
const WORKER: &str = "[[tenant]]\nname = 'a'\ncredentials = [{ name = 'app', use = ['claims'], \
    api_key_sha256 = '2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881' }]\n";
const PASSTHROUGH: &str = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n";
const FORWARD: &str =
    "[auth.forward]\nurl = 'https://a.test'\ntenant = 'a'\ncaller_header = 'X-User'\n";
const JWT: &str = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\ntenant_claim = 't'\n\
                   jwks_url = 'https://a.test'\n";
const DERIVED: &str = "forward.key = 'derived'";

fn operation(settings: &str, lookup: &str) -> String {
    format!(
        "[[operation]]\nmatch = 'POST /shops/{{id}}'\n{settings}\n\
         references = ['/order', '/line', 'header:Account', 'header:Idempotency-Key']\n\
         reconcile = {{ url = 'http://api.test/?q={lookup}', found = {{ '/paid' = true }} }}\n"
    )
}

/// The lookup diagnostics of a policy, one per line.
fn findings(text: &str) -> String {
    let parsed = Policy::parse(Path::new("policy.toml"), text);
    let findings = parsed.map_or_else(|error| error.findings, |(_, warnings)| warnings);
    let own = findings.iter().filter(|it| it.rule.contains("lookup") || it.severity == Error);
    own.map(|it| format!("{it}\n")).collect()
}

#[test]
fn lookup_must_search_the_right_account_by_received_values() {
    let (natural, account) = ("natural_key = ['/order', '/line']", "scope_by = ['header:Account']");
    let webhook = "tenant = 'hooks'\nprofile = 'webhook'\nstore.500 = 'unknown'";
    for (callers, settings, lookup, expected) in [
        ("", "", "{key}", ""),
        (TENANTS, "", "{key}", "two tenants"),
        (TENANTS, "", "{tenant}/{key}", ""),
        (TENANTS, webhook, "{key}", ""),
        (JWT, "", "{upstream_key}", "two tenants"),
        (JWT, "", "{/order}", "two tenants"),
        (PASSTHROUGH, "", "{/order}", ""),
        (PASSTHROUGH, account, "{/order}", "two sub-accounts"),
        (PASSTHROUGH, webhook, "{key}", ""),
        (FORWARD, "isolate = 'tenant'", "{key}", ""),
        ("", account, "{key}", "two sub-accounts"),
        ("", account, "{header:Account}/{key}", ""),
        ("", account, "{header:Account}", "the same for different requests"),
        ("", "scope_by = ['path:id']", "{key}", "two sub-accounts"),
        ("", "scope_by = ['path:id']", "{path:2}/{key}", ""),
        ("", "scope_by = ['path:id']", "{path:id}/{key}", ""),
        ("", "scope_by = ['path:id']", "{path:id}", "the same for different requests"),
        ("", "", "{path:id}", ""),
        ("", "scope_by = ['path:id']", "{path:2}", "the same for different requests"),
        ("", "", "{path:1}", "the same for different requests"),
        ("", "", "{path:1}&n={random}", "the same for different requests"),
        ("", DERIVED, "{key}", "does not receive"),
        ("", DERIVED, "{header:Idempotency-Key}", "does not receive"),
        ("", "forward.tenant_header = 'Account'", "{header:Account}/{key}", "does not receive"),
        ("", "natural_key = ['/order']", "{key}", "does not receive"),
        ("", natural, "{/order}", ""),
        ("", natural, "{/order}/{/line}", ""),
        (PASSTHROUGH, natural, "{upstream_key}", ""),
    ] {
        let text = callers.to_owned() + &operation(settings, lookup);
        let found = findings(&text);
        assert_eq!(
            found.contains("error[ambiguous-lookup]"),
            !expected.is_empty(),
            "{text}{found}"
        );
        assert!(found.contains(expected) && found.lines().count() <= 1, "{text}{found}");
        for parse in [Policy::parse_accepted, Policy::parse_at_startup] {
            assert!(parse(Path::new("policy.toml"), &text).is_ok(), "{text}");
        }
        let derived = operation(&format!("{DERIVED}\n{account}"), "{upstream_key}");
        assert_eq!(findings(&(callers.to_owned() + &derived)), "");
    }
}

#[test]
fn found_conditions_can_select_the_tenant() {
    let text = TENANTS.to_owned() + &operation("", "{key}");
    assert_eq!(findings(&text.replace("true", "'{tenant}'")), "");
    assert!(findings(&text.replace("true", "['{tenant}', 'any']")).contains("two tenants"));
}

fn unique(operation: &str) -> String {
    operation.replace("found =", "unique = true, found =")
}

#[test]
fn lookups_that_depend_on_the_application_warn() {
    let refunds = |lookup| operation("", lookup).replace("shops", "refunds");
    for (text, rule) in [
        (WORKER.to_owned() + &operation("", "{key}"), "middleware-lookup"),
        (operation("", "{key}") + &refunds("{key}"), "shared-key-lookup"),
        (operation("", "{key}") + &refunds("{key}&n={random}"), "shared-key-lookup"),
        (unique(&(operation("", "{/order}") + &refunds("{/order}"))), "shared-lookup"),
    ] {
        assert!(findings(&text).contains(&format!("warning[{rule}]")), "{text}");
    }
    let shared_keys = operation("", "{key}") + &refunds("{key}") + "[defaults]\nscope = 'account'";
    assert_eq!(findings(&shared_keys), "");
}

#[test]
fn lookup_by_a_key_warns_if_its_hits_need_an_operator() {
    let scoped = "forward.key = 'scoped'";
    let stable = &PASSTHROUGH.replace("rotating", "stable");
    for (callers, settings, is_shared) in [
        (PASSTHROUGH, "", true),
        (PASSTHROUGH, scoped, true),
        (PASSTHROUGH, DERIVED, false),
        (stable, "", true),
        (stable, scoped, false),
        (FORWARD, "", true),
        (FORWARD, scoped, false),
        (WORKER, &format!("{scoped}\ntenant = 'a'"), true),
        (WORKER, scoped, false),
    ] {
        let text = callers.to_owned() + &operation(settings, "{upstream_key}");
        let found = findings(&text);
        assert_eq!(found.contains("warning[shared-key-lookup]"), is_shared, "{text}{found}");
        assert!(!found.contains("error"), "{text}{found}");

        let with_order = unique(&text.replace("{upstream_key}", "{upstream_key}/{/order}"));
        assert!(!findings(&with_order).contains("shared-key-lookup"), "{with_order}");
    }
}

#[test]
fn only_a_reference_can_be_unique() {
    for (settings, lookup, is_valid) in [
        ("", "{/order}", true),
        ("", "{path:id}", true),
        ("key_from = ['json:/order']", "{/order}", true),
        ("", "{key}", false),
        ("", "{key}&n={random}", false),
        ("", "{header:Idempotency-Key}", false),
        ("scope_by = ['header:Account']", "{header:Account}/{upstream_key}", false),
    ] {
        let errors = errors(&unique(&operation(settings, lookup)));
        assert_eq!(errors.is_empty(), is_valid, "{lookup}: {errors}");
    }
}

#[test]
fn money_needs_more_than_an_error_status_to_release() {
    for (more, is_rejected) in [
        ("", true),
        ("not_found = { '/id' = { exists = false } }", true),
        ("not_found = { '/error/code' = 'no_such_payment' }", false),
    ] {
        let text = format!("[defaults]\nmoney = true\n{VALID}{more}");
        assert_eq!(errors(&text).contains("money-not-found"), is_rejected, "{more}");
        let (active, _) = Policy::parse_at_startup(Path::new("policy.toml"), &text).unwrap();
        let lookup = active.operations[0].reconcile.as_ref().unwrap();
        assert_eq!(lookup.not_found_status.is_empty(), is_rejected, "{more}");
    }
}

#[test]
fn a_status_must_be_an_outcome_that_the_operation_can_store() {
    let is_valid = |more: &str, status: &str| {
        let text = format!(
            "[[operation]]\nmatch = 'POST /p'\n{more}\n[operation.reconcile]\n\
             url = 'http://api.test/{{upstream_key}}'\nfound = {{ '/ok' = true }}\n\
             response.status = {status}"
        );
        Policy::parse(Path::new("policy.toml"), &text).is_ok()
    };
    let natural = "natural_key = ['/order']";
    assert!(is_valid("", "402") && is_valid(natural, "201") && !is_valid(natural, "402"));
    for status in ["500", "429", "true", "'code'", "{}", "{ '/a' = {} }", "{ '/a' = { b = 503 } }"]
    {
        assert!(!is_valid("", status), "{status}");
    }
}
