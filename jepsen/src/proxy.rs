//! User-space TCP proxies that cut, delay and narrow peer links, one per ordered pair of nodes.
//!
//! Node *a* dials node *b* through the proxy *a→b*. Blocking traffic from *a* to *b* holds back the
//! requests on *a→b* and the responses on *b→a*. As in TCP, blocked bytes are delivered after the
//! partition heals, unless either side has closed the connection.
//!
//! Packet loss is modeled by its effect on TCP: retransmission delays with exponential backoff and
//! occasional resets. Bytes are never reordered.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::dialer::Running;

/// The read size, and the maximum number of chunks in flight.
const CHUNK_BYTES: usize = 16 * 1024;
const CHUNKS_MAX: usize = 256;

/// The initial retransmission timeout, doubled on each further loss.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// On average, one in this many losses resets the connection.
const LOSSES_PER_RESET: u32 = 40;

/// Network conditions in one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkConditions {
    /// Whether all traffic is blocked.
    pub cut: bool,
    /// Minimum latency.
    pub delay: Duration,
    /// Maximum additional latency.
    pub jitter: Duration,
    /// Packet loss probability, 0 to 1.
    pub loss: f64,
}

/// The rate limit of one direction, which all of its connections share.
struct Bottleneck {
    bytes_per_second: u32,
    busy_until: Instant,
}

/// The directed links between all processes. Clones share state.
#[derive(Clone)]
pub struct Links {
    directions: Arc<BTreeMap<(u8, u8), watch::Sender<LinkConditions>>>,
    /// Bytes delivered per direction.
    carried: Arc<BTreeMap<(u8, u8), AtomicU64>>,
    bottlenecks: Arc<Mutex<BTreeMap<(u8, u8), Bottleneck>>>,
    random: Arc<Mutex<StdRng>>,
}

impl Links {
    /// Creates healthy links between all `ends`.
    pub fn new(ends: impl IntoIterator<Item = u8>, seed: u64) -> Self {
        let ends: Vec<_> = ends.into_iter().collect();
        let pairs = ends.iter().flat_map(|a| ends.iter().map(|b| (*a, *b)));
        let pairs: Vec<_> = pairs.filter(|(a, b)| a != b).collect();
        let fine = |pair: &(u8, u8)| (*pair, watch::Sender::new(LinkConditions::default()));
        Self {
            directions: Arc::new(pairs.iter().map(fine).collect()),
            carried: Arc::new(pairs.iter().map(|pair| (*pair, AtomicU64::new(0))).collect()),
            bottlenecks: Arc::default(),
            random: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))),
        }
    }

    /// Sets the conditions from `from` to `to`.
    pub fn set(&self, from: u8, to: u8, conditions: LinkConditions) {
        if let Some(direction) = self.directions.get(&(from, to)) {
            direction.send_replace(conditions);
        }
    }

    /// Sets the conditions of every link.
    pub fn set_all(&self, conditions: LinkConditions) {
        for direction in self.directions.values() {
            direction.send_replace(conditions);
        }
    }

    /// Cuts both directions between every node of `ones` and every node of `others`.
    pub fn cut_between(&self, ones: &[u8], others: &[u8]) {
        let cut = LinkConditions { cut: true, ..LinkConditions::default() };
        for one in ones {
            for other in others {
                self.set(*one, *other, cut);
                self.set(*other, *one, cut);
            }
        }
    }

    /// Limits the rate in both directions between two processes, or lifts the limit.
    pub(crate) fn narrow(&self, one: u8, other: u8, bytes_per_second: Option<u32>) {
        let (mut bottlenecks, busy_until) = (self.bottlenecks(), Instant::now());
        for pair in [(one, other), (other, one)] {
            bottlenecks.remove(&pair);
            if let Some(bytes_per_second) = bytes_per_second {
                bottlenecks.insert(pair, Bottleneck { bytes_per_second, busy_until });
            }
        }
    }

    /// Bytes delivered from `from` to `to`.
    pub fn carried(&self, from: u8, to: u8) -> u64 {
        self.carried.get(&(from, to)).map_or(0, |bytes| bytes.load(Ordering::Relaxed))
    }

    /// Proxies connections from process `from` to process `to`. Never returns.
    pub async fn serve(self, listener: TcpListener, from: u8, to: u8, target: SocketAddr) {
        loop {
            let Ok((near, _)) = listener.accept().await else { continue };
            let links = self.clone();
            tokio::spawn(async move { links.forward(near, from, to, target).await });
        }
    }

    /// Proxies connections from any process to `to`. Never returns.
    pub async fn serve_all(
        self,
        listener: TcpListener,
        running: Running,
        to: u8,
        target: SocketAddr,
    ) {
        loop {
            let Ok((near, from)) = listener.accept().await else { continue };
            let (links, running) = (self.clone(), running.clone());
            tokio::spawn(async move {
                // Peers keep redialing nodes that are down. Skip the costly lookup for those.
                if TcpStream::connect(target).await.is_err() {
                    return;
                }
                let Ok(own) = near.local_addr() else { return };
                // Reading the whole connection table is slow and blocking.
                let owner = tokio::task::spawn_blocking(move || running.owner(from, own)).await;
                // The dialer may have exited.
                let Ok(Some(from)) = owner else { return };
                links.forward(near, from, to, target).await;
            });
        }
    }

    /// Proxies one connection until it is closed or reset.
    async fn forward(self, near: TcpStream, from: u8, to: u8, target: SocketAddr) {
        let (Some(out), Some(back)) =
            (self.directions.get(&(from, to)), self.directions.get(&(to, from)))
        else {
            return;
        };
        // The TCP handshake needs both directions.
        unblocked(out).await;
        unblocked(back).await;
        let Ok(far) = TcpStream::connect(target).await else { return };
        drop(near.set_nodelay(true));
        drop(far.set_nodelay(true));
        let (near_read, near_write) = near.into_split();
        let (far_read, far_write) = far.into_split();
        tokio::select! {
            () = self.pump(near_read, far_write, (from, to)) => {}
            () = self.pump(far_read, near_write, (to, from)) => {}
        }
    }

    /// Copies bytes in one direction until the connection closes.
    async fn pump(
        &self,
        read: impl AsyncRead + Unpin,
        write: impl AsyncWrite + Unpin,
        pair: (u8, u8),
    ) {
        let (chunks, arriving) = mpsc::channel(CHUNKS_MAX);
        tokio::join!(self.schedule(read, chunks, pair), self.deliver(write, arriving, pair));
    }

    /// Reads chunks and assigns their delivery times.
    async fn schedule(
        &self,
        mut read: impl AsyncRead + Unpin,
        chunks: mpsc::Sender<(Instant, Vec<u8>)>,
        pair: (u8, u8),
    ) {
        let Some(direction) = self.directions.get(&pair) else { return };
        let mut due = Instant::now();
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let Ok(bytes @ 1..) = read.read(&mut chunk).await else { return };
            chunk.truncate(bytes);
            if let Some(sent) = self.reserve_bandwidth(pair, bytes) {
                tokio::time::sleep_until(sent).await;
            }
            let conditions = *direction.borrow();
            let Some(took) = self.latency(conditions) else { return };
            // A delayed chunk holds up those behind it.
            due = due.max(Instant::now() + took);
            if chunks.send((due, chunk)).await.is_err() {
                return;
            }
        }
    }

    /// Writes each chunk once it is due and the link is up.
    async fn deliver(
        &self,
        mut write: impl AsyncWrite + Unpin,
        mut chunks: mpsc::Receiver<(Instant, Vec<u8>)>,
        pair: (u8, u8),
    ) {
        let Some(direction) = self.directions.get(&pair) else { return };
        while let Some((due, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(due).await;
            unblocked(direction).await;
            if write.write_all(&chunk).await.is_err() {
                return;
            }
            if let Some(carried) = self.carried.get(&pair) {
                carried.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            }
        }
    }

    /// When `bytes` more will have passed the direction's bottleneck, if it has one.
    fn reserve_bandwidth(&self, pair: (u8, u8), bytes: usize) -> Option<Instant> {
        let mut bottlenecks = self.bottlenecks();
        let Bottleneck { bytes_per_second, busy_until } = bottlenecks.get_mut(&pair)?;
        let duration = Duration::from_secs(bytes as u64) / *bytes_per_second;
        *busy_until = Instant::now().max(*busy_until) + duration;
        Some(*busy_until)
    }

    fn bottlenecks(&self) -> MutexGuard<'_, BTreeMap<(u8, u8), Bottleneck>> {
        self.bottlenecks.lock().expect("mutex poisoned")
    }

    /// The latency of one chunk, or `None` to reset the connection.
    fn latency(&self, conditions: LinkConditions) -> Option<Duration> {
        let mut random = self.random();
        let mut took = conditions.delay + conditions.jitter.mul_f64(random.random());
        let mut pause = RETRANSMISSION;
        while random.random_bool(conditions.loss.clamp(0.0, 0.9)) {
            if random.random_ratio(1, LOSSES_PER_RESET) {
                return None;
            }
            took += pause;
            pause *= 2;
        }
        Some(took)
    }

    fn random(&self) -> MutexGuard<'_, StdRng> {
        self.random.lock().expect("mutex poisoned")
    }
}

/// Waits until a direction is unblocked.
async fn unblocked(direction: &watch::Sender<LinkConditions>) {
    let mut conditions = direction.subscribe();
    // The sender lives as long as the links.
    drop(conditions.wait_for(|conditions| !conditions.cut).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects to an echo server over the link 1→2.
    async fn connected(links: &Links) -> TcpStream {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = server.accept().await.unwrap();
            let (mut read, mut write) = stream.split();
            tokio::io::copy(&mut read, &mut write).await.unwrap();
        });
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = proxy.local_addr().unwrap();
        tokio::spawn(links.clone().serve(proxy, 1, 2, target));
        TcpStream::connect(address).await.unwrap()
    }

    async fn echo(stream: &mut TcpStream, timeout: Duration) -> bool {
        stream.write_all(b"ping").await.unwrap();
        let mut response = [0; 4];
        let read = tokio::time::timeout(timeout, stream.read_exact(&mut response)).await;
        read.is_ok_and(|read| read.is_ok())
    }

    #[tokio::test]
    async fn blocked_bytes_are_delivered_after_healing() {
        let links = Links::new(1..=3, 1);
        let mut stream = connected(&links).await;
        assert!(echo(&mut stream, Duration::from_secs(20)).await);
        let cut = LinkConditions { cut: true, ..LinkConditions::default() };
        links.set(1, 2, cut);
        assert!(!echo(&mut stream, Duration::from_millis(200)).await);
        assert_eq!(links.carried(1, 2), 4, "nothing went through the cut");
        links.set(1, 2, LinkConditions::default());
        let mut rest = [0; 4];
        stream.read_exact(&mut rest).await.unwrap();
        assert_eq!(&rest, b"ping");
    }

    #[tokio::test]
    async fn one_direction_is_cut_and_the_other_is_not() {
        let links = Links::new(1..=3, 1);
        let mut stream = connected(&links).await;
        assert!(echo(&mut stream, Duration::from_secs(20)).await);
        links.set(2, 1, LinkConditions { cut: true, ..LinkConditions::default() });
        let before = links.carried(1, 2);
        assert!(!echo(&mut stream, Duration::from_millis(200)).await);
        assert_eq!(links.carried(1, 2), before + 4);
        assert_eq!(links.carried(2, 1), 4);
    }

    #[tokio::test]
    async fn a_delay_holds_every_byte_back() {
        let links = Links::new(1..=3, 1);
        let mut stream = connected(&links).await;
        links.set_all(LinkConditions {
            delay: Duration::from_millis(80),
            ..LinkConditions::default()
        });
        let begin = Instant::now();
        assert!(echo(&mut stream, Duration::from_secs(20)).await);
        assert!(begin.elapsed() >= Duration::from_millis(160));
    }

    #[tokio::test]
    async fn a_narrow_link_takes_time_for_every_byte() {
        let links = Links::new(1..=3, 1);
        let mut stream = connected(&links).await;
        links.narrow(1, 2, Some(40));
        let begin = Instant::now();
        assert!(echo(&mut stream, Duration::from_secs(20)).await);
        assert!(begin.elapsed() >= Duration::from_millis(200));
    }

    #[test]
    fn losses_are_pauses_and_sometimes_resets() {
        let links = Links::new(1..=3, 7);
        let conditions = LinkConditions { loss: 0.05, ..LinkConditions::default() };
        let took: Vec<_> = (0..10_000).map(|_| links.latency(conditions)).collect();
        let paused = took.iter().flatten().filter(|took| **took >= RETRANSMISSION).count();
        let resets = took.iter().filter(|took| took.is_none()).count();
        assert!((300..700).contains(&paused), "{paused}");
        assert!((1..60).contains(&resets), "{resets}");
    }
}
