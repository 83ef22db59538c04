//! Tells a client that its request will be finished, unless the record names another actor.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::execution::ClientResponse;
use protocol::next::{Operation, next};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Driver, now, pass_on_retry_after};
use crate::gateway::response;
use crate::gateway::waiting::Reply;
use crate::problem::Problem;

/// The client's time may be up already. Without the record, the promise rests on the grant.
const READ_TIMEOUT: Duration = Duration::from_millis(250);

impl Driver {
    /// Responds with `promise`, or with `ordinary` if no gateway would keep it, as after a pause or
    /// an erasure.
    pub(super) fn confirm_promise(
        &self,
        client: oneshot::Sender<Reply>,
        promise: Problem,
        ordinary: ClientResponse,
    ) {
        let store = self.job.backend.clone();
        let name = self.job.claim.name.clone();
        let terms = self.job.terms.clone();
        let pause = self.resender.retry_after(now(&store));
        let in_flight = Arc::clone(&self.in_flight);
        let operation = Operation::of_promised_claim(&self.job.claim, self.job.answer_within);

        tokio::spawn(async move {
            let read = timeout(READ_TIMEOUT, store.read(&name, Instant::now() + READ_TIMEOUT));
            let found = read.await.ok().and_then(Result::ok);
            let next = found.and_then(|found| next(&found.record?, &operation, found.basis.time));
            let mut response = if next.is_none_or(|next| next.finishes_alone) {
                terms.style.render(promise)
            } else {
                response::render(ordinary, None, &terms, store.time())
            };
            pass_on_retry_after(&mut response, pause);
            let _ = client.send(response.into());
            drop(in_flight);
        });
    }
}
