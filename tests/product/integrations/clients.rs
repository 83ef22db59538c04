//! Real client libraries, using their own keys and retries, against a faulty upstream.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::Setup;
use crate::support::policy::{SHORT_LEASES, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, tools};

/// The script's result for each call.
fn calls(python: &Path, script: &str, base: &str) -> HashMap<String, Value> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(script);
    let output = Command::new(python).arg(script).arg(base).arg(api_key("a")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let said = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    said.map(|said| (said["call"].as_str().unwrap().to_owned(), said)).collect()
}

#[test]
#[ignore = "needs Stripe's Python library"]
fn a_payment_library_with_retries_of_its_own_never_charges_twice() {
    never_charges_twice("default", ("APIError", Some(422)));
}

/// With the Stripe profile, the SDK recognises key reuse as an idempotency error.
#[test]
#[ignore = "needs Stripe's Python library"]
fn a_payment_library_never_charges_twice_in_its_own_profile_either() {
    never_charges_twice("stripe", ("IdempotencyError", Some(400)));
}

/// `edited` is the result expected from the SDK when a key is reused for a different request.
fn never_charges_twice(profile: &str, edited: (&str, Option<u64>)) {
    run(async {
        let python = tools::python("stripe");
        let upstream = Upstream::start().await;
        let defaults = format!("{SHORT_LEASES}profile = \"{profile}\"\n");
        let cluster = Setup::new(policy(&["a"], &defaults), upstream.address).start().await;
        let base = format!("http://{}", cluster.gateway(0));
        let calls = tokio::task::spawn_blocking(move || calls(&python, "stripe_sdk.py", &base));
        let calls = calls.await.unwrap();
        let ended = |call: &str| {
            let said = &calls[call];
            (said["ended"].as_str().unwrap(), said["status"].as_u64())
        };
        assert_eq!(ended("plain"), ("fine", Some(201)));
        assert_ne!(ended("reset after the work").0, "fine", "nobody can tell what became of it");
        assert_eq!(ended("fails after the work").1, Some(500));
        assert_eq!(ended("slower than the client"), ("fine", Some(201)));
        assert_eq!(calls["slower than the client"]["replayed"], true);
        assert_eq!(ended("first"), ("fine", Some(201)));
        assert_eq!(calls["repeated"]["body"], calls["first"]["body"]);
        assert_eq!(calls["repeated"]["replayed"], true);
        assert_eq!(ended("edited"), edited);

        // Each key, including those that the SDK generated, executes once despite retries.
        let mut executions = HashMap::new();
        for execution in upstream.ledger() {
            assert!(!execution.key.is_empty(), "the library sends a key with every POST");
            *executions.entry(execution.key).or_insert(0) += 1;
        }
        assert_eq!(executions.len(), 5, "{executions:?}");
        assert!(executions.values().all(|times| *times == 1), "{executions:?}");
    });
}
