//! Keeps the read buffers of HTTP connections small in a process with little memory.
//!
//! hyper doubles a connection's buffer whenever a read fills it, and keeps it while the connection
//! is idle. One large body thus costs 64 KiB or more for as long as its connection lasts, even if
//! it was refused. hyper's own setting would also limit the size of a head.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// Never fills a buffer of 16 KiB.
const READ_BYTES_MAX: usize = (16 << 10) - 1;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Trades system calls for memory, in the whole process.
pub(crate) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Reads from `stream`, in short pieces if they are enabled.
pub(crate) fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    if buffer.remaining() <= READ_BYTES_MAX || !IS_ENABLED.load(Ordering::Relaxed) {
        return Pin::new(stream).poll_read(cx, buffer);
    }

    // Safe code would have to zero a part of `buffer`, and so make it resident while it is idle.
    let mut piece = [MaybeUninit::uninit(); READ_BYTES_MAX];
    let mut piece = ReadBuf::uninit(&mut piece);
    ready!(Pin::new(stream).poll_read(cx, &mut piece))?;
    buffer.put_slice(piece.filled());
    Poll::Ready(Ok(()))
}
