//! `oncegate probe` against the same API with and without the gateway.

use std::process::{Command, Output};

use serde_json::Value;

use crate::support::cluster::Setup;
use crate::support::policy::{api_key, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

fn probe(url: &str, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_oncegate"))
        .args(["probe", url, "--body", r#"{"item":"book"}"#])
        .args(["--header", &format!("Authorization: Bearer {}", api_key("a"))])
        .args(arguments)
        .output()
        .unwrap()
}

/// The exit status, and a lookup for each check's result.
fn found(output: &Output) -> (Option<i32>, impl Fn(&str) -> String) {
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no report: {error}"));
    (output.status.code(), move |term: &str| {
        let term = &report[term];
        format!("{}: {}", term["found"].as_str().unwrap(), term["detail"].as_str().unwrap())
    })
}

#[test]
fn probe_detects_whether_an_api_honours_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], ""), upstream.address).start().await;
        let url = format!("http://{}/orders", cluster.gateway(0));

        let refused = probe(&url, &["--json"]);
        assert_eq!(refused.status.code(), Some(2));
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(said.contains("real POST requests") && said.contains("Nothing was sent"), "{said}");
        assert_eq!(upstream.ledger().len(), 0);

        let output = probe(&url, &["--json", "--accept-effects"]);
        let (status, term) = found(&output);
        assert_eq!(status, Some(0));
        assert_eq!(term("header"), "honoured: idempotency-key");
        assert_eq!(term("replay"), "replayed: 201, the original response");
        assert_eq!(term("marker"), "there: idempotent-replayed: true");
        assert!(term("retention").starts_with("said: "), "{}", term("retention"));
        assert_eq!(term("mismatch"), "refused: 422 key-reused");
        assert_eq!(term("key_limit"), "exact: 255 bytes");
        assert_eq!(term("terms"), "published: /.well-known/idempotency");
        let both = term("concurrency");
        assert!(both.starts_with("shared") || both == "refused: 409 key-in-progress", "{both}");
        assert!(upstream.ledger().len() <= 5, "{}", upstream.ledger().len());

        let before = upstream.ledger().len();
        let output =
            probe(&format!("http://{}/orders", upstream.address), &["--json", "--accept-effects"]);
        let (status, term) = found(&output);
        assert_eq!(status, Some(1));
        assert_eq!(term("header"), "ignored: idempotency-key");
        assert!(term("replay").starts_with("executed"), "{}", term("replay"));
        assert_eq!(upstream.ledger().len() - before, 4, "it ends early");
    });
}

#[test]
fn an_api_that_takes_quoted_keys_alone_is_probed_with_these() {
    run(async {
        let upstream = Upstream::start().await;
        let strict = "[[operation]]\nmatch = \"POST /orders\"\nprofile = \"draft-07\"\n\
                      retention = \"24h\"\n";
        let cluster = Setup::single(policy(&["a"], strict), upstream.address).start().await;
        let url = format!("http://{}/orders", cluster.gateway(0));
        let bare = probe(&url, &["--accept-effects"]);
        assert_eq!(bare.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&bare.stderr).contains("--quoted"));
        let output = probe(&url, &["--json", "--accept-effects", "--quoted"]);
        let (status, term) = found(&output);
        assert_eq!((status, term("key_limit").as_str()), (Some(0), "exact: 255 bytes"));
    });
}

#[test]
fn key_in_the_body_is_probed() {
    run(async {
        let upstream = Upstream::start().await;
        let in_body = "[[operation]]\nmatch = 'POST /orders'\nkey_from = ['/meta/key']\n";
        let cluster = Setup::single(policy(&["a"], in_body), upstream.address).start().await;
        let url = format!("http://{}/orders", cluster.gateway(0));
        for (field, expected) in [("/meta/key", "honoured"), ("/other", "ignored")] {
            let output = probe(&url, &["--json", "--accept-effects", "--key-from", field]);
            let (_, term) = found(&output);
            assert_eq!(term("header"), format!("{expected}: json:{field}"));
            assert!(term("effects").starts_with("not measured"));
        }
    });
}
