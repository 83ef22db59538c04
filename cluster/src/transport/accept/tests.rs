use futures_util::FutureExt;

use super::*;
use crate::clock::SimulatedClock;
use crate::codec;
use crate::transport::fixtures::{self, Event, MockService};
use crate::transport::handshake::Identity;
use crate::transport::refusals::Refusals;

fn local() -> (Arc<Local>, Arc<MockService>) {
    let mock = MockService::new();
    let local = Local::new(
        Identity::new(&fixtures::config(1, &[]), [1; 16]),
        None,
        fixtures::guard(&SimulatedClock::new(0), 1),
        mock.clone(),
        Arc::new(Refusals::default()),
    );
    (Arc::new(local), mock)
}

fn hello(node: NodeId) -> PeerHello {
    PeerHello { node, instance: [0; 16], lane: Lane::Data, version: codec::WIRE }
}

#[tokio::test]
async fn slot_is_freed_only_after_the_disconnect_was_reported() {
    let (local, mock) = local();
    let slots = Arc::new(ConnectionSlots::default());
    let first = ConnectionSlot::take(&slots, hello(NodeId(2)), &local).await;
    let other = ConnectionSlot::take(&slots, hello(NodeId(3)), &local).await;
    let mut second = Box::pin(ConnectionSlot::take(&slots, hello(NodeId(2)), &local));
    let mut third = Box::pin(ConnectionSlot::take(&slots, hello(NodeId(2)), &local));
    assert!((&mut second).now_or_never().is_none());
    assert!((&mut third).now_or_never().is_none());
    assert!(first.leave.notified().now_or_never().is_some(), "the sitter is asked to leave");
    assert!(other.leave.notified().now_or_never().is_none(), "another node's sitter is not");

    let caller = first.caller;
    drop(first);
    let Event::Closed(closed) = mock.event().await else { panic!("served") };
    assert_eq!(closed, caller);
    assert!((&mut third).now_or_never().is_none(), "the second comes before the third");
    let second = second.await;
    assert!(second.leave.notified().now_or_never().is_some(), "and has to leave at once");
    drop(second);
    third.await;
}

#[tokio::test]
async fn unadmitted_peer_is_not_reported_to_the_service() {
    let (local, mock) = local();
    let slots = Arc::new(ConnectionSlots::default());
    let first = ConnectionSlot::take(&slots, hello(NodeId(2)), &local).await;
    let mut second = Box::pin(ConnectionSlot::take(&slots, hello(NodeId(2)), &local));
    assert!((&mut second).now_or_never().is_none());
    drop(second);
    assert!(!mock.has_event().await);
    drop(first);
    assert!(matches!(mock.event().await, Event::Closed(_)));
    assert!(slots.lock().is_empty());
}

#[tokio::test]
async fn peer_that_does_not_read_is_dropped_before_responses_fill_memory() {
    let (local, mock) = local();
    let slots = Arc::new(ConnectionSlots::default());
    let slot = ConnectionSlot::take(&slots, hello(NodeId(2)), &local).await;
    let body = bytes::Bytes::from(vec![0; 1 << 20]);
    let mut responded = 0;
    while !slot.inbound.is_closed() {
        assert!(slot.inbound.serving.begin(1, 0).await);
        let until = Instant::now() + Duration::from_secs(60);
        Reply::new(slot.inbound.clone(), responded, 0, until).send(body.clone());
        responded += 1;
        assert!(responded < 100_000, "the answers have no end");
    }
    assert!(responded > 10_000, "a response that does not fit is replaced by a short error");
    drop(slot);
    assert!(matches!(mock.event().await, Event::Closed(_)));
}

#[tokio::test]
async fn the_gateway_limit_includes_unfinished_handshakes() {
    let (local, _desk) = local();
    let slots = Arc::new(ConnectionSlots::default());
    let admits = |node| Acceptor::new(&local, &slots).admit(&hello(node));
    let mut sitting = Vec::new();
    for random in 0..GATEWAYS_MAX as u64 {
        let acceptor = Acceptor::new(&local, &slots);
        assert_eq!(acceptor.admit(&hello(NodeId::of_gateway(random))), Ok(()));
        sitting.push(acceptor);
    }
    let refused = admits(NodeId::of_gateway(1000)).unwrap_err();
    assert!(refused.contains("64 gateways"), "{refused}");
    assert_eq!(admits(NodeId::of_gateway(7)), Ok(()), "it comes back");
    assert_eq!(admits(NodeId(2)), Ok(()), "nodes are not counted");
    sitting.pop();
    assert_eq!(admits(NodeId::of_gateway(1000)), Ok(()));
}
