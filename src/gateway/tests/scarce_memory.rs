//! Tests what becomes of a response that arrives while the process is at its memory limit.

use bytesize::ByteSize;

use super::client::Served;
use super::stub::Stub;
use crate::admission::{BodyMemory, Headroom, Meter, Reservation};

const BRIEF: &str = "[[operation]]\nmatch = 'POST /orders'\nlease = '2s'\nmax_execution = '2s'\n";

/// A gateway that uses `mebibytes` of 256, before an API whose responses have 60 kB.
async fn gateway(mebibytes: u64, status: u16) -> (Served, Stub, Reservation) {
    let meter = Meter::new(None);
    meter.pretend(mebibytes << 20);
    let memory = BodyMemory::new(ByteSize::mib(140)).within(Headroom::new(256 << 20, false, meter));
    let mut other_requests = memory.for_new_work();
    other_requests.grow(50 << 20).unwrap();

    let head = format!("HTTP/1.1 {status} X\r\ncontent-length: 60000\r\n\r\n");
    let stub = Stub::responding(&(head + &"x".repeat(60_000))).await;
    (Served::within(memory, &stub, BRIEF).await, stub, other_requests)
}

#[tokio::test]
async fn nearly_full_process_stores_whole_responses() {
    for status in [201, 500] {
        let (served, _stub, _others) = gateway(220, status).await;
        served.keyed("POST /orders", "k", "").await;
        let retry = served.keyed("POST /orders", "k", "").await;
        assert_eq!((retry.status(), retry.body.len(), retry.is_replay()), (status, 60_000, true));
    }
}

#[tokio::test]
async fn full_process_stores_the_outcome_and_delivers_the_body() {
    let (served, stub, _others) = gateway(250, 201).await;
    let first = served.keyed("POST /orders", "k", "").await;
    assert_eq!((first.status(), first.body.len()), (201, 60_000));

    let retry = served.keyed("POST /orders", "k", "").await;
    assert_eq!(retry.problem(), (409, "response-not-replayable".into()));
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn outcome_that_depends_on_an_unread_body_is_unknown() {
    let (served, stub, _others) = gateway(250, 500).await;
    served.keyed("POST /orders", "k", "").await;
    assert_eq!(served.keyed("POST /orders", "k", "").await.problem().1, "outcome-indeterminate");
    assert_eq!(stub.seen().len(), 1);
}
