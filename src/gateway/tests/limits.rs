//! Tests the limits enforced before a key is claimed.

use std::sync::Arc;

use bytesize::ByteSize;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::client::{Served, keyed};
use super::stub::{Step, Stub, TIMEOUT};
use crate::admission::BodyMemory;
use crate::store::tests::Kind;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const RATE: &str = "rate_limit = { per_second = 1, burst = 3 }\n";

/// More requests than the burst and the refill during the test allow.
const MANY: usize = 50;

/// A rate limit error is not stored, so the same key can execute later.
#[tokio::test]
async fn tenant_over_its_rate_is_refused_before_anything_is_claimed() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, RATE).await;
    for number in 0..MANY {
        let key = format!("k{number}");
        let got = served.keyed("POST /orders", &key, "{}").await;
        if got.status() == 200 {
            continue;
        }
        assert_eq!(got.problem(), (429, "rate-limited".into()));
        assert_eq!(got.one("retry-after"), Some("1"));
        let requested = served.backend.kinds().len();
        let mut refused = got;
        while refused.status() == 429 {
            assert_eq!(served.backend.kinds().len(), requested, "nothing was claimed");
            refused = served.keyed("POST /orders", &key, "{}").await;
        }
        assert_eq!((refused.status(), refused.is_replay()), (200, false), "the key was free");
        return;
    }
    panic!("nothing was refused");
}

#[tokio::test]
async fn a_tenant_does_not_get_around_its_rate_by_leaving_keys_out() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, RATE).await;
    let refused = async |head: &str| {
        for number in 0..MANY {
            if served.send_request(head, "").await.status() == 429 {
                return number;
            }
        }
        MANY
    };
    let known = "GET /orders HTTP/1.1\r\nauthorization: Bearer acme-key";
    assert!(refused(known).await < MANY);
    for nobody in ["GET /orders HTTP/1.1", "GET /orders HTTP/1.1\r\nauthorization: Bearer x"] {
        assert_eq!(refused(nobody).await, MANY, "{nobody}");
    }
}

#[tokio::test]
async fn rate_limited_client_learns_nothing_about_its_key() {
    let stub = Stub::responding(OK).await;
    let served = Served::new(&stub, RATE).await;
    let statuses = async |key: &str| {
        let mut seen = Vec::new();
        for _ in 0..MANY {
            seen.push(served.send_request(&keyed("POST /orders", key), "").await.status());
        }
        seen
    };
    let seen = statuses("not,a,key").await;
    assert!(seen.contains(&429) && seen.contains(&400), "{seen:?}");
    assert!(stub.seen().is_empty() && served.backend.kinds().is_empty());
}

#[tokio::test]
async fn request_without_response_memory_is_rejected_before_claiming() {
    let go = Arc::new(Notify::new());
    let stub = Stub::always(vec![Step::Wait(Arc::clone(&go)), Step::Write(OK.into())]).await;
    // Enough for one 64 KiB response.
    let memory = BodyMemory::new(ByteSize::kib(100));
    let served = Served::within(memory.clone(), &stub, "").await;
    let first = async { served.keyed("POST /orders", "k1", "{}").await };
    let second = async {
        stub.requests(1).await;
        let refused = served.keyed("POST /orders", "k2", "{}").await;
        assert_eq!(refused.problem(), (503, "shard-unavailable".into()));
        assert!(refused.one("retry-after").is_some());
        assert!(String::from_utf8_lossy(&refused.body).contains("\"executed\":\"no\""));
        assert_eq!(served.backend.submitted(Kind::Claim), 1, "nothing was claimed");
        go.notify_one();
    };
    let (first, ()) = tokio::join!(first, second);
    assert_eq!(first.status(), 200);
    let all_free = async {
        while memory.taken() > 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, all_free).await.expect("everything is given back");
    go.notify_one();
    assert_eq!(served.keyed("POST /orders", "k2", "{}").await.status(), 200);
}
