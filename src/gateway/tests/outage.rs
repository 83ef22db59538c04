//! Tests a service whose requests all fail.

use std::time::Duration;

use super::authentication::{TRUSTED, trusted};
use super::client::Served;
use super::stub::{Step, Stub};

const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n";
const FAILED: &str = "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n";

#[tokio::test]
async fn refused_key_stays_free_while_replays_and_other_callers_continue() {
    let responses = [&[CREATED][..], &[FAILED; 8], &[CREATED]].concat();
    let stub = Stub::scripted(responses.into_iter().map(|it| vec![Step::Write(it.into())])).await;
    let served = Served::new(&stub, TRUSTED).await;
    let pay = async |tenant, key: &str| {
        served.send_request(&trusted("POST /orders", tenant, key), "{}").await
    };
    assert_eq!(pay("acme", "paid").await.status(), 201);
    for key in 0..8 {
        tokio::time::sleep(Duration::from_millis(160)).await;
        assert_eq!(pay("acme", &key.to_string()).await.status(), 500);
    }
    let refused = pay("acme", "new").await;
    assert_eq!(refused.problem(), (502, "upstream-unreachable".into()));
    assert_eq!(refused.one("retry-after"), Some("1"));
    assert!(pay("acme", "paid").await.is_replay());
    assert_eq!(stub.seen().len(), 9);
    for tenant in ["other", "acme"] {
        let got = pay(tenant, "new").await;
        assert_eq!((got.status(), got.is_replay()), (201, false), "{tenant}");
    }
}
