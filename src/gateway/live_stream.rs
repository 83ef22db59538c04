//! Sends a response to the client while it is still being buffered for storage (`stream = true`).
//!
//! The execution is unchanged: it holds the lease, buffers the body and commits the outcome. The
//! client reads a copy of that buffer, so it cannot slow the execution or cancel it. Its response
//! ends normally only after the commit, and is aborted if the execution ends without one.

use std::io;
use std::mem::take;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderName, HeaderValue};
use protocol::policy::Effect;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::driver::Job;
use super::exchange::{UpstreamBody, UpstreamResponse};
use super::response::{self, ResponseOptions};
use super::waiting::Reply;
use crate::admission::{MemoryFull, Reservation};

/// Tells nginx whether to buffer a response.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// What the upstream has sent so far.
#[derive(Default)]
struct Received {
    head: Option<http::response::Parts>,
    /// What the client has not read yet. Writers keep it bounded.
    backlog: Mutex<Vec<u8>>,
    /// Whether the stored body is sent only after the commit.
    withholds_body: bool,
    /// Whether buffering has ended, so that the commit is next.
    is_closed: bool,
}

impl Received {
    fn backlog(&self) -> MutexGuard<'_, Vec<u8>> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The execution's side of a stream.
#[derive(Clone)]
pub(crate) struct StreamWriter {
    received: watch::Sender<Received>,
    /// Signals the commit, with the part of the body that was not buffered.
    committed: mpsc::Sender<Body>,
}

/// The client's side of a stream.
pub(crate) struct StreamReader {
    received: watch::Receiver<Received>,
    committed: mpsc::Receiver<Body>,
    commit_timeout: Duration,
    options: ResponseOptions,
    /// Memory for the copy of the body.
    reservation: Reservation,
}

/// Makes `job` stream its response.
///
/// # Errors
///
/// If there is no memory for the copy of the body.
pub(crate) fn attach(job: &mut Job) -> Result<StreamReader, MemoryFull> {
    let mut reservation = job.store_policy.memory.for_new_work();
    reservation.grow(job.store_policy.max_snapshot as usize)?;
    let (sender, received) = watch::channel(Received::default());
    let (commit, committed) = mpsc::channel(1);
    job.store_policy.stream = Some(StreamWriter { received: sender, committed: commit });
    let (commit_timeout, options) = (job.answer_within.to_std(), job.terms.clone());
    Ok(StreamReader { received, committed, commit_timeout, options, reservation })
}

impl StreamWriter {
    /// Sends the response head. From then on, the execution must not send another response.
    pub(crate) fn start(&self, head: &http::response::Parts) {
        self.received.send_modify(|received| received.head = Some(head.clone()));
    }

    pub(crate) fn has_started(&self) -> bool {
        self.received.borrow().head.is_some()
    }

    pub(crate) fn write(&self, data: &[u8]) {
        let has_client = !self.received.is_closed();
        self.received.send_modify(|received| match has_client {
            true => received.backlog().extend_from_slice(data),
            false => *received.backlog() = Vec::new(),
        });
    }

    /// Starts the stream if needed, and sends data that is not part of the stored body.
    pub(crate) fn write_before_body(&self, head: &http::response::Parts, data: &[u8]) {
        if !self.has_started() {
            self.received.send_modify(|received| received.withholds_body = true);
            self.start(head);
        }
        self.write(data);
    }

    pub(crate) fn backlog_bytes(&self) -> usize {
        self.received.borrow().backlog().len()
    }

    /// Reports that nothing more will be written.
    pub(crate) fn close(&self) {
        self.received.send_modify(|received| received.is_closed = true);
    }

    /// Lets the response finish, now that its outcome is durable.
    pub(crate) fn commit(&self, body: UpstreamBody) {
        let rest = match body {
            UpstreamBody::Whole(body) if self.received.borrow().withholds_body => body.into(),
            UpstreamBody::Whole(_) => Body::empty(),
            UpstreamBody::Flowing(body) => body.into_unbuffered(),
        };
        // If the client has disconnected, dropping the rest drains it.
        let _ = self.committed.try_send(rest);
    }
}

/// Waits for the stream to start, or for an ordinary response such as a replay or an error. Returns
/// `None` if the execution ends without either.
pub(crate) async fn response(
    stream: Option<StreamReader>,
    ordinary: oneshot::Receiver<Reply>,
) -> Option<Reply> {
    let Some(stream) = stream else { return ordinary.await.ok() };
    tokio::select! {
        Some(response) = stream.into_response() => Some(response.into()),
        Ok(reply) = ordinary => Some(reply),
        else => None,
    }
}

impl StreamReader {
    async fn into_response(mut self) -> Option<Response> {
        let head = self.received.wait_for(|it| it.head.is_some()).await.ok()?.head.clone()?;
        let (effect, body) = (Effect::Store, UpstreamBody::Whole(Bytes::new()));
        let mut response =
            response::executed(UpstreamResponse { head, effect, body }, &self.options);
        response.headers_mut().entry(PROXY_BUFFERING).or_insert(HeaderValue::from_static("no"));
        Some(response.map(|_| self.into_body()))
    }

    /// The body has no declared length, so the client can always tell an abort from the end.
    fn into_body(self) -> Body {
        let Self { received, mut committed, commit_timeout, reservation, .. } = self;
        let buffered = stream::unfold(received, |mut received| async move {
            let more = received.wait_for(|it| !it.backlog().is_empty() || it.is_closed);
            let data = Bytes::from(take(&mut *more.await.ok()?.backlog()));
            (!data.is_empty()).then_some((Ok(data), received))
        });
        let rest = stream::once(async move {
            drop(reservation);
            let rest = timeout(commit_timeout, committed.recv()).await.ok().flatten();
            let error =
                || axum::Error::new(io::Error::other("the stream's outcome is not durable"));
            rest.map(Body::into_data_stream).ok_or_else(error)
        });
        Body::from_stream(buffered.chain(rest.try_flatten()))
    }
}
