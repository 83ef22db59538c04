//! Pipelined appends to one follower, with responses in request order.
//!
//! Empty requests only advance the commit index, so they are held briefly: a data request
//! supersedes them, which halves the messages under load. They are held only after the follower has
//! matched in this stream, and are sent unless superseded. Their responses are never synthesized,
//! because that would extend a lease that the follower did not grant. Only log probes are answered
//! locally; see `match_hints`.
//!
//! A large request of committed entries is [bulk]: it is cut into parts, which wait
//! for space in the peer's window.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{BoxStream, FuturesOrdered};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::{Instant, Sleep, sleep};

use super::network::{AppendRange, DATA_TIMEOUT, PeerReplica};
use super::types::TypeConfig;
use super::{bulk, wire};
use crate::transport::rpc::Opcode;

/// The maximum appends in flight to a follower. A busy shard proposes an entry every 20 ms, so this
/// covers a round trip of 300 ms.
const WINDOW: usize = 16;

/// How long an empty commit update waits for a data request to overtake it. It exceeds the gap
/// between the entries of a busy shard. A follower that answers a client does not wait for this
/// update; see `answers`.
const HOLD: Duration = Duration::from_millis(20);

pub(super) type Reply = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
pub(super) type Request = AppendEntriesRequest<TypeConfig>;

/// The replies to `input`, in order. Ends with the input, or after the first reply that is not a
/// match.
pub(super) fn replies<S>(peer: PeerReplica, input: S) -> impl Stream<Item = Reply> + Send
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let pipeline = Pipeline {
        peer,
        input,
        ended: false,
        probes: true,
        matched: false,
        in_flight: FuturesOrdered::new(),
        bulk: None,
        held: None,
        hold: Box::pin(sleep(Duration::ZERO)),
    };
    futures_util::stream::unfold(Some(pipeline), |pipeline| async move {
        let mut pipeline = pipeline?;
        let reply = pipeline.next_reply().await?;
        let goes_on = matches!(reply, Ok(Ok(_)));
        Some((reply, goes_on.then_some(pipeline)))
    })
}

struct Pipeline<S> {
    peer: PeerReplica,
    input: S,
    ended: bool,
    /// Nothing was sent yet: openraft may be finding out how far the follower's log goes.
    probes: bool,
    matched: bool,
    in_flight: FuturesOrdered<BoxFuture<'static, Reply>>,
    /// The parts of a bulk request. No other request is taken until all are sent.
    bulk: Option<BoxStream<'static, BoxFuture<'static, Reply>>>,
    held: Option<Request>,
    hold: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Request> + Send + Unpin> Pipeline<S> {
    async fn next_reply(&mut self) -> Option<Reply> {
        loop {
            if self.ended {
                self.send_held();
                if self.in_flight.is_empty() && self.bulk.is_none() {
                    return None;
                }
            }

            let has_room = self.in_flight.len() < WINDOW;
            let takes_input = has_room && !self.ended && self.bulk.is_none();
            let part = self.bulk.as_mut().filter(|_| has_room).map(StreamExt::next);
            tokio::select! {
                biased;
                Some(reply) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.matched |= matches!(reply, Ok(Ok(_)));
                    if let Ok(Err(AppendError::Conflict { log_id: missing, .. })) = &reply {
                        self.peer.note_conflict(missing.index);
                    }
                    return Some(reply);
                }
                Some(part) = OptionFuture::from(part) => match part {
                    Some(reply) => self.in_flight.push_back(reply),
                    None => self.bulk = None,
                },
                request = self.input.next(), if takes_input => {
                    match request {
                        Some(request) => self.take(request),
                        None => self.ended = true,
                    }
                }
                () = self.hold.as_mut(), if self.held.is_some() => self.send_held(),
            }
        }
    }

    fn take(&mut self, request: Request) {
        if !request.entries.is_empty() {
            self.held = None;
            self.send(request);
        } else if !self.matched {
            self.send(request);
        } else {
            if self.held.is_none() {
                self.hold.as_mut().reset(Instant::now() + HOLD);
            }
            self.held = Some(request);
        }
    }

    fn send_held(&mut self) {
        if let Some(request) = self.held.take() {
            self.send(request);
        }
    }

    fn send(&mut self, request: Request) {
        if self.peer.is_cut_off(&request) {
            let error = Unreachable::from_string("the follower is too far behind");
            return self.in_flight.push_back(std::future::ready(Err(error.into())).boxed());
        }
        if self.peer.is_silent() {
            // Later entries would follow a gap, and so cross the link in vain.
            self.ended = true;
        }
        let is_first = std::mem::take(&mut self.probes);
        if is_first && let Some(known) = self.peer.has(&request) {
            // openraft starts a new stream from this position.
            self.ended = true;
            let response = Ok(Ok(Some(known)));
            return self.in_flight.push_back(std::future::ready(response).boxed());
        }

        if bulk::is_bulk(&request) {
            self.bulk = Some(bulk::send_in_parts(self.peer.clone(), request, is_first));
            return;
        }
        let reply =
            self.peer.call(Opcode::StreamAppend, wire::encode_append(&request), DATA_TIMEOUT);
        let range = AppendRange::of(&request);
        self.in_flight.push_back(async move { range.result(&reply.await?) }.boxed());
    }
}
