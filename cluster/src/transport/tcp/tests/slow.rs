//! Tests with a link that is slower than its traffic.

use super::*;
use crate::timings::PROBE_INTERVAL;
use crate::transport::frame::{self, FrameReader};
use crate::transport::rpc::Opcode;

#[tokio::test]
async fn timeout_is_definite_only_for_a_cancellable_request_that_never_left() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (one, _unread) = start_beside(&listener).await;
    let call = |opcode: Opcode, bytes| {
        let request = request(opcode.into(), vec![0; bytes]);
        one.transport.call(TWO, request, Duration::from_millis(500))
    };

    let started = call(Opcode::Submit, 20 << 20);
    let queued = call(Opcode::Submit, 10);
    let announcement = call(Opcode::Synced, 10);
    assert_eq!(queued.await, Err(CallError::Expired));
    assert_eq!(started.await, Err(CallError::TimedOut));
    assert_eq!(announcement.await, Err(CallError::TimedOut));
}

#[tokio::test]
async fn unfinished_upload_is_acknowledged() {
    let (listener, addr) = listen();
    let (_unanswering, silent) = listen();
    let one = Node::start(fixtures::config(1, &[(1, addr), (2, silent)]), listener);
    let (read, mut write) = dial_as(2, &one).await.into_split();

    let upload = async {
        for packet in framed(16, 1, &[0; 100_000]).chunks(1400).take(20) {
            write.write_all(packet).await.unwrap();
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    };
    let mut reader = FrameReader::new(read);
    tokio::select! {
        () = upload => panic!("the peer stayed silent"),
        filled = reader.fill() => assert!(filled.unwrap()),
    }
    assert_eq!(reader.take().unwrap().unwrap().head, Head::of(frame::PONG, frame::NO_CALL));
}

#[tokio::test]
async fn heartbeat_passes_blocked_data_until_the_data_connection_is_given_up() {
    let (one, two) = start_two().await;
    let append = || one.call(TWO, Opcode::StreamAppend.into(), vec![0; 16 << 20]);

    // The peer stops reading once it holds this much.
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push((append(), two.mock.served().await));
    }
    let blocked = append();

    let _echo = echo(&two.mock);
    let heartbeat = || request(Opcode::Append.into(), "");
    while one.transport.call(TWO, heartbeat(), PROBE_INTERVAL).await.is_err() {
        assert!(one.transport.is_connected(TWO), "no heartbeat passed");
    }
    assert_eq!(blocked.await, Err(CallError::Lost));
}
