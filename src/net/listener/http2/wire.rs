//! The I/O layer between an HTTP/2 connection and hyper.
//!
//! On reads it limits the time and the memory of unfinished header blocks. On writes it notes how
//! much the client has yet to read.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::heads::{Block, BlockMemory, Heads};
use crate::admission::Resource;
use crate::net::listener::unread::Unread;
use crate::net::listener::{HEAD_TIME_MAX, timed_out};

pub(super) struct Wire<S> {
    stream: S,
    heads: Heads,
    head_deadline: Option<Pin<Box<Sleep>>>,
    head_memory: Option<BlockMemory>,
    sent: Sent,
}

/// What a [`Wire`] has written. Clones share state.
#[derive(Clone)]
pub(super) struct Sent(Arc<Mutex<Unread>>);

impl Sent {
    pub(super) fn read_by(&self) -> Instant {
        self.unread().read_by()
    }

    fn unread(&self) -> MutexGuard<'_, Unread> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S> Wire<S> {
    pub(super) fn new(stream: S, unread: Unread) -> Self {
        let sent = Sent(Arc::new(Mutex::new(unread)));
        Self { stream, heads: Heads::new(), head_deadline: None, head_memory: None, sent }
    }

    pub(super) fn sent(&self) -> Sent {
        self.sent.clone()
    }

    /// Waits for input. A block that has arrived whole never gets here, and so is never refused.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.heads.block() {
            Block::None => return Poll::Pending,
            Block::Continued if self.head_memory.is_none() => {
                self.head_memory = BlockMemory::reserve();
                if self.head_memory.is_none() {
                    let reason = "too many large HTTP/2 header blocks are unfinished";
                    Resource::MemoryLimit.report(None, reason);
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::OutOfMemory, reason)));
                }
            }
            Block::FirstFrame | Block::Continued => {}
        }
        timed_out(&mut self.head_deadline, HEAD_TIME_MAX, cx, "request header timeout")
    }

    fn note(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let count = ready!(written)?;
        self.sent.unread().add(count);
        Poll::Ready(Ok(count))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Wire<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
            return self.poll_pause(cx);
        }
        if self.heads.feed(&buf.filled()[before..]) {
            self.head_deadline = None;
            self.head_memory = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Wire<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.note(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.note(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
