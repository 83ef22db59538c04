//! A process-wide memory budget for HTTP bodies.
//!
//! Connections and requests are cheap, but their buffered bodies are not, so every buffer reserves
//! its bytes here first. When the budget is exhausted, requests get a retryable error before any
//! key is claimed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use bytesize::ByteSize;
use http_body::{Body as HttpBody, Frame, SizeHint};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::headroom::{Headroom, Load};
use super::intake::Turn;
use crate::net::fair_share::{FairShares, Share};
use crate::problem::Problem;

/// Divisor for the share of the budget reserved for in-flight work, so that new requests cannot
/// starve renewals and completions.
const IN_FLIGHT_RESERVE: usize = 8;

/// The body memory budget. Clones share it.
#[derive(Clone, Debug)]
pub struct BodyMemory {
    free: Arc<Semaphore>,
    total: usize,
    shares: FairShares,
    /// The tenant that this handle's reservations are charged to.
    tenant: Option<Arc<str>>,
    /// `None` without a memory limit.
    headroom: Option<Arc<Headroom>>,
}

/// Bytes reserved from a [`BodyMemory`], released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    free: Arc<Semaphore>,
    taken: Option<OwnedSemaphorePermit>,
    share: Option<Share>,
    /// Bytes of the budget that this reservation must leave free.
    kept_back: usize,
}

/// The budget, or the tenant's share of it, is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("body memory limit reached (memory.bodies); retry later")]
pub(crate) struct MemoryFull;

impl BodyMemory {
    /// The default budget: enough for a gateway's maximum concurrent executions at the default
    /// `max_snapshot`, plus the same amount for requests.
    pub const DEFAULT: ByteSize = ByteSize::mib(256);

    /// Creates a budget of `total` bytes.
    pub fn new(total: ByteSize) -> Self {
        let total = usize::try_from(total.as_u64()).unwrap_or(usize::MAX);
        let total = total.min(Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(total)),
            total,
            shares: FairShares::default(),
            tenant: None,
            headroom: None,
        }
    }

    /// The same budget, in a process that must stay within `limit` as a whole. Unless it
    /// `may_refuse` requests for that, it only paces their responses.
    pub(crate) fn within(self, limit: ByteSize, may_refuse: bool) -> Self {
        Self { headroom: Some(Arc::new(Headroom::new(limit.as_u64(), may_refuse))), ..self }
    }

    /// Checks that the process can afford a request beside its running `executions`. That request
    /// has already reserved `own_bytes`.
    pub(crate) fn check_headroom(
        &self,
        executions: usize,
        own_bytes: usize,
    ) -> Result<(), Problem> {
        let Some(headroom) = &self.headroom else { return Ok(()) };
        let by_tenant = self.tenant.as_ref().map_or(0, |name| self.shares.of(name).tenant_total());
        let load = Load {
            executions: executions as u64,
            reserved: self.taken().saturating_sub(own_bytes) as u64,
            reserved_by_tenant: by_tenant.saturating_sub(own_bytes) as u64,
        };
        if headroom.admits(load) {
            return Ok(());
        }

        crate::telemetry::metrics::process::memory_limit_reached();
        Err(Problem::unavailable(
            "the gateway is near its memory limit; nothing was executed, retry later",
        ))
    }

    /// Under a memory limit, waits until a response of up to `bytes` may be read.
    pub(crate) async fn turn(&self, bytes: u64) -> Option<Turn<'_>> {
        Some(self.headroom.as_ref()?.turn(bytes).await)
    }

    /// Notes the size of a buffered response, from which those of running requests are estimated.
    pub(crate) fn note_response(&self, bytes: usize) {
        if let Some(headroom) = &self.headroom {
            headroom.note_response(bytes as u64);
        }
    }

    /// The same budget, limited to a tenant's fair share.
    pub(crate) fn for_tenant(&self, tenant: &Arc<str>) -> Self {
        Self { tenant: Some(Arc::clone(tenant)), ..self.clone() }
    }

    /// The same budget, for bodies that are buffered before authentication. They share one limit.
    pub(crate) fn for_unidentified(&self) -> Self {
        self.for_tenant(&Arc::default())
    }

    /// The number of bytes currently reserved.
    pub fn taken(&self) -> usize {
        self.total.saturating_sub(self.free.available_permits())
    }

    /// Charges the response body to the budget until it is delivered.
    pub(crate) fn hold_response(&self, response: Response) -> Result<Response, MemoryFull> {
        let mut reservation = self.for_in_flight_work();
        reservation.grow(response.body().size_hint().lower() as usize)?;
        Ok(reservation.hold_response(response))
    }

    /// An empty reservation that cannot use the in-flight reserve.
    pub(crate) fn for_new_work(&self) -> Reservation {
        Reservation {
            free: Arc::clone(&self.free),
            taken: None,
            share: self.tenant.as_ref().map(|tenant| self.shares.of(tenant)),
            kept_back: self.total / IN_FLIGHT_RESERVE,
        }
    }

    /// An empty reservation that can use the whole budget.
    pub(crate) fn for_in_flight_work(&self) -> Reservation {
        Reservation { kept_back: 0, ..self.for_new_work() }
    }
}

impl Reservation {
    /// Reserves `bytes` additional bytes.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), MemoryFull> {
        if bytes == 0 {
            return Ok(());
        }
        // This check races with other reservations, so the reserve is best effort.
        let needed = bytes.saturating_add(self.kept_back);
        let left = self.free.available_permits().checked_sub(needed).ok_or(MemoryFull)?;
        let permits = u32::try_from(bytes).map_err(|_| MemoryFull)?;
        let more =
            Arc::clone(&self.free).try_acquire_many_owned(permits).map_err(|_| MemoryFull)?;
        if self.share.as_mut().is_some_and(|share| !share.try_grow(bytes, left)) {
            return Err(MemoryFull);
        }
        match &mut self.taken {
            Some(taken) => taken.merge(more),
            None => self.taken = Some(more),
        }
        Ok(())
    }

    /// Releases everything beyond `bytes`.
    fn shrink_to(&mut self, bytes: usize) {
        if let Some(share) = &mut self.share {
            share.shrink_to(bytes);
        }
        if let Some(taken) = &mut self.taken {
            drop(taken.split(taken.num_permits().saturating_sub(bytes)));
        }
    }

    /// Attaches the reservation to `bytes`. It is released when the last slice is dropped.
    pub(crate) fn hold(mut self, bytes: Bytes) -> Bytes {
        self.shrink_to(bytes.len());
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
    fn from(full: MemoryFull) -> Self {
        crate::telemetry::metrics::process::body_memory_exhausted();
        Self::unavailable(full.to_string())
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
        assert_eq!(new.grow(1), Err(MemoryFull));
        let mut in_flight = memory.for_in_flight_work();
        in_flight.grow(10).unwrap();
        assert_eq!(in_flight.grow(1), Err(MemoryFull));
        drop((new, in_flight));
        assert_eq!(memory.taken(), 0);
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
