//! Tests against clients that exhaust CPU or memory without reading responses.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http_body_util::BodyExt;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frames, GET, GOAWAY, HEADERS, RST_STREAM,
    WINDOW_UPDATE, block, frame, head,
};
use crate::net::listener::Client;
use crate::net::listener::detect::HttpVersion;
use crate::net::listener::http2::{STREAMS_MAX, serve};
use crate::net::listener::tests::{LARGE, Served, TIMEOUT, serve_for_test};
use crate::net::listener::write_timeout::STALL_MAX;
use crate::net::shutdown::channel;

const CANCEL: u32 = 8;
const REFUSED_STREAM: u32 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;

/// A plain request for `path`.
fn get(path: &'static str) -> [(&'static str, &'static str); 4] {
    GET.map(|(name, value)| if name == ":path" { (name, path) } else { (name, value) })
}

/// Connects with an initial stream window of `bytes`.
async fn with_window(served: &Served, bytes: u32) -> Frames<DuplexStream> {
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    let setting = [&INITIAL_WINDOW_SIZE[..], &bytes.to_be_bytes()].concat();
    Frames::begin(served.connect(HttpVersion::Http2), &setting).await
}

/// hyper reports a stream reset with `NO_ERROR` as a normal end.
#[tokio::test]
async fn a_body_that_its_client_gives_up_is_not_whole() {
    const NO_ERROR: u32 = 0;
    for (length, end) in [
        (None, Some(NO_ERROR)),
        (Some("4"), Some(NO_ERROR)),
        (Some("4"), Some(CANCEL)),
        (None, None),
        (Some("2"), None),
    ] {
        let (sender, whole) = mpsc::channel(1);
        let router = Router::new().fallback(|body: Body| async move {
            sender.send(body.collect().await.is_ok()).await.unwrap();
        });
        let (client, server) = duplex(4096);
        let address = ([127, 0, 0, 1], 1).into();
        let known = Client { address, secure: false, names: Arc::default() };
        let (_stopper, stop) = channel();
        tokio::spawn(serve(server, known, router.into(), stop, Default::default()));
        let mut frames = Frames::begin(client, &[]).await;
        let length = length.map(|length| ("content-length", length));
        let fields: Vec<_> = get("/").into_iter().chain(length).collect();
        frames.send(&frame(HEADERS, END_HEADERS, 1, &block(&fields))).await;
        let last = if end.is_none() { END_STREAM } else { 0 };
        frames.send(&frame(DATA, last, 1, b"pa")).await;
        if let Some(code) = end {
            frames.send(&frame(RST_STREAM, 0, 1, &code.to_be_bytes())).await;
        }
        let mut whole = whole;
        let seen = timeout(TIMEOUT, whole.recv()).await.unwrap().unwrap();
        assert_eq!(seen, end.is_none(), "{length:?}, reset with {end:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_response_ends_its_stream_and_frees_its_memory() {
    for window in [0, 1, 1000] {
        let served = serve_for_test(TIMEOUT).await;
        let mut frames = with_window(&served, window).await;
        frames.send(&head(1, &get("/large"))).await;
        assert_eq!(frames.about(1).await.kind, HEADERS);
        assert_eq!(served.memory.taken(), LARGE);
        let began = Instant::now();
        let reset = loop {
            // An occasional byte does not count as progress.
            match timeout(Duration::from_secs(7), frames.next()).await {
                Ok(frame) if frame.stream == 1 && frame.kind != DATA => break frame,
                Ok(_) => {}
                Err(_) => frames.send(&frame(WINDOW_UPDATE, 0, 1, &1_u32.to_be_bytes())).await,
            }
        };
        assert_eq!((reset.kind, reset.payload), (RST_STREAM, CANCEL.to_be_bytes().to_vec()));
        assert_eq!(began.elapsed().as_secs(), STALL_MAX.as_secs(), "a window of {window}");
        assert_eq!(served.memory.taken(), 0);
        frames.send(&head(3, &GET)).await;
        assert_eq!(frames.about(3).await.kind, HEADERS, "the connection goes on");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_the_whole_response() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = with_window(&served, 8 * 1024).await;
    frames.send(&head(1, &get("/large"))).await;
    assert_eq!(frames.about(1).await.kind, HEADERS);
    let mut taken = 0;
    while taken < LARGE {
        let data = frames.about(1).await;
        assert_eq!(data.kind, DATA, "{data:?} after {taken} bytes");
        taken += data.payload.len();
        sleep(Duration::from_secs(2)).await;
        let more = u32::try_from(data.payload.len()).unwrap().to_be_bytes();
        for stream in [0, 1] {
            frames.send(&frame(WINDOW_UPDATE, 0, stream, &more)).await;
        }
    }
    assert_eq!((taken, served.memory.taken()), (LARGE, 0));
}

/// A slow reader reaches the ping only after the responses in its receive buffer.
#[tokio::test(start_paused = true)]
async fn late_answer_to_a_ping_keeps_the_connection_and_none_ends_it() {
    for (silence, is_kept) in [(200, true), (250, false)] {
        let served = serve_for_test(TIMEOUT).await;
        let mut frames = with_window(&served, 1000).await;
        frames.send(&head(1, &get("/wait"))).await;
        served.reached.notified().await;

        sleep(Duration::from_secs(silence)).await;
        assert_eq!(frames.is_open().await, is_kept, "after {silence} s");
    }
}

/// Many clients treat a reset as a failure even after they receive the response.
#[tokio::test(start_paused = true)]
async fn unread_request_body_causes_no_reset() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = with_window(&served, 1000).await;
    let post = [(":method", "POST"), (":path", "/refuse"), GET[2], GET[3]];
    frames.send(&frame(HEADERS, END_HEADERS, 1, &block(&post))).await;
    assert_eq!(frames.about(1).await.kind, HEADERS);
    frames.send(&frame(DATA, END_STREAM, 1, b"the rest")).await;
    frames.send(&head(3, &GET)).await;
    loop {
        let next = frames.next().await;
        assert_ne!(next.kind, RST_STREAM, "{next:?}");
        if next.stream == 3 {
            break;
        }
    }
}

/// Rapid resets must not monopolize the server (CVE-2023-44487).
#[tokio::test]
async fn floods_end_the_connection() {
    let served = serve_for_test(TIMEOUT).await;
    let resets = (0..500).flat_map(|nth| {
        let stream = 2 * nth + 1;
        let reset = frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
        [head(stream, &get("/wait")), reset].concat()
    });
    let endless = (0..10_000).flat_map(|_| frame(CONTINUATION, 0, 1, &block(&[("x", "y")])));
    let endless = frame(HEADERS, END_STREAM, 1, &block(&GET)).into_iter().chain(endless);
    let crumbs = (0..50_000).flat_map(|_| frame(DATA, 0, 1, b"x"));
    let crumbs = frame(HEADERS, END_HEADERS, 1, &block(&get("/wait"))).into_iter().chain(crumbs);
    for (what, bytes) in [
        ("resets", resets.collect::<Vec<_>>()),
        ("continuations", endless.collect()),
        ("bodies in crumbs that nobody reads", crumbs.collect()),
    ] {
        let mut frames = Frames::connect(&served).await;
        frames.send(&bytes).await;
        let end = loop {
            let frame = timeout(TIMEOUT, frames.next()).await.expect(what);
            if frame.kind == GOAWAY {
                break frame;
            }
        };
        assert_eq!(end.payload[4..8], ENHANCE_YOUR_CALM.to_be_bytes(), "{what}");
    }
}

#[tokio::test]
async fn requests_at_once_have_a_bound() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = Frames::connect(&served).await;
    let last = 2 * STREAMS_MAX + 1;
    for stream in (1..=last).step_by(2) {
        frames.send(&head(stream, &get("/wait"))).await;
    }
    let refused = frames.about(last).await;
    assert_eq!((refused.kind, refused.payload), (RST_STREAM, REFUSED_STREAM.to_be_bytes().into()));
}

#[tokio::test]
async fn full_connection_is_told_to_open_another() {
    let served = serve_for_test(TIMEOUT).await;
    let mut frames = Frames::connect(&served).await;
    for stream in (1..2 * STREAMS_MAX).step_by(2) {
        frames.send(&head(stream, &get("/wait"))).await;
    }
    let end = frames.about(1).await;
    assert_eq!((end.kind, &end.payload[4..8]), (GOAWAY, &[0; 4][..]));
}
