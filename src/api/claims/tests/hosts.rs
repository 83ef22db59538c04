//! Middleware requests that have an authority instead of a `Host` header.

use super::*;

const SCOPED: &str = "[[operation]]\nmatch = 'POST /x'\nscope_by = ['host']";
const SERVICES: &str = "[[service]]\nname = 'a'\nhosts = ['a.example']\n\
                        [[service]]\nname = 'b'\nhosts = ['b.example']";

const A: &str = "?authority=A.example:8443";
const B: &str = "?authority=b.example";
/// Middleware before 0.4.0.
const OLD: &str = "";

const RUNS: u64 = 0;
const REPLAYED: u64 = 201;

fn serve_at(version: u16, settings: &str) -> Served {
    let served = serve_policy(&format!("{POLICY}\n{settings}"));
    served.backend.set_feature_version(version);
    served
}

fn request(headers: &[(&str, &str)]) -> Value {
    json!({"caller": "alice", "attempt": rand::random::<u64>().to_string(), "method": "POST",
        "target": "/x", "headers": headers, "body_base64": ""})
}

/// Returns [`RUNS`], or the status that the client gets instead.
async fn send(served: &Served, query: &str, key: &str) -> u64 {
    let body =
        served.call(&format!("/http{query}"), request(&[("idempotency-key", key)])).await.body;
    if let Some(status) = body["response"]["status"].as_u64() {
        return status;
    }
    let response = json!({"status": REPLAYED, "headers": [], "body_base64": ""});
    let completion = json!({"handle": body["handle"], "response": response});
    assert_eq!(served.call("/http/complete", completion).await.status, 200, "{body}");
    RUNS
}

#[tokio::test]
async fn each_authority_has_the_keys_of_its_host() {
    for settings in [SCOPED, SERVICES] {
        let served = serve_at(8, settings);
        for (query, expected) in [(A, RUNS), (B, RUNS), (A, REPLAYED), (B, REPLAYED), (OLD, 400)] {
            assert_eq!(send(&served, query, "k").await, expected, "{settings} {query}");
        }
        let http1 = request(&[("idempotency-key", "k"), ("host", "a.example")]);
        assert_eq!(served.call("/http", http1).await.body["response"]["status"], REPLAYED);
    }
    assert_eq!(send(&serve_at(8, ""), OLD, "k").await, RUNS, "the host makes no difference");
}

#[tokio::test]
async fn record_without_a_host_is_found_until_it_expires() {
    for (settings, first) in [(SCOPED, OLD), (SCOPED, A), (SERVICES, OLD), (SERVICES, A)] {
        let served = serve_at(7, settings);
        assert_eq!(send(&served, first, "k").await, RUNS);
        for (version, query) in [(7, OLD), (7, A), (8, OLD), (8, A)] {
            served.backend.set_feature_version(version);
            assert_eq!(send(&served, query, "k").await, REPLAYED, "{version} {query}");
        }
        served.backend.advance(Millis::from_secs(2 * 86_400));
        assert_eq!([send(&served, A, "k").await, send(&served, B, "k").await], [RUNS; 2]);
    }
}

#[tokio::test]
async fn duplicates_that_race_with_the_upgrade_run_once() {
    let served = serve_at(7, SCOPED);
    let claim_without_host = served.backend.pause_command();
    let duplicate = async {
        claim_without_host.wait().await;
        served.backend.set_feature_version(8);
        let seen = send(&served, A, "k").await;
        claim_without_host.wait().await;
        seen
    };
    assert_eq!(tokio::join!(send(&served, A, "k"), duplicate), (409, RUNS));
    for version in [7, 8] {
        served.backend.set_feature_version(version);
        assert_eq!(send(&served, A, "k").await, REPLAYED);
    }
}
