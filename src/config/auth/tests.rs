use std::fs;

use tempfile::TempDir;

use crate::auth::tenant::issuer::{Key, jwks};
use crate::config::Policy;

const DIGEST: &str = "ef260e9aa3c673af240d17a2660480361a8e081d1ffeca2a5ed0e3219fc18567";

/// A policy directory with JWKS files.
fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("jwks.json"), jwks(&[Key::ed().jwk("k")])).unwrap();
    fs::write(folder.path().join("empty.json"), "{\"keys\":[]}").unwrap();
    folder
}

fn policy(text: &str) -> Result<Policy, String> {
    let folder = folder();
    Policy::parse(&folder.path().join("policy.toml"), text)
        .map(|(policy, _)| policy)
        .map_err(|refused| refused.to_string())
}

fn assert_refused(text: &str, line: usize, rule: &str) {
    let found = policy(text).expect_err("the policy is refused");
    let place = format!("policy.toml:{line}:");
    let found_there = |it: &str| it.contains(&place) && it.contains(&format!("error[{rule}]"));
    assert!(found.lines().any(found_there), "{text}\n-> {found}");
}

fn jwt(more: &str) -> String {
    format!(
        "[auth.jwt]\nissuer = \"https://id.example\"\naudience = \"payments\"\n\
         tenant_claim = \"tid\"\n{more}\n"
    )
}

const SHARING: &str = "[defaults]\nisolate = 'tenant'\n";

fn trusted(name: &str, secret_header: &str) -> String {
    format!(
        "[auth.trusted_header]\nname = \"{name}\"\nsecret_header = \"{secret_header}\"\n\
         secret_sha256 = \"{DIGEST}\"\n"
    )
}

#[test]
fn an_issuer_is_read_with_its_keys_beside_the_policy() {
    let read = policy(&jwt("jwks_file = \"jwks.json\"")).unwrap().auth.jwt.unwrap();
    assert_eq!(read.issuer, "https://id.example");
    assert_eq!(read.audiences, ["payments"]);
    assert_eq!(read.tenant, super::JwtTenant::Claim("tid".to_owned()));
    let super::JwtKeys::File(file) = read.keys else { panic!("{:?}", read.keys) };
    assert!(file.is_absolute() && file.ends_with("jwks.json"));
    assert_eq!(policy("").unwrap().auth, super::AuthSettings::default());
    assert_eq!(policy("[auth]\n").unwrap().auth, super::AuthSettings::default());
}

#[test]
fn unusable_issuer_is_rejected_with_its_location() {
    for file in ["missing.json", "empty.json", "."] {
        assert_refused(&jwt(&format!("jwks_file = \"{file}\"")), 5, "jwks-file");
    }
    assert_refused(&jwt(""), 1, "missing");
    assert_refused(&jwt("jwks_file = \"jwks.json\"\njwks_url = \"x\""), 6, "wrong-value");
    let file = "jwks_file = \"jwks.json\"";
    for setting in ["issuer", "audience", "tenant_claim"] {
        let empty = jwt(file).replace(
            jwt(file).lines().find(|line| line.starts_with(setting)).unwrap(),
            &format!("{setting} = \"\""),
        );
        let line = empty.lines().position(|line| line.starts_with(setting)).unwrap() + 1;
        assert_refused(&empty, line, "wrong-value");
    }
    assert_refused("[auth]\njwt = \"x\"\n", 2, "wrong-type");
    assert_refused("auth = 1\n", 1, "wrong-type");
}

#[test]
fn a_trusted_gateway_is_read_with_headers_of_its_own() {
    let read = policy(&(trusted("X-Tenant", "X-Gateway-Secret") + SHARING)).unwrap();
    let read = read.auth.trusted_header.unwrap();
    let secret = read.secret.unwrap();
    assert_eq!((read.name.as_str(), secret.header.as_str()), ("x-tenant", "x-gateway-secret"));
    assert_eq!(secret.sha256[0][0], 0xef);
    for name in ["Authorization", "Idempotency-Key", "X-Forwarded-For", "Host", "a b", "Via"] {
        assert_refused(&trusted(name, "X-Secret"), 2, "forbidden-header");
        assert_refused(&trusted("X-Tenant", name), 3, "forbidden-header");
    }
    assert_refused(&trusted("X-Tenant", "x-tenant"), 3, "wrong-value");
    assert_refused(&trusted("X-Tenant", "X-Secret").replace(DIGEST, "00"), 4, "wrong-value");
    let key = format!(
        "{}[[tenant]]\nname = \"a\"\ncredentials = [{{ name = \"web\", use = [\"gateway\"], \
         api_key_sha256 = \"{DIGEST}\" }}]\n",
        trusted("X-Tenant", "X-Secret")
    );
    assert_refused(&key, 7, "duplicate");
}

#[test]
fn a_trusted_gateway_may_prove_itself_by_its_certificate() {
    let by = |more: &str| format!("[auth.trusted_header]\nname = \"X-Tenant\"\n{more}\n{SHARING}");
    let names = "client_names = [\"Gateway.EU.example\", \"spiffe://a/Gateway\"]";
    let read = policy(&by(names)).unwrap().auth.trusted_header.unwrap();
    assert_eq!(read.client_names, ["gateway.eu.example", "spiffe://a/Gateway"]);
    assert_eq!(read.secret, None);
    let secret = format!("secret_header = \"X-Secret\"\nsecret_sha256 = \"{DIGEST}\"");
    let read = policy(&by(&format!("{names}\n{secret}"))).unwrap().auth.trusted_header.unwrap();
    assert!(read.secret.is_some() && read.client_names.len() == 2);
    for wrong in ["[]", "[\"\"]", "[\"a b\"]"] {
        assert_refused(&by(&format!("client_names = {wrong}")), 3, "wrong-value");
    }
    assert_refused(&by(""), 1, "missing");
    assert_refused(&by(&format!("{names}\nsecret_header = \"X-Secret\"")), 1, "missing");
}

#[test]
fn trusted_gateway_headers_cannot_be_reused() {
    let auth = trusted("X-Tenant", "X-Secret");
    let with = |lines: &str| format!("{auth}[[operation]]\nmatch = \"POST /x\"\n{lines}\n");
    for name in ["x-tenant", "X-Secret"] {
        assert_refused(&with(&format!("headers = [\"{name}\"]")), 5, "forbidden-header");
        let defaults = format!("{auth}[defaults]\nheaders = [\"{name}\"]\n");
        assert_refused(&defaults, 5, "forbidden-header");
    }
    assert_refused(&with("forward = { tenant_header = \"X-Secret\" }"), 5, "forbidden-header");
    assert!(policy(&(with("forward = { tenant_header = \"X-Tenant\" }") + SHARING)).is_ok());
}

#[test]
fn no_configured_credential_is_called_like_a_caller_without_one() {
    for name in ["jwt:", "jwt:alice", "trusted-header"] {
        let tenant = format!(
            "[[tenant]]\nname = \"a\"\ncredentials = [{{ name = \"{name}\", use = [\"claims\"], \
             api_key_sha256 = \"{DIGEST}\" }}]\n"
        );
        assert_refused(&tenant, 3, "wrong-value");
    }
}

const PASSTHROUGH: &str = "[auth.passthrough]\ntenant = \"app\"\ncredentials = \"stable\"\n";

#[test]
fn invalid_passthrough_and_forward_settings_are_rejected() {
    assert_refused("[auth.passthrough]\ntenant = \"app\"\n", 1, "missing");
    assert_refused(&PASSTHROUGH.replace("app", ""), 2, "wrong-value");
    for from in ["", "'Authorization'", "'cookie:'", "'header:Host'", "'header:Idempotency-Key'"] {
        assert_refused(&format!("{PASSTHROUGH}from = [{from}]"), 4, "wrong-value");
    }
    let forward = |url| format!("[auth.forward]\nurl = '{url}'\ncaller_header = 'X-User'\n");
    for url in ["auth", "ftp://a.test", "http://u:p@a.test:1", "http://a.test:99999"] {
        assert_refused(&(forward(url) + "tenant = 'a'"), 2, "wrong-value");
    }
    let forward = forward("https://a.test");
    assert_refused(&forward, 1, "missing");
    assert_refused(&format!("{forward}tenant = 'a'\nca_file = 'none.pem'"), 5, "auth-ca-file");
    assert_refused(&format!("{forward}tenant = 'a'\n{PASSTHROUGH}"), 1, "wrong-value");
}

#[test]
fn risky_auth_settings_warn_until_they_are_explicit() {
    let (jwt, proxy) = (jwt("jwks_file = 'jwks.json'"), trusted("X-Tenant", "X-Secret"));
    let isolated = format!("{jwt}[defaults]\nisolate = 'credential'\n");
    let tenant = "[[tenant]]\nname = 'app'\n";
    for (text, expected) in [
        (jwt.clone(), ""),
        (format!("{jwt}[defaults]\nisolate = 'tenant'"), ""),
        (format!("{isolated}{tenant}"), "unlisted-tenants"),
        (format!("[auth]\nunlisted_tenants = 'accept'\n{isolated}{tenant}"), ""),
        (format!("{proxy}{SHARING}"), ""),
        (format!("{proxy}caller_header = 'X-User'"), ""),
        ("[defaults]\ntenant = 'app'".to_owned(), ""),
        (PASSTHROUGH.to_owned(), ""),
        (format!("{PASSTHROUGH}{tenant}"), "unverified-without-quota"),
        (format!("{PASSTHROUGH}[defaults.forward]\ntenant_header = 'X-T'"), "unverified-forward"),
    ] {
        let (_, warnings) = Policy::parse(&folder().path().join("policy.toml"), &text).unwrap();
        assert_eq!(warnings.iter().map(|it| it.rule).collect::<String>(), expected, "{text}");
    }
}

#[test]
fn settings_that_split_or_merge_a_users_keys_warn() {
    const NATURAL: &str = "[[operation]]\nmatch = 'POST /a'\nnatural_key = ['/id']\n";
    const GUESTS: &str = "[[operation]]\nmatch = 'POST /a'\ntenant = 'app'\n";
    const SHARED: &str = "[[operation]]\nmatch = 'POST /a'\nisolate = 'tenant'\n";
    let passthrough =
        |mode, from| format!("{}from = ['{from}']\n", PASSTHROUGH.replace("stable", mode));
    let forward = "[auth.forward]\nurl = 'https://a.test'\ntenant = 'app'\n\
                   caller_header = 'X-User'\nfrom = ['cookie:id']\n";
    let proxy = trusted("X-Tenant", "X-Secret") + "caller_header = 'X-User'\n";
    let webhook = format!(
        "{GUESTS}profile = 'webhook'\nstore.500 = 'unknown'\n\
         natural_key = ['/id']\nisolate = 'tenant'"
    );
    for (auth, operation, expected) in [
        (passthrough("stable", "cookie:id"), "", "stable-cookie"),
        (passthrough("stable", "header:Cookie"), "", "stable-cookie"),
        (passthrough("mixed", "cookie:id"), "", ""),
        (passthrough("stable", "header:X-Token"), NATURAL, "stable-natural-key"),
        (passthrough("mixed", "header:X-Token"), NATURAL, "stable-natural-key"),
        (passthrough("stable", "header:X-Token"), &webhook, ""),
        (passthrough("rotating", "cookie:id"), NATURAL, ""),
        (passthrough("rotating", "cookie:id"), GUESTS, ""),
        (forward.replace("cookie:id", "header:X-Token"), GUESTS, ""),
        (forward.to_owned(), NATURAL, ""),
        (forward.to_owned(), &webhook, ""),
        (forward.to_owned(), SHARED, "shared-keys"),
        (forward.to_owned(), "[defaults]\nisolate = 'tenant'", "shared-keys"),
        (proxy, SHARED, "shared-keys"),
    ] {
        let text = auth + operation;
        let (_, warnings) = Policy::parse(&folder().path().join("policy.toml"), &text).unwrap();
        assert_eq!(warnings.iter().map(|it| it.rule).collect::<String>(), expected, "{text}");
    }
}

#[test]
fn mix_in_which_a_retry_changes_its_keys_is_refused_unless_it_is_stored() {
    const GUEST: &str = "anonymous-then-cookie";
    const KEY: &str = "unlisted-api-key";
    const ISOLATED: &str = "[defaults]\nisolate = 'credential'\n";
    let guests = |tenant| format!("[[operation]]\nmatch = 'POST /a'\ntenant = '{tenant}'\n");
    let keys = |tenant, usage| {
        let key = format!("name = 'k', api_key_sha256 = '{}', use = ['{usage}']", "ab".repeat(32));
        format!("[[tenant]]\nname = '{tenant}'\ncredentials = [{{ {key} }}]\n")
    };
    for (mode, from, rest, refusal) in [
        ("rotating", "cookie:id", guests("b"), Some(GUEST)),
        ("rotating", "cookie:id", guests("app") + ISOLATED, Some(GUEST)),
        ("mixed", "header:Cookie", guests("app"), Some(GUEST)),
        ("stable", "cookie:id", guests("app"), Some(GUEST)),
        ("rotating", "cookie:id", guests("app"), None),
        ("stable", "header:Authorization", guests("b"), None),
        ("rotating", "cookie:id", guests("b") + "profile = 'webhook'\nstore.500 = 'unknown'", None),
        ("rotating", "header:Authorization", keys("b", "gateway"), Some(KEY)),
        ("rotating", "header:X-API-Key", keys("app", "gateway") + ISOLATED, Some(KEY)),
        ("rotating", "header:Cookie", keys("b", "gateway"), Some(KEY)),
        ("rotating", "header:Authorization", keys("app", "gateway"), None),
        ("rotating", "header:Authorization", keys("b", "claims"), None),
        ("rotating", "cookie:id", keys("b", "gateway"), None),
        ("stable", "header:Authorization", keys("b", "gateway"), None),
    ] {
        let text = format!("{}from = ['{from}']\n{rest}", PASSTHROUGH.replace("stable", mode));
        let file = std::path::Path::new("policy.toml");
        let findings = Policy::parse(file, &text).err().map(|it| it.findings).unwrap_or_default();
        let error = findings.iter().find(|it| it.severity == crate::config::Severity::Error);
        assert_eq!(error.map(|it| it.rule), refusal, "{text}");

        let (_, warnings) = Policy::parse_accepted(file, &text).unwrap();
        assert!(refusal.is_none_or(|rule| warnings.iter().any(|it| it.rule == rule)), "{text}");
    }
}

#[test]
fn guests_beside_forward_auth_with_a_cookie_must_share_its_keys() {
    const SHARED: &str = "tenant = 'app'\nisolate = 'tenant'";
    for (users, from, operation, is_refused) in [
        ("tenant = 'app'", "cookie:id", "tenant = 'app'", true),
        ("tenant = 'app'", "header:Cookie", "tenant = 'guests'\nisolate = 'tenant'", true),
        ("tenant_header = 'X-Org'", "cookie:id", SHARED, true),
        ("tenant = 'app'", "cookie:id", SHARED, false),
        ("tenant = 'app'", "cookie:id", "", false),
        ("tenant = 'app'", "cookie:id", "tenant = 'app'\nnatural_key = ['/plan']", false),
        ("tenant = 'app'", "header:Authorization", "tenant = 'app'", false),
    ] {
        let text = format!(
            "[auth.forward]\nurl = '/me'\ncaller_header = 'X-User'\n{users}\nfrom = ['{from}']\n\
             [[operation]]\nmatch = 'POST /a'\n{operation}"
        );
        let file = std::path::Path::new("policy.toml");
        assert_eq!(Policy::parse(file, &text).is_err(), is_refused, "{text}");

        let (_, warnings) = Policy::parse_accepted(file, &text).unwrap();
        let rules = Vec::from_iter(warnings.iter().map(|it| it.rule));
        assert_eq!(rules.contains(&"anonymous-then-cookie"), is_refused, "{text}");
        assert!(!rules.contains(&"shared-keys"), "{text}");
    }
}

#[test]
fn no_warning_advises_splitting_a_natural_key_without_saying_so() {
    const NATURAL: &str = "[[operation]]\nmatch = 'POST /a'\nnatural_key = ['/id']\n";
    let warning = |text: String| {
        let (_, warnings) = Policy::parse(&folder().path().join("policy.toml"), &text).unwrap();
        warnings[0].message.clone()
    };

    assert!(!warning(format!("{PASSTHROUGH}{NATURAL}")).contains("[auth.forward]"));
}

#[test]
fn an_unlisted_passthrough_tenant_has_a_default_quota() {
    assert_eq!(policy(PASSTHROUGH).unwrap().quotas()["app"].records, Some(10_000_000));
}

#[test]
fn a_credential_name_is_reserved_only_while_its_method_is_enabled() {
    let tenant = format!(
        "[[tenant]]\nname = 'a'\n\
         credentials = [{{ name = 'passthrough:a', use = ['claims'], \
         api_key_sha256 = '{DIGEST}' }}]"
    );
    let older = policy(&tenant).unwrap();
    assert_eq!(older.of_record("x").scope("a", "passthrough:a", vec![]).credential, None);
    assert_refused(&format!("{PASSTHROUGH}{tenant}"), 4, "wrong-value");
}

#[test]
fn no_setting_stores_a_credential_header() {
    let passthrough = format!("{PASSTHROUGH}from = ['header:X-Token']\n");
    for (auth, setting) in [
        (passthrough.as_str(), "references = ['header:x-token']"),
        (&passthrough, "scope_by = ['header:X-Token']"),
        (&passthrough, "headers = ['X-Token']"),
        ("[auth]\napi_key_header = 'X-Token'\n", "scope_by = ['header:X-Token']"),
        (&trusted("X-Tenant", "X-Secret"), "references = ['header:X-Secret']"),
        ("", "references = ['header:X-API-Key']"),
    ] {
        assert_refused(&format!("{auth}[defaults]\n{setting}"), 1, "forbidden-header");
    }
    assert!(policy("[defaults]\nscope_by = ['header:X-API-Key']").is_ok(), "an older policy");
}

#[test]
fn forward_auth_takes_a_path_and_a_member_of_its_response() {
    let forward =
        |url: &str, more: &str| format!("[auth.forward]\ntenant = 'a'\nurl = '{url}'\n{more}");
    let text = forward("/v1/me?fields=id", "caller = 'json:/user/id'");
    let (_, warnings) = Policy::parse(&folder().path().join("policy.toml"), &text).unwrap();
    assert!(warnings.is_empty());

    for url in ["//other.test/me", "/a b", "/me#id", "v1/me"] {
        assert_refused(&forward(url, "caller = 'json:/id'"), 3, "wrong-value");
    }
    for caller in ["/id", "json:id", "json:/*", "header:X-User"] {
        assert_refused(&forward("/me", &format!("caller = '{caller}'")), 4, "wrong-value");
    }
    for list in ["[]", "['json:/id', '/kind']", "['json:/id', 'json:/id']"] {
        assert_refused(&forward("/me", &format!("caller = {list}")), 4, "wrong-value");
    }
    assert_refused(&forward("/me", ""), 1, "missing");
    assert_refused(&forward("/me", "caller = 'json:/id'\ncaller_header = 'X-U'"), 5, "wrong-value");
    assert_refused(&forward("/me", "caller = 'json:/id'\nca_file = 'ca.pem'"), 5, "wrong-value");
}

#[test]
fn tenant_that_looks_like_a_pointer_gets_a_warning() {
    let text = "[auth.forward]\nurl = '/me'\ncaller = 'json:/id'\ntenant = 'json:/env'";
    let (_, warnings) = Policy::parse(&folder().path().join("policy.toml"), text).unwrap();
    assert_eq!(Vec::from_iter(warnings.iter().map(|warning| warning.rule)), ["literal-tenant"]);
}
