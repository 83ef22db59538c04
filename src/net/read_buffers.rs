//! Keeps the read buffers of HTTP connections small in a process with little memory.
//!
//! hyper doubles a connection's buffer whenever a read fills it, and keeps it while the connection
//! is idle. One large body thus costs 64 KiB or more for as long as its connection lasts, even if
//! it was refused. hyper's own setting would also limit the size of a head.
//!
//! The kernel's buffers count too, under cgroup v2. A body that waits for memory fills its socket,
//! and only a small buffer leaves the rest with its sender.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, ReadBuf};

/// Never fills a buffer of 16 KiB.
const READ_BYTES_MAX: usize = (16 << 10) - 1;

/// From this limit on, every connection can afford large buffers.
const LARGE_BUFFERS_FROM: u64 = 4 << 30;

/// A new connection's receive buffer is this part of the limit, divided by the open connections.
/// That keeps a distant peer fast while few are open, and sums to an eighth of the limit.
const ROOMY_PARTS: u64 = 32;
const ROOMY_BYTES_MAX: u64 = 256 << 10;

/// In a crowd, each still gets this part of the limit, and no less than `CROWDED_BYTES_MIN`.
const CROWDED_PARTS: u64 = 16 << 10;
const CROWDED_BYTES_MIN: u64 = 16 << 10;

/// The smallest buffer passes 8 KiB in each round trip, which may take 200 ms.
const DELAY_PER_BYTE: Duration = Duration::from_micros(25);

static LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Trades system calls and round trips for memory, in a process that may use `limit` bytes.
pub(crate) fn fit_to(limit: u64) {
    LIMIT.store(limit, Ordering::Relaxed);
}

/// The memory limit, up to the size from which buffers no longer grow with it.
pub(crate) fn planned_limit() -> u64 {
    small_limit().unwrap_or(LARGE_BUFFERS_FROM)
}

fn small_limit() -> Option<u64> {
    Some(LIMIT.load(Ordering::Relaxed)).filter(|limit| *limit < LARGE_BUFFERS_FROM)
}

/// How much unread data a new connection may hold beside `open` others, if that is limited.
pub(crate) fn unread_bytes_max(open: usize) -> Option<u32> {
    let limit = small_limit()?;
    let roomy = ROOMY_BYTES_MAX.min(limit / ROOMY_PARTS / open.max(1) as u64);
    let crowded = CROWDED_BYTES_MIN.max(limit / CROWDED_PARTS);
    u32::try_from(roomy.max(crowded)).ok()
}

/// Applies [`unread_bytes_max`] to a socket before it connects, or to a listener's next
/// connections. Later, the peer would already have been offered a larger window.
pub(crate) fn limit_socket(socket: &impl AsFd, open: usize) -> io::Result<()> {
    let Some(bytes) = unread_bytes_max(open) else { return Ok(()) };
    // Linux doubles the value, for its own overhead.
    SockRef::from(socket).set_recv_buffer_size(bytes as usize / 2)
}

/// How long small buffers may have delayed `bytes`. That time is not their sender's fault.
pub(crate) fn delay_of(bytes: usize) -> Duration {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    small_limit().map_or(Duration::ZERO, |_| DELAY_PER_BYTE * bytes)
}

/// Reads from `stream`, in short pieces if memory is limited.
pub(crate) fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    if buffer.remaining() <= READ_BYTES_MAX || small_limit().is_none() {
        return Pin::new(stream).poll_read(cx, buffer);
    }

    // Safe code would have to zero a part of `buffer`, and so make it resident while it is idle.
    let mut piece = [MaybeUninit::uninit(); READ_BYTES_MAX];
    let mut piece = ReadBuf::uninit(&mut piece);
    ready!(Pin::new(stream).poll_read(cx, &mut piece))?;
    buffer.put_slice(piece.filled());
    Poll::Ready(Ok(()))
}
