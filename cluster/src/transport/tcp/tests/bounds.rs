//! Tests with overloaded, slow, unresponsive, incompatible and malicious peers.

use tokio::io::AsyncReadExt;

use super::*;
use crate::transport::Reply;
use crate::transport::frame::{self, BODY_BYTES_MAX, FrameReader};
use crate::transport::outgoing::WAITING_BYTES_MAX;
use crate::transport::pending::PENDING_MAX;

#[tokio::test]
async fn a_full_table_of_calls_refuses_bulk_first_and_then_everything() {
    let (one, two) = start_two().await;
    let bulk: Vec<_> = (0..PENDING_MAX / 4 * 3).map(|_| one.call(TWO, 16, "")).collect();
    assert_eq!(one.call(TWO, 16, "").await, Err(CallError::Full));
    let urgent: Vec<_> = (0..PENDING_MAX / 4).map(|_| one.call(TWO, 15, "")).collect();
    assert_eq!(one.call(TWO, 15, "").await, Err(CallError::Full));
    // All of these fit within the peer's in-flight limit.
    for _ in 0..PENDING_MAX {
        two.mock.served().await.2.send(Bytes::new());
    }
    for call in bulk.into_iter().chain(urgent) {
        assert_eq!(call.await, Ok(Bytes::new()));
    }
}

#[tokio::test]
async fn a_peer_that_does_not_read_costs_a_bounded_buffer() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (one, _unread) = start_beside(&listener).await;
    let body = Bytes::from(vec![0; 1 << 20]);
    let mut taken = 0;
    loop {
        let call = one.call(TWO, 1, body.clone());
        tokio::task::yield_now().await;
        match futures_util::FutureExt::now_or_never(call) {
            None => taken += 1,
            Some(end) => {
                assert_eq!(end, Err(CallError::Full));
                break;
            }
        }
        assert!(taken < 200, "the buffer has no end");
    }
    // Data is held in the queue, the writer's buffer and the socket buffers.
    assert!(taken > WAITING_BYTES_MAX / (1 << 20) / 2, "{taken}");
    assert!(taken < 2 * WAITING_BYTES_MAX / (1 << 20) + 32, "{taken}");
    let too_long = Bytes::from(vec![0; BODY_BYTES_MAX + 1]);
    assert_eq!(one.call(TWO, 1, too_long).await, Err(CallError::Full));
}

#[tokio::test]
async fn more_requests_than_may_be_served_wait_on_the_wire() {
    let (listener, addr) = listen();
    let (_unanswering, silent) = listen();
    let one = Node::start(fixtures::config(1, &[(1, addr), (2, silent)]), listener);
    let mut stream = dial_as(2, &one).await;
    let frames: Vec<_> = (0..80).map(|call| framed(1, call, &[0; 1 << 20])).collect();
    let (mut read, mut write) = stream.split();
    let send = async {
        for frame in frames {
            write.write_all(&frame).await.unwrap();
        }
        std::future::pending::<()>().await;
    };
    let serve = async {
        let mut held: Vec<Reply> = Vec::new();
        for _ in 0..64 {
            held.push(one.mock.served().await.2);
        }
        // With 64 MiB in flight, reading resumes only when a request finishes.
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert!(!one.mock.has_event().await);
        for _ in 0..16 {
            held.pop().unwrap().send(Bytes::new());
            held.push(one.mock.served().await.2);
        }
    };
    tokio::select! {
        () = send => unreachable!("sends for ever"),
        () = serve => {}
    }
    let mut responses = FrameReader::new(&mut read);
    while responses.take().unwrap().is_none_or(|frame| frame.head.kind != frame::RESPONSE) {
        assert!(responses.buffered() > 0 || responses.fill().await.unwrap());
    }
}

#[tokio::test]
async fn malformed_request_closes_an_authenticated_connection() {
    let (listener, addr) = listen();
    let (_unanswering, silent) = listen();
    let one = Node::start(fixtures::config(1, &[(1, addr), (2, silent)]), listener);
    let hostile = [
        u32::MAX.to_le_bytes().to_vec(),
        (BODY_BYTES_MAX as u32 + 16).to_le_bytes().to_vec(),
        0_u32.to_le_bytes().to_vec(),
        framed(frame::RESPONSE, 1, b"an answer to nothing"),
        framed(255, 1, b""),
    ];
    for bytes in hostile {
        let mut stream = dial_as(2, &one).await;
        stream.write_all(&framed(1, 1, b"a good one first")).await.unwrap();
        let (caller, _, _reply) = one.mock.served().await;
        stream.write_all(&bytes).await.unwrap();
        let Event::Closed(closed) = one.mock.event().await else { panic!("served") };
        assert_eq!(closed, caller);
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest).await;
    }
}

#[tokio::test]
async fn malformed_response_makes_the_dialer_disconnect() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for bytes in
        [u32::MAX.to_le_bytes().to_vec(), framed(1, 1, b"a request"), framed(frame::PONG, 1, b"")]
    {
        let (one, mut stream) = start_beside(&listener).await;
        let call = one.call(TWO, 1, "");
        stream.write_all(&bytes).await.unwrap();
        assert_eq!(call.await, Err(CallError::Lost));
    }
}

#[tokio::test]
async fn unauthenticated_connections_are_bounded() {
    let (listener, addr) = listen();
    let (_unanswering, silent) = listen();
    let one = Node::start(fixtures::config(1, &[(1, addr), (2, silent)]), listener);
    let mut knocking = Vec::new();
    for _ in 0..64 {
        knocking.push(TcpStream::connect(addr).await.unwrap());
    }
    let mut late = TcpStream::connect(addr).await.unwrap();
    let mut nothing = [0];
    let received = tokio::time::timeout(SOON, late.read(&mut nothing)).await.unwrap();
    assert!(matches!(received, Ok(0) | Err(_)), "closed without a word: {received:?}");
    // The other connections are still open. Closing them frees their slots.
    knocking.clear();
    let mut stream = loop {
        let (identity, guard) = played(2, &one);
        let mut stream = TcpStream::connect(addr).await.unwrap();
        if identity
            .dial(&mut stream, ONE, Lane::Data, 0, &guard, &*MockService::new())
            .await
            .is_ok()
        {
            break stream;
        }
    };
    stream.write_all(&framed(1, 1, b"")).await.unwrap();
    assert_eq!(one.mock.served().await.0.node, TWO);
}

#[tokio::test]
async fn a_refusal_is_forgotten_when_the_peer_is_admitted_after_all() {
    let ((first, first_addr), (second, second_addr)) = (listen(), listen());
    let peers = [(1, first_addr), (2, second_addr)];
    let one = Node::start(fixtures::config(1, &peers), first);
    one.mock.refuse([2; 16]);
    let two = Node::start(fixtures::config(2, &peers), second);
    let expected = |peer, by_us| Refusal {
        peer,
        by_us,
        reason: "another data directory; use the old one".to_owned(),
    };
    eventually("both know", || {
        one.transport.refusals() == [expected(TWO, true)]
            && two.transport.refusals() == [expected(ONE, false)]
    })
    .await;
    one.mock.refuse([0; 16]);
    tokio::join!(one.connected_to(TWO), two.connected_to(ONE));
    assert!(one.transport.refusals().is_empty() && two.transport.refusals().is_empty());
}

#[tokio::test]
async fn silent_peer_is_disconnected_and_its_calls_fail() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (one, _silent) = start_beside(&listener).await;
    let call = one.transport.call(TWO, request(1, ""), Duration::from_secs(60));
    // From here on, time advances only when all tasks are idle.
    tokio::time::pause();
    let started = Instant::now();
    assert_eq!(call.await, Err(CallError::Lost));
    assert!(started.elapsed() <= Duration::from_secs(4), "{:?}", started.elapsed());
}

#[tokio::test]
async fn silent_dialer_loses_its_slot() {
    let (listener, addr) = listen();
    let (_unanswering, silent) = listen();
    let one = Node::start(fixtures::config(1, &[(1, addr), (2, silent)]), listener);
    let mut stream = dial_as(2, &one).await;
    stream.write_all(&framed(1, 1, b"")).await.unwrap();
    let (caller, _, _reply) = one.mock.served().await;
    tokio::time::pause();
    let Event::Closed(closed) = one.mock.event().await else { panic!("served") };
    assert_eq!(closed, caller);
}
