//! Tracks whether any byte of a request was sent, and enforces the deadline for the first byte.
//!
//! Every upstream write passes through here, so this module can prove that nothing was sent. That
//! proof makes it safe to retry the request or release its key.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Version;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::frames::{OutgoingFrames, server_version};
use crate::net::read_buffers;
use crate::net::tls::Socket;
use crate::store::BootClock;

/// Sentinel for "no limit".
const NEVER: u64 = u64::MAX;

/// Maximum bytes received before the final response head. hyper accepts any number of interim (103)
/// responses; real ones total a few kilobytes.
const INTERIM_BYTES_MAX: u64 = 1 << 20;

/// A socket that reports to a [`SendGuard`]. It sits above TLS, so the handshake does not count as
/// sent, but any request data that TLS accepts does.
pub(super) struct GuardedSocket {
    socket: Socket<TcpStream>,
    watch: Arc<SendGuard>,
    /// Present for HTTP/2, where a request begins only with the frame that opens its stream.
    frames: Option<OutgoingFrames>,
    on_server_close: Option<oneshot::Sender<()>>,
    /// Whether a write has found a reset. The kernel reports that only once.
    was_reset: bool,
}

/// The send state of the current request, shared by a [`GuardedSocket`] and the sender.
pub(super) struct SendGuard {
    clock: BootClock,
    /// Whether a failed write may have sent data. One TLS write can make several socket writes.
    hides_writes: bool,
    /// Whether the socket has accepted a byte since the last [`SendGuard::arm`].
    touched: AtomicBool,
    opened: Instant,
    /// When the latest write of a request's bytes began, in nanoseconds since `opened`.
    last_write: AtomicU64,
    /// Deadline for the first byte, in boot clock nanoseconds.
    first_byte_before: AtomicU64,
    /// Bytes received since the last [`SendGuard::arm`]; [`NEVER`] once the response head arrives.
    unanswered: AtomicU64,
    /// The version that the server's first bytes show, once it has sent any.
    greeting: OnceLock<Option<Version>>,
    /// Whether closing the socket resets the connection; see [`SendGuard::reset_if_abandoned`].
    resets: AtomicBool,
}

impl GuardedSocket {
    pub(super) fn new(
        socket: Socket<TcpStream>,
        version: Version,
        clock: BootClock,
    ) -> (Self, Arc<SendGuard>) {
        let watch = Arc::new(SendGuard {
            clock,
            hides_writes: matches!(socket, Socket::Tls(_)),
            touched: AtomicBool::new(false),
            opened: Instant::now(),
            last_write: AtomicU64::new(0),
            first_byte_before: AtomicU64::new(NEVER),
            unanswered: AtomicU64::new(0),
            greeting: OnceLock::new(),
            resets: AtomicBool::new(false),
        });
        let frames = (version == Version::HTTP_2).then(OutgoingFrames::new);
        let guard = Arc::clone(&watch);
        (Self { socket, watch, frames, on_server_close: None, was_reset: false }, guard)
    }

    /// Resolves once a read has found the end of the connection, and fails if it is dropped first.
    pub(super) fn server_close(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.on_server_close = Some(sender);
        receiver
    }

    fn report_server_close(&mut self) {
        if let Some(sender) = self.on_server_close.take() {
            // Nobody listens once the connection has been reused.
            let _ = sender.send(());
        }
    }

    fn tcp(&self) -> SockRef<'_> {
        SockRef::from(match &self.socket {
            Socket::Clear(stream) => stream,
            Socket::Tls(stream) => stream.get_ref().0,
        })
    }

    fn before_write(&self) -> io::Result<()> {
        if !self.watch.may_write() {
            return Err(too_late());
        }
        if self.watch.resets.load(Ordering::Relaxed) {
            self.tcp().set_linger(Some(Duration::ZERO))?;
        }
        Ok(())
    }

    /// Whether the rest of the request should be discarded, although writing it has failed.
    ///
    /// gunicorn answers a large upload with 401 before it has read the body, and then closes. The
    /// next write fails, but the response is waiting in the receive buffer. hyper would end the
    /// connection at that error. If it reads on instead, it finds the response, or else the end of
    /// the connection, which fails the request as before.
    fn discards_rest<T>(&mut self, written: &Poll<io::Result<T>>) -> bool {
        let Poll::Ready(Err(error)) = written else { return false };
        let is_reset = error.kind() == io::ErrorKind::ConnectionReset;
        let is_closed = is_reset || error.kind() == io::ErrorKind::BrokenPipe;
        self.was_reset |= is_reset;
        is_closed && self.frames.is_none() && self.watch.touched()
    }

    /// Lets the connection close normally, now that the server has begun to respond.
    fn after_read(&self) -> io::Result<()> {
        if !self.watch.resets.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        match self.tcp().set_linger(None) {
            // macOS refuses options once the peer has reset the socket. What was read still counts.
            Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            _ => Ok(()),
        }
    }

    /// Asks the kernel whether the peer has closed an idle connection. The runtime only finds out
    /// at its next poll, and a request written before then would have an unknown outcome.
    fn is_closed(&self) -> bool {
        match self.tcp().peek(&mut [MaybeUninit::uninit()]) {
            Ok(0) => true,
            // Data after an HTTP/1.1 response is a TLS close alert or a 408; before it, a session
            // ticket. HTTP/2 servers may send frames at any time.
            Ok(_) => self.frames.is_none() && self.watch.greeting.get().is_some(),
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}

impl SendGuard {
    /// Starts tracking a request whose first byte must be written before `limit` on the boot clock.
    ///
    /// This bounds the queueing and scheduling delay between the caller's lease check and the
    /// write.
    pub(super) fn arm(&self, limit: Option<Duration>) {
        let limit = limit.and_then(|at| u64::try_from(at.as_nanos()).ok()).unwrap_or(NEVER);
        self.first_byte_before.store(limit, Ordering::Relaxed);
        self.unanswered.store(0, Ordering::Relaxed);
        self.touched.store(false, Ordering::Release);
    }

    /// Makes the server find a reset if this process gives up or dies before the next response.
    /// After a normal close, gunicorn would run the handler with as much of the body as has left.
    pub(super) fn reset_if_abandoned(&self) {
        self.resets.store(true, Ordering::Relaxed);
    }

    /// Records that the response head has arrived, which lifts the read limit.
    pub(super) fn on_response(&self) {
        self.unanswered.store(NEVER, Ordering::Relaxed);
    }

    fn read(&self, bytes: usize) -> io::Result<()> {
        let bytes = bytes as u64;
        let more = |before| (before != NEVER).then(|| before + bytes);
        // Update atomically, to avoid overwriting a concurrent `answered`.
        match self.unanswered.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more) {
            Ok(before) if before + bytes > INTERIM_BYTES_MAX => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "too many interim responses"))
            }
            _ => Ok(()),
        }
    }

    /// Whether any byte of the request may have been sent.
    pub(super) fn touched(&self) -> bool {
        self.touched.load(Ordering::Acquire)
    }

    /// Whether any byte of an HTTP/1.1 response has arrived.
    pub(super) fn has_received(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed) > 0
    }

    pub(super) fn server_version(&self) -> Option<Version> {
        self.greeting.get().copied().flatten()
    }

    fn may_write(&self) -> bool {
        if self.touched() {
            return true;
        }
        let limit = self.first_byte_before.load(Ordering::Relaxed);
        limit == NEVER || (self.clock)() < Duration::from_nanos(limit)
    }

    /// When the request's latest bytes left. The server cannot have had them earlier.
    pub(super) fn last_write(&self) -> Instant {
        self.opened + Duration::from_nanos(self.last_write.load(Ordering::Relaxed))
    }

    fn note_write(&self, began: Instant) {
        let nanos = u64::try_from((began - self.opened).as_nanos()).unwrap_or_default();
        self.last_write.store(nanos, Ordering::Relaxed);
    }

    fn written(&self, result: &Poll<io::Result<usize>>, began: Instant) {
        let may_have_left = match result {
            Poll::Ready(Ok(bytes)) => *bytes > 0,
            Poll::Ready(Err(_)) => self.hides_writes,
            Poll::Pending => false,
        };
        if may_have_left {
            self.note_write(began);
            self.touched.store(true, Ordering::Release);
        }
    }
}

impl AsyncRead for GuardedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = read_buffers::poll_read(&mut self.socket, cx, buffer);
        // hyper reads immediately before it takes a request, and returns the request on an error.
        if read.is_pending() && !self.watch.touched() && self.is_closed() {
            self.report_server_close();
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(read).inspect_err(|_| self.report_server_close())?;
        let bytes = &buffer.filled()[before..];
        if bytes.is_empty() {
            self.report_server_close();
            // A reset may have cut off a response that only the end of the connection delimits.
            if self.was_reset {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
        } else {
            self.after_read()?;
            self.watch.greeting.get_or_init(|| server_version(bytes));
        }
        // HTTP/2 discards interim responses, and acknowledges an upload for as long as it lasts.
        Poll::Ready(if self.frames.is_some() { Ok(()) } else { self.watch.read(bytes.len()) })
    }
}

impl AsyncWrite for GuardedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.before_write()?;
        let began = Instant::now();
        let result = Pin::new(&mut self.socket).poll_write(cx, bytes);
        if let (Some(frames), Poll::Ready(Ok(count))) = (&mut self.frames, &result)
            && !frames.opens_stream(&bytes[..*count])
        {
            if frames.has_written_data() {
                self.watch.note_write(began);
            }
            return result;
        }
        self.watch.written(&result, began);
        if self.discards_rest(&result) { Poll::Ready(Ok(bytes.len())) } else { result }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.frames.is_some() {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write(cx, first.map_or(&[], |slice| slice));
        }
        self.before_write()?;
        let began = Instant::now();
        let result = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.watch.written(&result, began);
        if self.discards_rest(&result) {
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        result
    }

    fn is_write_vectored(&self) -> bool {
        self.frames.is_none() && self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.socket).poll_flush(cx);
        if self.discards_rest(&result) { Poll::Ready(Ok(())) } else { result }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.watch.resets.load(Ordering::Relaxed) {
            // Dropping the socket resets it; see `before_write`.
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

fn too_late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the send deadline has passed")
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::{hint, thread};

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Enough rounds to expose a non-atomic update.
    const ROUNDS: usize = 2_000;

    /// Reads per round: enough to overlap with the arrival of the response head.
    const READS: usize = 5_000;

    async fn connected(clock: BootClock) -> (GuardedSocket, Arc<SendGuard>, TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (peer, _) = listener.accept().await.unwrap();
        let (wire, watch) = GuardedSocket::new(Socket::Clear(socket), Version::HTTP_11, clock);
        (wire, watch, peer)
    }

    fn stopped_clock(at_ms: Arc<AtomicU64>) -> BootClock {
        Arc::new(move || Duration::from_millis(at_ms.load(Ordering::Relaxed)))
    }

    #[tokio::test]
    async fn the_first_byte_leaves_only_before_its_limit() {
        let now_ms = Arc::new(AtomicU64::new(100));
        let (mut wire, watch, _peer) = connected(stopped_clock(now_ms.clone())).await;
        watch.arm(Some(Duration::from_millis(100)));
        let error = wire.write(b"x").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(!watch.touched(), "nothing has left");

        watch.arm(Some(Duration::from_millis(101)));
        assert_eq!(wire.write(b"x").await.unwrap(), 1);
        assert!(watch.touched());
    }

    #[tokio::test]
    async fn upload_moves_the_end_of_a_request_and_a_ping_does_not() {
        let (mut wire, watch, _peer) = connected(stopped_clock(Arc::default())).await;
        let mut moves_end = async |frames: Option<OutgoingFrames>, bytes: &[u8]| {
            wire.frames = frames.or(wire.frames.take());
            tokio::time::sleep(Duration::from_millis(2)).await;
            let before = watch.last_write();
            wire.write_all(bytes).await.unwrap();
            watch.last_write() > before
        };
        assert!(moves_end(None, b"POST").await);
        assert!(moves_end(None, b"body").await);

        assert!(!moves_end(Some(OutgoingFrames::new()), &[b'P'; 24]).await);
        let (headers, data, ping) = (1, 0, 6);
        for (kind, expected) in [(headers, true), (data, true), (ping, false)] {
            assert_eq!(moves_end(None, &[0, 0, 0, kind, 0, 0, 0, 0, 1]).await, expected, "{kind}");
        }
    }

    fn watch(hides_writes: bool) -> SendGuard {
        SendGuard {
            clock: Arc::new(|| Duration::ZERO),
            hides_writes,
            touched: AtomicBool::new(false),
            opened: Instant::now(),
            last_write: AtomicU64::new(0),
            first_byte_before: AtomicU64::new(NEVER),
            unanswered: AtomicU64::new(0),
            greeting: OnceLock::new(),
            resets: AtomicBool::new(false),
        }
    }

    /// A concurrent read must not undo `answered`, or a long body would be truncated.
    #[test]
    fn concurrent_read_does_not_hide_a_started_response() {
        let (watch, round) = (watch(false), Barrier::new(2));
        let forgotten = thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..ROUNDS {
                    round.wait();
                    (0..READS).for_each(|_| _ = watch.read(1));
                    round.wait();
                }
            });
            let mut forgotten = 0;
            for _ in 0..ROUNDS {
                watch.arm(None);
                round.wait();
                while watch.unanswered.load(Ordering::Relaxed) == 0 {
                    hint::spin_loop();
                }
                watch.on_response();
                round.wait();
                forgotten += usize::from(watch.unanswered.load(Ordering::Relaxed) != NEVER);
            }
            forgotten
        });
        assert_eq!(forgotten, 0);
    }

    #[test]
    fn a_failed_write_proves_nothing_within_tls() {
        for hides_writes in [false, true] {
            let watch = watch(hides_writes);
            watch.written(&Poll::Pending, Instant::now());
            assert!(!watch.touched());
            watch.written(&Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())), Instant::now());
            assert_eq!(watch.touched(), hides_writes);
        }
    }

    #[tokio::test]
    async fn later_bytes_leave_whenever_they_are_ready() {
        let now_ms = Arc::new(AtomicU64::new(0));
        let (mut wire, watch, _peer) = connected(stopped_clock(now_ms.clone())).await;
        watch.arm(Some(Duration::from_millis(1)));
        wire.write_all(b"head").await.unwrap();
        now_ms.store(1000, Ordering::Relaxed);
        wire.write_all(b"body").await.unwrap();
        assert!(watch.touched());
    }

    #[tokio::test]
    async fn a_request_is_watched_anew() {
        let (mut wire, watch, _peer) = connected(stopped_clock(Arc::default())).await;
        watch.arm(None);
        wire.write_all(b"first").await.unwrap();
        watch.arm(None);
        assert!(!watch.touched());
    }
}
