//! A process-wide memory budget for HTTP bodies.
//!
//! Connections and requests are cheap, but their buffered bodies are not, so every buffer reserves
//! its bytes here first. When the budget is exhausted, requests get a retryable error before any
//! key is claimed.
//!
//! Fair shares alone would not protect a small payment from uploads, which may have its route and
//! even its caller. So the larger a request body is, the more of the budget it must leave free.

use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use bytesize::ByteSize;
use cluster::{Client, queue_reader};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::Instant;

use super::intake::Intake;
use super::shares::{Excess, FairShares, Share, Weight};
use super::usage::{self, Usage};
use super::{BodyReader, Headroom, Holder, NoTurn, Resource, Turn};
use crate::problem::Problem;

/// Divisor for the share of the budget reserved for in-flight work, so that new requests cannot
/// starve renewals and completions.
const IN_FLIGHT_RESERVE: usize = 8;

/// A request body of up to this size may use all that new work may.
pub(crate) const SMALL_BODY_BYTES: u64 = 64 << 10;

/// A request body above this size is an upload.
pub(crate) const MEDIUM_BODY_BYTES: u64 = 1 << 20;

/// Divisor for the further share that a medium body leaves free. A larger share would refuse a
/// medium payment beside a crowd of other requests.
const MEDIUM_RESERVE: usize = 32;

/// The same for an upload.
const UPLOAD_RESERVE: usize = 4;

const NEAR_LIMIT: &str = "the server is near its memory limit";

/// The body memory budget. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BodyMemory {
    shares: Arc<FairShares>,
    /// To whom this handle's reservations are charged.
    holder: Option<Arc<Holder>>,
    /// `None` if the memory of the whole process is unknown.
    intake: Option<Arc<Intake>>,
}

/// Bytes reserved from a [`BodyMemory`], released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    share: Share,
    /// Bytes of the budget that this reservation must leave free.
    kept_back: usize,
    request_body: Option<RequestBody>,
    _turn: Option<Turn>,
}

/// What decides how much a request body must leave to smaller ones.
#[derive(Debug)]
struct RequestBody {
    /// The length that it has announced, or else 0.
    announced: u64,
    intake: Option<Arc<Intake>>,
}

/// The budget, a holder's share of it, or the process's memory for uploads is exhausted.
#[derive(Clone, Debug)]
pub(crate) struct MemoryFull {
    /// `None` if the budget has room, but the process has not.
    excess: Option<Excess>,
    holder: Option<Arc<Holder>>,
}

impl BodyMemory {
    /// The budget of a process whose memory is unknown: enough for 2,048 executions at the default
    /// `max_snapshot`, plus the same amount for requests.
    pub(crate) const DEFAULT: ByteSize = ByteSize::mib(256);

    /// Creates a budget of `total` bytes.
    pub(crate) fn new(total: ByteSize) -> Self {
        let total = usize::try_from(total.as_u64()).unwrap_or(usize::MAX);
        Self { shares: FairShares::new(total), holder: None, intake: None }
    }

    /// The same budget, in a process that must keep its `headroom` as a whole.
    pub(crate) fn within(self, headroom: Headroom) -> Self {
        Self { intake: Some(Intake::new(headroom, Arc::clone(&self.shares))), ..self }
    }

    /// Checks that the process can afford a request beside its running `executions`. That request
    /// has already reserved `own_bytes`.
    pub(crate) fn check_headroom(
        &self,
        executions: usize,
        own_bytes: usize,
    ) -> Result<(), Problem> {
        let Some(intake) = &self.intake else { return Ok(()) };
        let holder = self.holder.as_deref();
        let weight =
            || holder.map_or(Weight::Light, |holder| self.shares.weight(holder, own_bytes));

        if intake.headroom.admits(executions, self.taken().saturating_sub(own_bytes), weight) {
            return Ok(());
        }
        Err(Resource::MemoryLimit.refuse(holder, NEAR_LIMIT))
    }

    /// Paces a body that will be stored. It has `length` bytes, or else at most `limit`, and waits
    /// until a `deadline` that may depend on whether it belongs to a payment.
    pub(crate) fn reader(
        &self,
        length: Option<u64>,
        limit: u64,
        deadline: impl FnOnce(bool) -> Instant,
    ) -> BodyReader {
        let Some(intake) = &self.intake else { return BodyReader::default() };
        intake.reader(self.holder.as_deref(), length, limit, deadline)
    }

    /// The same budget, limited to a holder's fair share.
    pub(crate) fn for_holder(&self, holder: Arc<Holder>) -> Self {
        Self { shares: Arc::clone(&self.shares), holder: Some(holder), intake: self.intake.clone() }
    }

    /// The same budget, for a tenant's calls to the claims API.
    pub(crate) fn for_workers(&self, tenant: &Arc<str>) -> Self {
        self.for_holder(Holder::of_workers(tenant))
    }

    /// The same budget, for bodies that are buffered before authentication. They share one limit.
    pub(crate) fn for_unidentified(&self) -> Self {
        self.for_holder(Holder::unidentified("", false))
    }

    pub(crate) fn holder(&self) -> Option<&Holder> {
        self.holder.as_deref()
    }

    /// The number of bytes currently reserved.
    pub(crate) fn taken(&self) -> usize {
        self.shares.used()
    }

    /// The use of the budget, and of the process's memory.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let process = self.intake.as_ref().map(|intake| intake.headroom.usage());
        [self.shares.usage(Resource::BodyMemory)].into_iter().chain(process).collect()
    }

    /// Shows the store's queues among the resources. Their holders all hold body memory too.
    /// A process with several clients shows those of its first.
    pub(crate) fn publish_queues(&self, client: &Client) {
        static PUBLISHED: Once = Once::new();

        let read = queue_reader(client);
        let shares = Arc::clone(&self.shares);
        let source = move || read().iter().map(|(name, it)| shares.usage_of(name, it)).collect();
        PUBLISHED.call_once(|| usage::publish(source));
    }

    /// Charges the response body to the budget until it is delivered.
    pub(crate) fn hold_response(&self, response: Response) -> Result<Response, MemoryFull> {
        let mut reservation = self.for_in_flight_work();
        reservation.grow(response.body().size_hint().lower() as usize)?;
        Ok(reservation.hold_response(response))
    }

    /// An empty reservation that cannot use the in-flight reserve.
    pub(crate) fn for_new_work(&self) -> Reservation {
        let share = self.shares.share(self.holder.as_ref());
        let kept_back = self.shares.total / IN_FLIGHT_RESERVE;
        Reservation { share, kept_back, request_body: None, _turn: None }
    }

    /// An empty reservation for a request body of at least `announced` bytes, which leaves room
    /// for smaller ones.
    pub(crate) fn for_request_body(&self, announced: u64) -> Reservation {
        let body = RequestBody { announced, intake: self.intake.clone() };
        Reservation { request_body: Some(body), ..self.for_new_work() }
    }

    /// Whether only an upload would be refused now.
    pub(crate) fn has_room_for_medium_body(&self) -> bool {
        self.for_request_body(0).grow(MEDIUM_BODY_BYTES as usize).is_ok()
    }

    /// An empty reservation that can use the whole budget.
    pub(crate) fn for_in_flight_work(&self) -> Reservation {
        Reservation { kept_back: 0, ..self.for_new_work() }
    }
}

impl Reservation {
    /// Reserves `bytes` additional bytes.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), MemoryFull> {
        let grown = self
            .left_to_smaller_bodies(bytes)
            .ok_or(None)
            .and_then(|left| self.share.grow(bytes, self.kept_back + left).map_err(Some));
        grown.map_err(|excess| MemoryFull { excess, holder: self.share.holder.clone() })
    }

    /// How much more of the budget must stay free if this grows by `bytes`, which is how a body
    /// without a length shows its size. `None` if the process has no memory for an upload.
    fn left_to_smaller_bodies(&self, bytes: usize) -> Option<usize> {
        let Some(RequestBody { announced, intake }) = &self.request_body else { return Some(0) };
        let size = (self.share.amount().saturating_add(bytes) as u64).max(*announced);
        let budget = self.share.resource();
        if size <= SMALL_BODY_BYTES {
            Some(0)
        } else if size <= MEDIUM_BODY_BYTES {
            Some(budget.total / MEDIUM_RESERVE)
        } else {
            let others = budget.used() - self.share.amount();
            let fits = intake.as_ref().is_none_or(|intake| intake.headroom.admits_upload(others));
            fits.then_some(budget.total / UPLOAD_RESERVE)
        }
    }

    /// Keeps `turn` for as long as the reserved bytes.
    pub(crate) fn with_turn(self, turn: Option<Turn>) -> Self {
        Self { _turn: turn, ..self }
    }

    /// Attaches the reservation to `bytes`. It is released when the last slice is dropped.
    pub(crate) fn hold(mut self, bytes: Bytes) -> Bytes {
        self.share.shrink_to(bytes.len());
        match bytes.is_empty() {
            true => bytes,
            false => Bytes::from_owner(ReservedBytes { bytes, _reservation: self }),
        }
    }

    /// Attaches the reservation to the response body until it is delivered.
    pub(crate) fn hold_response(self, response: Response) -> Response {
        response.map(|body| Body::new(ReservedBody { body, reservation: Some(self) }))
    }
}

impl From<MemoryFull> for Problem {
    fn from(MemoryFull { excess, holder }: MemoryFull) -> Self {
        let Some(excess) = excess else {
            return Resource::MemoryLimit.refuse(holder.as_deref(), NEAR_LIMIT);
        };
        let reason = format!("body memory limit reached (memory.bodies) for {}", excess.subject());
        Resource::BodyMemory.refuse(holder.as_deref(), &reason)
    }
}

impl From<NoTurn> for Problem {
    fn from(NoTurn: NoTurn) -> Self {
        Resource::MemoryLimit.refuse(None, NEAR_LIMIT)
    }
}

struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A body whose first frame is buffered and charged to the budget. Later frames are streamed.
struct ReservedBody {
    body: Body,
    reservation: Option<Reservation>,
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // hyper may keep the bytes long after it drops the body.
        let hold = |data| match self.reservation.take() {
            Some(reservation) => reservation.hold(data),
            None => data,
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(hold))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[test]
    fn budget_is_returned_when_the_last_slice_is_dropped() {
        let memory = BodyMemory::new(ByteSize::b(80));
        let mut reservation = memory.for_new_work();
        reservation.grow(20).unwrap();
        reservation.grow(10).unwrap();
        let bytes = reservation.hold(Bytes::from(vec![b'x'; 25]));
        assert_eq!(memory.taken(), 25, "what was taken in excess is free");
        let part = bytes.slice(3..5);
        drop(bytes);
        assert_eq!((memory.taken(), &part[..]), (25, &b"xx"[..]));
        drop(part);
        assert_eq!(memory.taken(), 0);
    }

    #[test]
    fn new_work_leaves_capacity_for_requests_in_flight() {
        let memory = BodyMemory::new(ByteSize::b(80));
        let mut new = memory.for_new_work();
        new.grow(70).unwrap();
        assert!(new.grow(1).is_err());
        let mut in_flight = memory.for_in_flight_work();
        in_flight.grow(10).unwrap();
        assert!(in_flight.grow(1).is_err());
        drop((new, in_flight));
        assert_eq!(memory.taken(), 0);
    }

    #[test]
    fn larger_request_bodies_leave_room_for_smaller_ones() {
        let memory = BodyMemory::new(ByteSize::mib(32));
        let mut held = Vec::new();
        for (announced, mebibytes) in [(2 << 20, 20), (1 << 20, 27), (0, 28)] {
            held.extend(std::iter::from_fn(|| {
                let mut body = memory.for_request_body(announced);
                body.grow(SMALL_BODY_BYTES as usize).ok().map(|()| body)
            }));
            assert_eq!(memory.taken(), mebibytes << 20);
            assert_eq!(memory.has_room_for_medium_body(), mebibytes == 20);
        }
    }

    #[tokio::test]
    async fn response_holds_its_budget_until_its_bytes_are_read() {
        let memory = BodyMemory::new(ByteSize::b(80));
        let mut reservation = memory.for_new_work();
        reservation.grow(64).unwrap();
        let mut response = reservation.hold_response(Response::new(Body::from("0123456789")));
        assert_eq!(response.body().size_hint().exact(), Some(10));
        let frame = response.body_mut().frame().await.unwrap().unwrap();
        drop(response);
        assert_eq!(memory.taken(), 10, "the server still sends it");
        drop(frame);
        assert_eq!(memory.taken(), 0);
    }
}
