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

use socket2::SockRef;
use tokio::io::{AsyncRead, ReadBuf};

/// Never fills a buffer of 16 KiB.
const READ_BYTES_MAX: usize = (16 << 10) - 1;

/// From this limit on, every connection can afford large buffers.
const LARGE_BUFFERS_FROM: u64 = 4 << 30;

/// The first connections get this receive buffer, up to a sixteenth of the limit. It keeps a
/// distant peer fast while memory is plentiful.
const ROOMY_BYTES: u64 = 256 << 10;

/// The others get this part of the limit, and no less than `CROWDED_BYTES_MIN`.
const CROWDED_PARTS: u64 = 16 << 10;
const CROWDED_BYTES_MIN: u64 = 16 << 10;

static LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Trades system calls and round trips for memory, in a process that may use `limit` bytes.
pub(crate) fn fit_to(limit: u64) {
    LIMIT.store(limit, Ordering::Relaxed);
}

fn small_limit() -> Option<u64> {
    Some(LIMIT.load(Ordering::Relaxed)).filter(|limit| *limit < LARGE_BUFFERS_FROM)
}

/// How much unread data a new connection may hold beside `open` others, if that is limited.
pub(crate) fn unread_bytes_max(open: usize) -> Option<u32> {
    let limit = small_limit()?;
    let is_crowded = open as u64 * ROOMY_BYTES > limit / 16;
    let crowded = CROWDED_BYTES_MIN.max(limit / CROWDED_PARTS);
    u32::try_from(if is_crowded { crowded } else { ROOMY_BYTES }).ok()
}

/// Applies [`unread_bytes_max`] to a socket before it connects, or to a listener's next
/// connections. Later, the peer would already have been offered a larger window.
pub(crate) fn limit_socket(socket: &impl AsFd, open: usize) -> io::Result<()> {
    let Some(bytes) = unread_bytes_max(open) else { return Ok(()) };
    // Linux doubles the value, for its own overhead.
    SockRef::from(socket).set_recv_buffer_size(bytes as usize / 2)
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
