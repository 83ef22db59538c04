//! Clients that stop sending, and answer no ping.

use tokio::io::DuplexStream;
use tokio::time::{Duration, sleep};

use super::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frames, GET, HEADERS, WINDOW_UPDATE, block, frame,
    head,
};
use crate::net::listener::detect::HttpVersion;
use crate::net::listener::http2::{GOAWAY_WAIT, PING_WAIT};
use crate::net::listener::tests::{LARGE, Served, TIMEOUT, serve_for_test};
use crate::net::listener::{HEAD_TIME_MAX, IDLE_MAX};

const SECOND: Duration = Duration::from_secs(1);

async fn connect(served: &Served) -> Frames<DuplexStream> {
    Frames::begin(served.connect(HttpVersion::Http2), &[]).await
}

async fn assert_closes_after(frames: &mut Frames<DuplexStream>, wait: Duration) {
    sleep(wait - SECOND).await;
    assert!(!frames.is_closed().await, "closed before {wait:?}");
    sleep(2 * SECOND).await;
    assert!(frames.is_closed().await, "open after {wait:?}");
}

#[tokio::test(start_paused = true)]
async fn unfinished_head_has_the_header_timeout() {
    let served = serve_for_test(TIMEOUT).await;
    let first = frame(HEADERS, END_STREAM, 1, &block(&GET));
    let last = frame(CONTINUATION, END_HEADERS, 1, &block(&[("x", "y")]));
    for bytes in [&head(1, &GET)[..12], &first[..], &[&first[..], &last[..10]].concat()[..]] {
        let mut frames = connect(&served).await;
        frames.send(bytes).await;
        assert_closes_after(&mut frames, HEAD_TIME_MAX).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_slow_head_has_its_own_time() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = connect(&served).await;
    let mut rest = Vec::new();
    for stream in [1, 3, 5] {
        // The connection is never seen between two heads.
        frames.send(&[rest, frame(HEADERS, END_STREAM, stream, &block(&GET))].concat()).await;
        rest = frame(CONTINUATION, END_HEADERS, stream, &[]);
        sleep(HEAD_TIME_MAX - SECOND).await;
    }
    for byte in rest {
        frames.send(&[byte]).await;
        sleep(SECOND / 100).await;
    }
    assert_eq!(frames.about(5).await.kind, HEADERS);
    assert_closes_after(&mut frames, IDLE_MAX + GOAWAY_WAIT).await;
}

#[tokio::test(start_paused = true)]
async fn silence_after_a_response_has_the_idle_timeout() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = connect(&served).await;
    frames.send(&head(1, &GET)).await;
    assert_eq!(frames.about(1).await.kind, HEADERS);
    assert_closes_after(&mut frames, IDLE_MAX + GOAWAY_WAIT).await;
}

/// The whole response may still be in the client's receive buffer.
#[tokio::test(start_paused = true)]
async fn large_response_leaves_time_to_read_it() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = connect(&served).await;
    frames.send(&head(1, &[GET[0], (":path", "/large"), GET[2], GET[3]])).await;
    for stream in [0, 1] {
        frames.send(&frame(WINDOW_UPDATE, 0, stream, &(LARGE as u32).to_be_bytes())).await;
    }
    let mut taken = 0;
    while taken < LARGE {
        let next = frames.about(1).await;
        taken += if next.kind == DATA { next.payload.len() } else { 0 };
    }

    sleep(PING_WAIT - SECOND).await;
    assert!(!frames.is_closed().await);
    sleep(2 * (SECOND + GOAWAY_WAIT)).await;
    assert!(frames.is_closed().await);
}

#[tokio::test(start_paused = true)]
async fn request_that_crosses_the_goaway_is_served() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = connect(&served).await;
    sleep(IDLE_MAX + SECOND).await;
    frames.send(&head(1, &[GET[0], (":path", "/wait"), GET[2], GET[3]])).await;
    served.reached.notified().await;

    sleep(10 * GOAWAY_WAIT).await;
    served.go.notify_one();
    while frames.next().await.stream != 1 {}
}
