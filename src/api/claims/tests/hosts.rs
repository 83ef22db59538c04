//! Middleware requests that have an authority instead of a `Host` header.

use protocol::{IdempotencyKey, RecordName, RecordStore};

use super::*;

const SCOPED: &str = "[[operation]]\nmatch = 'POST /x'\nscope_by = ['host']";
const SERVICES: &str = "[[service]]\nname = 'a'\nhosts = ['a.example']\n\
                        [[service]]\nname = 'b'\nhosts = ['b.example']";

const A: &str = "?authority=A.example:8443";
const B: &str = "?authority=b.example";
/// Middleware that reports no authority.
const OLD: &str = "";

const RUNS: u64 = 0;
const REPLAYED: u64 = 201;

fn serve_with(settings: &str) -> Served {
    serve_policy(&format!("{POLICY}\n{settings}"))
}

/// Gives `served` the record that old middleware has stored for the key "k", without a host.
async fn store_without_host(served: &Served, sub_account: &[&str]) {
    let plain = serve_with("");
    plain.backend.set_feature_version(cluster::features::OLDEST);
    assert_eq!(send(&plain, OLD, "k").await, RUNS);
    let (name, record) = plain.backend.with_shard(|shard| {
        let (name, record) = shard.records.iter().next().unwrap();
        (name.clone(), record.clone())
    });

    let mut scope = name.scope().unwrap();
    scope.sub_account = sub_account.iter().map(|value| (*value).to_owned()).collect();
    let name = RecordName::new(&scope, &IdempotencyKey::from_text("k", 1).unwrap());
    served.backend.with_shard(|shard| {
        let Ok(()) = shard.records.replace(&name, None, Some(&record));
    });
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
        let served = serve_with(settings);
        for (query, expected) in [(A, RUNS), (B, RUNS), (A, REPLAYED), (B, REPLAYED), (OLD, 400)] {
            assert_eq!(send(&served, query, "k").await, expected, "{settings} {query}");
        }
        let http1 = request(&[("idempotency-key", "k"), ("host", "a.example")]);
        assert_eq!(served.call("/http", http1).await.body["response"]["status"], REPLAYED);
    }
    assert_eq!(send(&serve_with(""), OLD, "k").await, RUNS, "the host makes no difference");
}

#[tokio::test]
async fn record_without_a_host_is_found_until_it_expires() {
    for (settings, sub_account) in [(SCOPED, &[""][..]), (SERVICES, &[])] {
        let served = serve_with(settings);
        store_without_host(&served, sub_account).await;
        for query in [OLD, A] {
            assert_eq!(send(&served, query, "k").await, REPLAYED, "{settings} {query}");
        }
        served.backend.advance(Millis::from_secs(2 * 86_400));
        assert_eq!([send(&served, A, "k").await, send(&served, B, "k").await], [RUNS; 2]);
    }
}

#[tokio::test]
async fn grant_yields_to_a_record_without_a_host_that_appears_during_its_claim() {
    let served = serve_with(SCOPED);
    let claim_with_host = served.backend.pause_command();
    let rival = async {
        claim_with_host.wait().await;
        store_without_host(&served, &[""]).await;
        claim_with_host.wait().await;
    };
    assert_eq!(tokio::join!(send(&served, A, "k"), rival).0, 409);
    assert_eq!(send(&served, A, "k").await, REPLAYED);
}
