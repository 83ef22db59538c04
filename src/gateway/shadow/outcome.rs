//! Predicts what enforcement would have kept of a response that was only passed through.
//!
//! `exchange` buffers a protected response as its [`StorePolicy`] prescribes. This applies the same
//! policy to a copy, after the fact.

use axum::body::Body;
use http::HeaderMap;
use http::header::LOCATION;
use http::response::Parts;
use protocol::policy::Effect;
use protocol::response::{BodySummary, StoredBody, StoredHeader, StoredResponse};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::tee::{BodyCopy, End, Tee};
use crate::admission::Reservation;
use crate::advice::{Advisor, Symptom};
use crate::claim::misrouted;
use crate::config::OperationSettings;
use crate::gateway::exchange::UNSTORED_BYTES_MAX;
use crate::gateway::store_policy::StorePolicy;
use crate::net::rpc::RpcProtocol;
use crate::protocols::effect::timing;
use crate::protocols::{grpc, result_event};

/// Stands for an unknown outcome. Real responses with this status are never stored.
pub(super) const UNKNOWN: u16 = 504;

/// Reports what the upstream did. It is dropped unused if the client disconnects.
pub(crate) struct OutcomeReporter {
    pub(super) reservation: Reservation,
    pub(super) outcome: oneshot::Sender<UpstreamOutcome>,
}

pub(super) enum UpstreamOutcome {
    Response(Box<ObservedResponse>),
    Unsent,
    /// The request may have been sent, but there is no usable response.
    Lost,
}

pub(super) struct ObservedResponse {
    head: Parts,
    arrived: Instant,
    body: oneshot::Receiver<BodyCopy>,
}

/// A request that would have run under a key.
#[derive(Clone, Copy)]
pub(super) struct SentRequest<'a> {
    pub(super) policy: &'a StorePolicy,
    pub(super) operation: &'a OperationSettings,
    pub(super) advisor: &'a Advisor,
    pub(super) path: &'a str,
    pub(super) headers: &'a HeaderMap,
    pub(super) started: Instant,
}

/// What would have become of a key.
pub(super) enum Prediction {
    Stored(StoredResponse),
    Released,
    Unknown,
}

impl OutcomeReporter {
    /// Reports a response, and returns the body to forward.
    pub(crate) fn on_response(self, head: &Parts, body: Body) -> Body {
        let mut head = head.clone();
        let has_trailers = grpc::convert_for_storage(&mut head.headers);
        let (tee, body) = Tee::new(body, UNSTORED_BYTES_MAX, self.reservation);
        let response = ObservedResponse { head, arrived: Instant::now(), body };
        // The observer may already have finished.
        let _ = self.outcome.send(UpstreamOutcome::Response(Box::new(response)));
        Body::new(tee.keeping_trailers(has_trailers))
    }

    pub(crate) fn on_failure(self, is_unsent: bool) {
        let outcome = if is_unsent { UpstreamOutcome::Unsent } else { UpstreamOutcome::Lost };
        let _ = self.outcome.send(outcome);
    }
}

/// Waits for the outcome of a request.
pub(super) async fn predict(
    outcome: oneshot::Receiver<UpstreamOutcome>,
    request: SentRequest<'_>,
) -> Prediction {
    let ends = request.started + request.policy.longest_body();
    match timeout_at(ends, outcome).await {
        Ok(Ok(UpstreamOutcome::Response(response))) => response.predict(request, ends).await,
        Ok(Ok(UpstreamOutcome::Unsent)) => Prediction::Released,
        Ok(Ok(UpstreamOutcome::Lost)) => Prediction::Unknown,
        Err(_) => {
            request.advisor.waited(request.operation.max_execution.to_std());
            Prediction::Unknown
        }
        // A disconnect does not cancel a protected request, so it would most likely have completed.
        Ok(Err(_)) => Prediction::Stored(marker(200)),
    }
}

impl ObservedResponse {
    async fn predict(self, request: SentRequest<'_>, ends: Instant) -> Prediction {
        let SentRequest { policy, operation, advisor, path, headers, started } = request;
        let Self { mut head, arrived, body } = self;
        let (is_stored, limit) = policy.buffering(&head, 1);
        let has_progress = policy.shape().has_progress(head.status, &head.headers);
        let may_stream = is_stored && policy.may_stream(&head);
        advisor.waited(arrived - started);

        let Ok(Ok(copy)) = timeout_at(ends, body).await else {
            if may_stream {
                advisor.note(Symptom::BufferedStream, 0);
                advisor.streamed(operation.max_execution.to_std());
            }
            let is_unfinished = policy.shape().has_one_result(&head.headers);
            let effect =
                if is_unfinished { Effect::Unknown } else { policy.effect(&head, None, 1) };
            return kept(&head, effect, false);
        };
        let fits = |body: &[u8]| body.len() as u64 <= policy.max_snapshot;
        let result = has_progress.then(|| result_event(&copy.bytes)).flatten();
        if let Some(result) = &result {
            advisor.stored(&head, Some(result.len() as u64));
            let effect = policy.effect(&head, Some(result), 1);
            if effect == Effect::Store {
                advisor.completed(&head, Some(result), Some(headers));
            }
            return kept(&head, effect, fits(result));
        }
        // An RPC server may send its headers before it starts work.
        let began = RpcProtocol::of_body(&head.headers).and(copy.began).unwrap_or(arrived);
        timing::note_delay(&mut head, began - started);
        let is_live = operation.stream && policy.may_stream(&head);
        let is_slow = is_stored && !is_live && copy.ended - began > policy.buffer_wait;
        let is_cut = !has_progress && (is_slow || copy.bytes.len() as u64 > limit);
        let mut prediction = match copy.end {
            _ if is_cut => kept(&head, policy.effect(&head, None, 1), false),
            End::Failed => Prediction::Unknown,
            // The rest was not seen, and is assumed to be ordinary.
            End::Abandoned | End::TooLarge if head.status.is_success() => {
                kept(&head, Effect::Store, true)
            }
            _ => kept(&head, policy.effect(&head, Some(&copy.bytes), 1), fits(&copy.bytes)),
        };
        if matches!(prediction, Prediction::Unknown) {
            advisor.left_unknown(&head);
        }
        if let Prediction::Stored(response) = &mut prediction {
            advisor.completed(&head, (!is_cut).then_some(&copy.bytes[..]), Some(headers));
            advisor.stored(&head, (!has_progress).then_some(copy.bytes.len() as u64));
            advisor.stored_body(&head, &copy.bytes);
            // A large body may only be slow because its client is.
            let trickles = is_slow && fits(&copy.bytes);
            if may_stream && (trickles || advisor.buffers_stream(&head.headers)) {
                advisor.note(Symptom::BufferedStream, 0);
            }
            response.headers.extend(misrouted::shadow_mark(operation, path, &head, &copy.bytes));
            response.headers.extend(policy.redirect_mark(&head));
        }
        prediction
    }
}

/// A shadow record holds nothing of a response's content. A measured body stands for one that could
/// not have been replayed, and `Location` only shows that there was one.
fn kept(head: &Parts, effect: Effect, is_replayable: bool) -> Prediction {
    match effect {
        Effect::Release => Prediction::Released,
        Effect::Unknown => Prediction::Unknown,
        Effect::Store => {
            let mut response = marker(head.status.as_u16());
            let location = || StoredHeader { name: LOCATION.to_string(), value: Vec::new() };
            response.headers.extend(head.headers.contains_key(LOCATION).then(location));
            if !is_replayable {
                response.body = StoredBody::Measured(BodySummary { bytes: 0, sha256: [0; 32] });
            }
            Prediction::Stored(response)
        }
    }
}

pub(super) fn marker(status: u16) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Omitted }
}
