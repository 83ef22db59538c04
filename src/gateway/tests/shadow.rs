//! Tests shadow mode with unresponsive shards.

use super::client::Served;
use super::stub::Stub;
use crate::store::tests::Kind;

const SHADOW: &str = "[defaults]\nmode = \"shadow\"\n";

#[tokio::test]
async fn a_request_that_is_observed_waits_for_no_shard() {
    let stub = Stub::responding("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await;
    let served = Served::new(&stub, SHADOW).await;
    served.backend.hold(Kind::Claim);
    for _ in 0..2 {
        let got = served.keyed("POST /orders", "k", "{}").await;
        assert_eq!((got.status(), got.one("idempotency-expires")), (200, None));
    }
    served.backend.until(Kind::Claim, 2).await;
    served.backend.let_go();
    // Wait for the first outcome, which later verdicts depend on.
    served.backend.until(Kind::Complete, 1).await;
}
