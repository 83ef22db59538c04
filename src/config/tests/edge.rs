//! Tests for tenant limits and forwarding settings.

use std::num::NonZeroU32;

use cluster::Quota;
use protocol::policy::{Effect, ResponseSource, classify};

use super::*;
use crate::net::tls::ClientCerts;

#[test]
fn a_rate_limit_needs_a_rate_and_may_have_a_burst() {
    let limit = |text: &str| policy(text).unwrap().rate_limit;
    let count = |number| NonZeroU32::new(number).unwrap();
    assert_eq!(limit(""), None);
    let both = RateLimit { per_second: count(100), burst: count(200) };
    assert_eq!(limit("rate_limit = { per_second = 100, burst = 200 }"), Some(both));
    let even = RateLimit { per_second: count(5), burst: count(5) };
    assert_eq!(limit("rate_limit = { per_second = 5 }"), Some(even));
    assert_refused("rate_limit = { burst = 5 }", "missing");
    assert_refused("rate_limit = { per_second = 0 }", "out-of-range");
    assert_refused("rate_limit = { per_second = 1000001 }", "out-of-range");
    assert_refused("rate_limit = { per_second = 1, burts = 2 }", "unknown-name");
    assert_refused("rate_limit = 5", "wrong-type");
}

#[test]
fn request_and_response_body_limits_have_defaults() {
    let gateway = |text: &str| process(text).unwrap().0.gateway.unwrap();
    let (text, _) = PROCESS.split_once("answers_from").unwrap();
    assert_eq!(gateway(text).max_request_body, ByteSize::mib(1));
    assert_eq!(gateway(text).answers_from, ResponseSource::Application);
    let kept = |size: &str| policy(&operation(&format!("max_snapshot = \"{size}\"")));
    let most = kept("1MiB").unwrap();
    let most = most.matching(&Method::POST, "/v1/x").settings.max_snapshot;
    assert_eq!(most, ByteSize::mib(1));
    assert!(kept("1025KiB").unwrap_err().contains("error[out-of-range]"));
}

#[test]
fn a_quota_limits_keys_or_bytes_of_one_tenant() {
    let tenant = |name: &str, more: &str| {
        format!("[[tenant]]\nname = \"{name}\"\ncredentials = []\n{more}\n")
    };
    let of = |more: &str| {
        let text = tenant("a", more) + &tenant("b", "");
        policy(&text).unwrap().quotas().into_iter().collect::<Vec<_>>()
    };
    assert_eq!(of(""), []);
    let only = |records, bytes| [("a".to_owned(), Quota { records, bytes })];
    let both = only(Some(1_000_000), Some(10 << 30));
    assert_eq!(of("quota = { keys = 1000000, bytes = \"10GiB\" }"), both);
    assert_eq!(of("quota = { keys = 5 }"), only(Some(5), None));
    assert_eq!(of("quota = { bytes = \"1KiB\" }"), only(None, Some(1024)));
    let observing = policy("[defaults]\nmode = \"shadow\"\n").unwrap().quotas();
    assert!(observing[""].records.is_some(), "what is only observed is bounded too");
    for (more, rule) in [
        ("quota = {}", "missing"),
        ("quota = { keys = 0 }", "out-of-range"),
        ("quota = { bytes = \"0B\" }", "wrong-value"),
        ("quota = { bytes = 1024 }", "wrong-type"),
        ("quota = { bytes = \"1024\" }", "wrong-unit"),
        ("quota = { bytes = \"2PiB\" }", "out-of-range"),
        ("quota = { kyes = 5, keys = 5 }", "unknown-name"),
        ("quota = 5", "wrong-type"),
    ] {
        assert_refused(&tenant("a", more), rule);
    }
}

#[test]
fn a_derived_key_fits_every_downstream_and_frees_the_clients_key() {
    let derived = "forward = { key = \"derived\" }\n";
    let of = |text: &str| {
        let policy = policy(&operation(&format!("{derived}{text}"))).unwrap();
        let operation = policy.matching(&Method::POST, "/v1/x").settings.clone();
        (operation.forward.derives_key(), operation.key_max)
    };
    assert_eq!(of("downstream = [{ key_max = 36 }]"), (true, 255));
    assert_eq!(of("downstream = [{ key_max = 36 }]\nkey_max = 300"), (true, 300));
    let short = operation(&format!("{derived}downstream = [{{ key_max = 35 }}]"));
    assert_refused(&short, "derived-key-above-downstream");
    let defaults = "[defaults]\nforward = { key = \"derived\" }\n";
    assert!(policy(defaults).unwrap().matching(&Method::POST, "/").settings.forward.derives_key());
}

#[test]
fn releasing_unknown_outcomes_is_rejected_for_money_and_warns_elsewhere() {
    let rules = |lines: &str| {
        let (_, found) = Policy::parse(Path::new("policy.toml"), &operation(lines)).unwrap();
        found.into_iter().map(|finding| finding.rule).collect::<Vec<_>>()
    };
    let safe = "downstream = [{ idempotent = true, retention = \"30d\" }]\n";
    for status in ["408", "500", "524", "5xx"] {
        let store = format!("store = {{ \"{status}\" = \"release\" }}\n");
        assert_eq!(rules(&store), ["released-after-failure"], "{status}");
        assert_eq!(rules(&format!("{safe}{store}")), [""; 0], "{status}");
        assert_refused(&operation(&format!("money = true\n{store}")), "money-released");
    }
    assert_eq!(rules("store = { \"503\" = \"release\", \"404\" = \"release\" }"), [""; 0]);
    for status in ["201", "2xx"] {
        let store = format!("{safe}store = {{ \"{status}\" = \"release\" }}");
        assert_refused(&operation(&store), "forbidden-store");
    }
}

/// A release changes the derived key, so downstreams could not recognize the retry.
#[test]
fn unknown_outcome_is_never_released_under_a_derived_key() {
    let downstream = "downstream = [{ idempotent = true }]\n";
    let retryable = |lines: &str| {
        let policy = policy(&operation(&format!("{downstream}{lines}"))).unwrap();
        let store = &policy.matching(&Method::POST, "/v1/x").settings.store;
        classify(store, ResponseSource::Application, 502, Some(b"retryable"), false, 1)
    };
    assert_eq!(retryable("store = { \"502\" = \"release\" }"), Effect::Release);
    for derived in ["forward = { key = \"derived\" }\n", "natural_key = [\"/id\"]\n"] {
        for status in ["502", "504"] {
            let store = format!("{derived}{downstream}store = {{ \"{status}\" = \"release\" }}");
            assert_refused(&operation(&store), "released-under-another-key");
        }
        assert_eq!(retryable(derived), Effect::Unknown);
        let alone = format!("{derived}store = {{ \"502\" = \"release\" }}");
        assert_refused(&operation(&alone), "forbidden-store");
    }
}

#[test]
fn headers_that_mean_something_else_are_refused() {
    for name in ["Host", "Idempotency-Fence", "X-Forwarded-For", "Via", "TE", "Idempotent-Replayed"]
    {
        assert_refused(&operation(&format!("headers = [\"{name}\"]")), "forbidden-header");
        let forward = format!("forward = {{ tenant_header = \"{name}\" }}");
        assert_refused(&operation(&forward), "wrong-value");
    }
    for name in ["Idempotency-Key", "X-Key"] {
        let forward = format!("forward = {{ tenant_header = \"{name}\" }}");
        assert_refused(
            &operation(&format!("{forward}\nheaders = [\"X-Key\"]")),
            "forbidden-header",
        );
    }
    assert!(policy(&operation("forward = { tenant_header = \"X-Tenant\" }")).is_ok());
}

#[test]
fn upstream_tls_uses_the_configured_ca_file() {
    let process_with = |ca: &str, upstream: &str| {
        let text = PROCESS.replace("upstream = \"http://127.0.0.1:9999\"", upstream);
        let dir = process_dir(&text);
        fs::write(dir.path().join("ca.pem"), ca).unwrap();
        Process::load(&dir.path().join("oncegate.toml")).map_err(|refused| refused.to_string())
    };
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(Vec::new()).unwrap();
    let authority = params.self_signed(&key).unwrap().pem();
    let secure = "upstream = \"https://a.example\"\nupstream_ca_file = \"ca.pem\"";
    let (process, _) = process_with(&authority, secure).unwrap();
    assert!(process.gateway.unwrap().upstreams[""].tls.is_some());
    for (ca, upstream, message) in [
        ("", secure, "contains no certificate"),
        ("-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n", secure, "as PEM"),
        (&authority, "upstream = \"https://a\"\nupstream_ca_file = \"no.pem\"", "no.pem"),
        (&authority, "upstream = \"http://a\"\nupstream_ca_file = \"ca.pem\"", "needs an"),
    ] {
        let found = process_with(ca, upstream).unwrap_err();
        assert!(found.contains("error[wrong-value]") && found.contains(message), "{found}");
    }
}

#[test]
fn a_client_waits_for_a_second_at_least() {
    assert_refused(&operation("answer_within = \"999ms\""), "out-of-range");
    assert!(policy(&operation("answer_within = \"1s\"")).is_ok());
}

#[test]
fn a_listener_speaks_tls_with_files_that_belong_together() {
    let authority = crate::net::tls::tests::Authority::new();
    let files = authority.server(None);
    let shown = |path: &std::path::Path| path.display().to_string();
    let (cert, key) = (shown(&files.cert_file), shown(&files.key_file));
    let ca = shown(&authority.ca_file());
    let both = format!("cert_file = \"{cert}\", key_file = \"{key}\"");
    let with = |tls: &str| {
        process(&format!("{PROCESS}tls = {{ {tls} }}\n[api]\nlisten = \"127.0.0.1:1\"\n"))
            .map(|(process, _)| process.gateway.unwrap().tls.unwrap())
    };
    assert_eq!(with(&both).unwrap(), files);
    for (more, certs) in
        [("", ClientCerts::Required), (", client_certs = \"optional\"", ClientCerts::Optional)]
    {
        let found = with(&format!("{both}, client_ca_file = \"{ca}\"{more}")).unwrap();
        assert_eq!(found.client_ca, Some((authority.ca_file(), certs)));
    }
    for (tls, expected) in [
        (format!("cert_file = \"{cert}\""), "needs \"key_file\""),
        (format!("cert_file = \"{key}\", key_file = \"{key}\""), "contains no certificate"),
        (format!("{both}, client_ca_file = \"none.pem\""), "none.pem"),
        (format!("{both}, client_certs = \"optional\""), "needs a \"client_ca_file\""),
        (format!("{both}, ca_file = \"{ca}\""), "has no setting \"ca_file\""),
    ] {
        let found = with(&tls).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
    let api = format!("[api]\nlisten = \"127.0.0.1:1\"\ntls = {{ {both} }}\n");
    let (process, _) = process(&format!("{PROCESS}{api}")).unwrap();
    assert_eq!(process.api.tls, Some(files));
}

#[test]
fn peer_tls_is_enabled_by_its_table() {
    let authority = crate::net::tls::tests::Authority::new();
    let (cert_file, key_file) = authority.issue("node", &["127.0.0.1"]);
    let ca_file = authority.ca_file();
    let table = format!(
        "[peer_tls]\ncert_file = \"{}\"\nkey_file = \"{}\"\nca_file = \"{}\"\n",
        cert_file.display(),
        key_file.display(),
        ca_file.display()
    );
    let read = |table: &str| {
        process(&format!("{PROCESS}{table}")).map(|(read, _)| read.peer_tls.map(|tls| tls.files))
    };
    assert_eq!(read("").unwrap(), None);
    let files = crate::net::tls::PeerFiles { cert_file, key_file, ca_file };
    assert_eq!(read(&table).unwrap(), Some(files));
    let found = read(&table.replace("ca_file", "client_ca_file")).unwrap_err();
    assert!(found.contains("needs \"ca_file\""), "{found}");
    let found = read(&table.replace("node.key", "node.pem")).unwrap_err();
    assert!(found.contains("\"peer_tls\" ("), "{found}");
}

#[test]
fn pasted_characters_are_named() {
    for (text, at, cause) in [
        ("[defaults]\nmoney\u{a0}= true", "2:6", "a non-breaking space"),
        ("[defaults]\nlease = “5s”", "2:9", "a typographic quote"),
        ("```toml\n[defaults]\n```", "1:1", "a Markdown code fence"),
    ] {
        let found = findings(text);
        assert!(found.starts_with(&format!("policy.toml:{at}: error[syntax]")), "{found}");
        assert!(found.lines().all(|line| line.contains(cause)), "{found}");
    }
    assert!(!findings("a = '\u{a0}' b # “c”").contains("U+"));
}

#[test]
fn key_that_is_pasted_in_place_of_its_path_is_not_quoted() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("oncegate.toml");
    let key = "-----BEGIN PRIVATE KEY-----\nMIIEsecret\n-----END PRIVATE KEY-----";
    let text = format!("[api]\ntls = {{ cert_file = 'cert.pem', key_file = {key:?} }}\n");
    std::fs::write(&file, text).unwrap();
    let error = crate::config::Process::load(&file).unwrap_err().to_string();
    assert!(error.contains("\"key_file\" must be the path of a file"), "{error}");
    assert!(!error.contains("MIIEsecret"), "{error}");
}
