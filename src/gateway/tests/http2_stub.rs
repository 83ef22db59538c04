//! An HTTP/2 upstream that answers each request with scripted frames.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use h2::Reason;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::stub::TIMEOUT;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// What to do after a request has been read.
#[derive(Clone, Copy, Debug)]
pub(in crate::gateway) enum Act {
    /// Sends headers, given as lines.
    Head(&'static str),
    Data(&'static [u8]),
    /// Ends the stream with headers or trailers.
    End(&'static str),
    Reset(Reason),
    /// Sends a GOAWAY that excludes the request.
    GoAwayBefore(Reason),
    /// Sends a GOAWAY that includes the request.
    GoAwayAfter(Reason),
    Close,
    /// Waits for a second.
    Pause,
    /// Stops reading and writing, but keeps the connection open.
    Freeze,
}

pub(in crate::gateway) struct Http2Stub {
    pub(in crate::gateway) address: SocketAddr,
    shared: Arc<Shared>,
    _server: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    /// One script per request; the last one repeats.
    scripts: Mutex<VecDeque<Vec<Act>>>,
    requests: AtomicUsize,
    connections: AtomicUsize,
    closed: watch::Sender<usize>,
}

impl Http2Stub {
    pub(in crate::gateway) async fn scripted(scripts: &[&[Act]]) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let scripts = Mutex::new(scripts.iter().map(|script| script.to_vec()).collect());
        let shared = Arc::new(Shared { scripts, ..Shared::default() });
        let (mut server, serving) = (JoinSet::new(), Arc::clone(&shared));
        server.spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                socket.set_nodelay(true).unwrap();
                serving.connections.fetch_add(1, Ordering::SeqCst);
                let shared = Arc::clone(&serving);
                tokio::spawn(async move {
                    let _ = serve(socket, &shared).await;
                    shared.closed.send_modify(|closed| *closed += 1);
                });
            }
        });
        Self { address, shared, _server: server }
    }

    /// How many requests have begun.
    pub(in crate::gateway) fn requests(&self) -> usize {
        self.shared.requests.load(Ordering::SeqCst)
    }

    pub(in crate::gateway) fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }

    pub(in crate::gateway) async fn closed(&self, count: usize) {
        let mut closed = self.shared.closed.subscribe();
        timeout(TIMEOUT, closed.wait_for(|closed| *closed >= count)).await.unwrap().unwrap();
    }
}

async fn serve(mut socket: TcpStream, shared: &Shared) -> io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    socket.read_exact(&mut preface).await?;
    socket.write_all(&frame(SETTINGS, 0, 0, b"")).await?;
    if preface != PREFACE {
        return Ok(());
    }
    loop {
        let [high, middle, low, kind] = socket.read_u32().await?.to_be_bytes();
        let (flags, stream) = (socket.read_u8().await?, socket.read_u32().await?);
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        socket.read_exact(&mut payload).await?;
        shared.requests.fetch_add(usize::from(kind == HEADERS), Ordering::SeqCst);
        match kind {
            SETTINGS if flags != ACK => socket.write_all(&frame(SETTINGS, ACK, 0, b"")).await?,
            PING if flags != ACK => socket.write_all(&frame(PING, ACK, 0, &payload)).await?,
            DATA | HEADERS if flags & END_STREAM != 0 => {
                let script = {
                    let mut scripts = shared.scripts.lock().unwrap();
                    if scripts.len() > 1 {
                        scripts.pop_front().unwrap()
                    } else {
                        scripts[0].clone()
                    }
                };
                for act in script {
                    if matches!(act, Act::Freeze) {
                        return std::future::pending().await;
                    }
                    if matches!(act, Act::Pause) {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                    let Some(bytes) = encode(act, stream) else { return Ok(()) };
                    socket.write_all(&bytes).await?;
                }
            }
            _ => {}
        }
    }
}

fn encode(act: Act, stream: u32) -> Option<Vec<u8>> {
    let go_away = |last: u32, reason: Reason| {
        frame(GOAWAY, 0, 0, [last, reason.into()].map(u32::to_be_bytes).as_flattened())
    };
    Some(match act {
        Act::Head(lines) => frame(HEADERS, END_HEADERS, stream, &literals(lines)),
        Act::Data(data) => frame(DATA, 0, stream, data),
        Act::End(lines) => frame(HEADERS, END_HEADERS | END_STREAM, stream, &literals(lines)),
        Act::Reset(reason) => frame(RST_STREAM, 0, stream, &u32::from(reason).to_be_bytes()),
        Act::GoAwayBefore(reason) => go_away(stream.saturating_sub(2), reason),
        Act::GoAwayAfter(reason) => go_away(stream, reason),
        Act::Pause => Vec::new(),
        Act::Close | Act::Freeze => return None,
    })
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes short header lines in HPACK, without indexing.
fn literals(lines: &str) -> Vec<u8> {
    let lines = lines.lines().map(|line| line.split_once(": ").unwrap());
    let literal = |(name, value): (&str, &str)| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    lines.flat_map(literal).collect()
}
