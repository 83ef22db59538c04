//! Raw HTTP/2 frames (RFC 9113, 4.1).

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Duration, timeout};

use crate::net::listener::tests::{Served, TIMEOUT};

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// The fields of a plain request.
pub(super) const GET: [(&str, &str); 4] =
    [(":method", "GET"), (":path", "/fields"), (":scheme", "http"), (":authority", "shop")];

/// A raw connection that only sends its settings and acknowledges pings automatically.
pub(super) struct Frames<S>(S);

/// A received frame.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) kind: u8,
    pub(super) stream: u32,
    pub(super) payload: Vec<u8>,
}

pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = length[1..].to_vec();
    bytes.extend_from_slice(&[kind, flags]);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// A HEADERS frame for a request without a body.
pub(super) fn head(stream: u32, fields: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &block(fields))
}

/// Fields, each a literal without indexing (RFC 7541, 6.2.2).
pub(super) fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

impl Frames<TcpStream> {
    pub(super) async fn connect(served: &Served) -> Self {
        Self::begin(TcpStream::connect(served.addr).await.unwrap(), &[]).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    pub(super) async fn begin(stream: S, settings: &[u8]) -> Self {
        let mut frames = Self(stream);
        frames.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
        frames.send(&frame(SETTINGS, 0, 0, settings)).await;
        frames
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Whether the server still reads.
    pub(super) async fn is_open(&mut self) -> bool {
        self.0.write_all(&frame(SETTINGS, 0, 0, &[])).await.is_ok()
    }

    /// Whether the server has closed the connection. Drops its frames, and answers none.
    pub(super) async fn is_closed(&mut self) -> bool {
        timeout(Duration::from_millis(1), self.0.read_to_end(&mut Vec::new())).await.is_ok()
    }

    pub(super) async fn next(&mut self) -> Frame {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.unwrap();
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            let mut payload = vec![0; length];
            self.0.read_exact(&mut payload).await.unwrap();
            match (head[3], head[4]) {
                (PING, 0) => self.send(&frame(PING, ACK, 0, &payload)).await,
                (kind, _) => return Frame { kind, stream, payload },
            }
        }
    }

    /// The first frame for `stream`, or the connection's final frame.
    pub(super) async fn about(&mut self, stream: u32) -> Frame {
        let found = async {
            loop {
                let frame = self.next().await;
                if frame.stream == stream || frame.kind == GOAWAY {
                    return frame;
                }
            }
        };
        timeout(TIMEOUT, found).await.expect("a frame about it")
    }
}
