//! A connection's send queue. Producers append frames to batches, and a single writer takes one
//! batch at a time and writes it with one system call. Until then, a frame can be withdrawn.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use super::frame::{self, BODY_BYTES_MAX, Head};
use super::keepalive::PeerActivity;
use super::{LARGE_BODY_BYTES, OWN_KINDS, share_of};
use crate::runtime::memory::MemoryShare;

/// The send buffer limit. It holds two maximum-size frames and drains in about three seconds at 100
/// Mbit/s. The writer holds one more batch.
pub(super) const WAITING_BYTES_MAX: usize = 36 << 20;

/// Extra capacity for about 20,000 control frames. They report the outcome of requests, which
/// matters most when the buffer is full.
const BARE_BYTES: usize = 512 << 10;

/// The maximum body size of a control frame.
const WORD_BYTES: usize = 8;

/// A batch takes no frame that would make it larger than this.
const BATCH_BYTES: usize = 64 << 10;

/// A buffer larger than this is freed after it is written.
const KEPT_BYTES: usize = 1 << 20;

/// Frames waiting to be written.
#[derive(Default)]
pub(super) struct Outgoing {
    queue: Mutex<Queue>,
    /// Wakes the writer when there is data.
    filled: Notify,
    /// Wakes [`Outgoing::flushed`] and [`Outgoing::finish`] when the buffer is drained or closed.
    written: Notify,
}

#[derive(Default)]
struct Queue {
    /// The full batches, the oldest first.
    full: VecDeque<Batch>,
    /// The batch that takes new frames.
    open: Batch,
    /// The size of all batches.
    bytes: usize,
    writing: bool,
    /// Whether the stream ends once the buffer is drained.
    finishing: bool,
    closed: bool,
}

#[derive(Default)]
struct Batch {
    frames: Vec<u8>,
    /// The lowest and the highest call ID of its requests, which spare most searches.
    calls: Option<(u64, u64)>,
}

impl Queue {
    fn append(&mut self, head: Head, body: &[u8]) {
        let size = frame::frame_bytes(body.len());
        if !self.open.frames.is_empty() && self.open.frames.len() + size > BATCH_BYTES {
            let mut batch = std::mem::take(&mut self.open);
            batch.frames.shrink_to(2 * batch.frames.len());
            self.full.push_back(batch);
        }

        head.encode(body, &mut self.open.frames);
        self.bytes += size;
        if head.kind < OWN_KINDS {
            let (lowest, highest) = self.open.calls.unwrap_or((head.call, head.call));
            self.open.calls = Some((lowest.min(head.call), highest.max(head.call)));
        }
    }

    /// Exchanges the writer's empty `buffer` for the oldest batch.
    fn take_into(&mut self, buffer: &mut Vec<u8>) {
        match self.full.pop_front() {
            Some(batch) => *buffer = batch.frames,
            None => {
                std::mem::swap(&mut self.open.frames, buffer);
                self.open.calls = None;
            }
        }
        self.bytes -= buffer.len();
    }
}

impl Batch {
    /// Removes a request, and returns its size.
    fn remove(&mut self, call: u64) -> Option<usize> {
        self.calls.filter(|(lowest, highest)| (*lowest..=*highest).contains(&call))?;
        let frame = frame::find_request(&self.frames, call)?;
        Some(self.frames.drain(frame).len())
    }
}

/// A frame could not be queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EnqueueError {
    /// The buffer is full or the body is too large.
    Full,
    /// The connection is closed.
    Closed,
}

impl Outgoing {
    /// Appends a frame to the queue.
    pub(super) fn push(&self, head: Head, body: &[u8]) -> Result<(), EnqueueError> {
        if body.len() > BODY_BYTES_MAX {
            tracing::error!(kind = head.kind, bytes = body.len(), "body exceeds the frame limit");
            return Err(EnqueueError::Full);
        }
        let mut queue = self.lock();
        if queue.closed {
            return Err(EnqueueError::Closed);
        }
        let capacity = match body.len() {
            ..=WORD_BYTES if head.kind >= OWN_KINDS => WAITING_BYTES_MAX + BARE_BYTES,
            _ if head.kind >= OWN_KINDS => WAITING_BYTES_MAX,
            _ => share_of(head.kind, WAITING_BYTES_MAX),
        };
        let is_unaffordable = head.kind < OWN_KINDS
            && body.len() >= LARGE_BODY_BYTES
            && queue.bytes as u64 > MemoryShare::PEER_REQUESTS.cap(capacity as u64);
        if is_unaffordable || queue.bytes + frame::frame_bytes(body.len()) > capacity {
            return Err(EnqueueError::Full);
        }
        let idle = queue.bytes == 0;
        queue.append(head, body);
        drop(queue);
        if idle {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Takes a request back. Returns `true` only if the writer has never had any of its bytes.
    pub(super) fn withdraw(&self, call: u64) -> bool {
        let mut queue = self.lock();
        let Queue { full, open, bytes, .. } = &mut *queue;
        let Some(size) = full.iter_mut().chain([open]).find_map(|batch| batch.remove(call)) else {
            return false;
        };

        *bytes -= size;
        full.retain(|batch| !batch.frames.is_empty());
        true
    }

    /// Writes queued frames until the connection fails or the buffer is closed. A blocked write
    /// that resumes counts as peer activity, because the remote host has accepted data.
    pub(super) async fn write_to(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        signs: &PeerActivity,
    ) -> io::Result<Infallible> {
        let mut batch = Vec::new();
        loop {
            let is_finishing = {
                let mut queue = self.lock();
                if queue.closed {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                queue.take_into(&mut batch);
                queue.writing = !batch.is_empty();
                queue.finishing
            };
            if batch.is_empty() && is_finishing {
                socket.shutdown().await?;
                return pending().await;
            }
            if batch.is_empty() {
                self.written.notify_one();
                self.filled.notified().await;
                // Lets the other ready tasks add their frames to this write.
                tokio::task::yield_now().await;
                continue;
            }
            write_all(socket, &batch, signs).await?;
            batch.clear();
            if batch.capacity() > KEPT_BYTES {
                batch = Vec::new();
            }
        }
    }

    /// Waits until all queued frames are written to the socket or the connection is closed.
    pub(super) async fn flushed(&self) {
        loop {
            {
                let queue = self.lock();
                if queue.closed || (queue.bytes == 0 && !queue.writing) {
                    return;
                }
            }
            self.written.notified().await;
        }
    }

    /// Ends the stream after the queued frames, and waits until the connection is closed.
    ///
    /// The socket must stay open until the peer has read everything. A closed one answers the next
    /// ping or request with a reset, and the kernel then discards what it has not yet sent.
    pub(super) async fn finish(&self) {
        self.lock().finishing = true;
        self.filled.notify_one();
        while !self.is_closed() {
            self.written.notified().await;
        }
    }

    pub(super) fn is_finishing(&self) -> bool {
        self.lock().finishing
    }

    /// Discards queued frames and rejects new ones.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        *queue = Queue { closed: true, ..Queue::default() };
        drop(queue);
        self.filled.notify_one();
        self.written.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nothing panics while it holds the outgoing buffer")
    }
}

async fn write_all(
    socket: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    signs: &PeerActivity,
) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        let mut blocked = false;
        let count = poll_fn(|cx| {
            let polled = Pin::new(&mut *socket).poll_write(cx, &bytes[written..]);
            blocked |= polled.is_pending();
            polled
        })
        .await?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        written += count;
        if blocked {
            signs.seen();
        }
    }
    // TLS may buffer the last record until flushed.
    socket.flush().await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::super::frame::FrameReader;
    use super::*;
    use crate::types::ShardId;

    fn request(call: u64, kind: u8) -> Head {
        Head { call, kind, shard: ShardId(1), timeout_ms: 0 }
    }

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (dialed, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn frames_pushed_together_leave_in_order_and_in_one_piece() {
        let (ours, mut theirs) = pair().await;
        let (_read, mut write) = ours.into_split();
        let outgoing = Outgoing::default();
        for call in 0..100 {
            outgoing.push(request(call, 1), b"body").unwrap();
        }
        let signs = PeerActivity::default();
        tokio::select! {
            result = outgoing.write_to(&mut write, &signs) => panic!("{result:?}"),
            () = outgoing.flushed() => {}
        }
        // Loopback delivers a single write in one piece.
        let mut bytes = vec![0; 64 << 10];
        let count = theirs.read(&mut bytes).await.unwrap();
        assert_eq!(count, 100 * frame::frame_bytes(4));
        let mut reader = FrameReader::new(&bytes[..count]);
        reader.fill().await.unwrap();
        for call in 0..100 {
            assert_eq!(reader.take().unwrap().unwrap().head.call, call);
        }
    }

    #[test]
    fn full_buffer_rejects_frames_and_bulk_cannot_fill_it() {
        let outgoing = Outgoing::default();
        let body = Bytes::from(vec![0; 1 << 20]);
        let bulk =
            (0..).take_while(|call| outgoing.push(request(*call, 16), &body).is_ok()).count();
        let more =
            (0..).take_while(|call| outgoing.push(request(*call, 15), &body).is_ok()).count();
        assert_eq!((bulk, more), (26, 9));
        assert_eq!(outgoing.push(request(0, 1), &body), Err(EnqueueError::Full));
        let bare = (0..)
            .take_while(|call| outgoing.push(Head::of(frame::LOST, *call), b"").is_ok())
            .count();
        assert!(bare > 10_000, "{bare}");
        let held = outgoing.lock().bytes;
        assert!(held <= WAITING_BYTES_MAX + BARE_BYTES, "{held}");
    }

    #[test]
    fn a_body_beyond_the_bound_is_refused() {
        let outgoing = Outgoing::default();
        let body = vec![0; BODY_BYTES_MAX + 1];
        assert_eq!(outgoing.push(request(0, 1), &body), Err(EnqueueError::Full));
        assert_eq!(outgoing.push(request(0, 1), &body[1..]), Ok(()));
    }

    #[tokio::test]
    async fn a_closed_buffer_takes_nothing_and_has_nothing_left_to_flush() {
        let outgoing = Outgoing::default();
        outgoing.push(request(0, 1), b"never written").unwrap();
        outgoing.close();
        assert_eq!(outgoing.push(request(1, 1), b""), Err(EnqueueError::Closed));
        outgoing.flushed().await;
        assert!(outgoing.is_closed());
        let (ours, _theirs) = pair().await;
        let (_read, mut write) = ours.into_split();
        let ended = outgoing.write_to(&mut write, &PeerActivity::default()).await;
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn queued_request_can_be_withdrawn_and_a_started_one_is_finished() {
        let (mut ours, theirs) = tokio::io::duplex(100);
        let outgoing = Outgoing::default();
        outgoing.push(request(1, 16), &[0; BATCH_BYTES]).unwrap();
        outgoing.push(request(2, 16), &[0; BATCH_BYTES]).unwrap();
        outgoing.push(Head::of(frame::PING, 4), b"").unwrap();
        for call in 3..=5 {
            outgoing.push(request(call, 16), b"small").unwrap();
        }

        let receive = async {
            let mut reader = FrameReader::new(theirs);
            reader.fill().await.unwrap();
            assert_eq!(
                [1, 2, 4, 4].map(|call| outgoing.withdraw(call)),
                [false, true, true, false]
            );

            let mut received = Vec::new();
            while received.len() < 4 {
                match reader.take().unwrap() {
                    Some(frame) => received.push((frame.head.kind, frame.head.call)),
                    None => assert!(reader.fill().await.unwrap()),
                }
            }
            received
        };
        let signs = PeerActivity::default();
        let received = tokio::select! {
            result = outgoing.write_to(&mut ours, &signs) => panic!("{result:?}"),
            received = receive => received,
        };
        assert_eq!(received, [(16, 1), (frame::PING, 4), (16, 3), (16, 5)]);
        assert_eq!(outgoing.lock().bytes, 0);
    }
}
