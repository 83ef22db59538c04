//! Shows an [`Advisor`] how the API answers the attempts of one request.

use protocol::Claim;
use protocol::policy::Effect;
use protocol::response::BodySummary;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::advice::{Advisor, Symptom};
use crate::gateway::exchange::{ExchangeEvent, UpstreamResponse};
use crate::gateway::store_policy::StorePolicy;
use crate::gateway::upstream::ClosingServer;
use crate::request::input::ClaimInput;

pub(crate) struct Watch {
    pub(super) advisor: Advisor,
    /// When the attempt that awaits its response was sent.
    sent_at: Option<Instant>,
    unfinished: Option<UnfinishedBody>,
}

/// A body that was too large or too slow to store. Only its end shows which.
struct UnfinishedBody {
    sent_at: Instant,
    /// Whether its client or its media type treats it as a stream.
    is_stream: bool,
    /// Whether it may have been buffered until its time ran out.
    is_late: bool,
    max_snapshot: u64,
}

impl Watch {
    pub(crate) fn new(advisor: Advisor) -> Self {
        Self { advisor, sent_at: None, unfinished: None }
    }

    pub(super) fn on_send(&mut self, claim: &Claim) {
        self.sent_at = Some(Instant::now());
        self.advisor.granted(claim);
    }

    /// Counts the attempt that this event ends, if it may have run.
    pub(super) fn count(&self, event: &ExchangeEvent, claim: &Claim, input: &ClaimInput) {
        let sent = input.request().map(|request| &request.headers);
        match event {
            ExchangeEvent::Answered(response) => match response.effect {
                Effect::Store => {
                    self.advisor.completed(&response.head, response.body.whole(), sent)
                }
                Effect::Unknown => {
                    self.advisor.lost();
                    self.advisor.left_unknown(&response.head);
                }
                Effect::Release => return,
            },
            ExchangeEvent::Broken | ExchangeEvent::LostOnReuse(_) => self.advisor.lost(),
            ExchangeEvent::Ready(_)
            | ExchangeEvent::Refused { .. }
            | ExchangeEvent::Unsent { .. } => {
                return;
            }
        }
        if let Some(sent) = sent {
            self.advisor.ran(claim, sent);
        }
    }

    /// A crash closes a reused connection too, so this counts only if the server is still up.
    pub(super) fn on_lost_on_reuse(&self, server: ClosingServer) {
        let advisor = self.advisor.clone();
        tokio::spawn(async move {
            if server.is_still_up().await {
                advisor.lost_on_reuse();
            }
        });
    }

    /// `is_streaming` tells whether the client has been reading the response meanwhile.
    pub(super) fn on_event(
        &mut self,
        event: &ExchangeEvent,
        policy: &StorePolicy,
        is_streaming: bool,
    ) {
        let (Some(sent_at), ExchangeEvent::Answered(response)) = (self.sent_at.take(), event)
        else {
            return;
        };
        let UpstreamResponse { head, effect, body } = &**response;
        let took = sent_at.elapsed();
        if !is_streaming {
            self.advisor.waited(took);
        }
        if *effect != Effect::Store {
            return;
        }

        let bytes = body.whole().map(|body| body.len() as u64);
        self.advisor.stored(head, bytes);
        if let Some(body) = body.whole() {
            self.advisor.stored_body(head, body);
        }
        let is_held_back = self.advisor.buffers_stream(&head.headers) && policy.may_stream(head);
        if is_held_back {
            self.advisor.note(Symptom::BufferedStream, 0);
        }

        if bytes.is_none() && self.advisor.replays_body(head) {
            self.unfinished = Some(UnfinishedBody {
                sent_at,
                is_stream: is_streaming || is_held_back,
                is_late: took >= policy.buffer_wait && policy.may_stream(head),
                max_snapshot: policy.max_snapshot,
            });
        }
    }

    /// Passes the summary of an unstored body on, and notes why that body was not stored.
    pub(super) fn on_summary(
        &mut self,
        summary: oneshot::Receiver<BodySummary>,
    ) -> oneshot::Receiver<BodySummary> {
        let Some(body) = self.unfinished.take() else { return summary };
        let advisor = self.advisor.clone();
        let (sender, passed_on) = oneshot::channel();
        tokio::spawn(async move {
            let Ok(summary) = summary.await else { return };
            advisor.measured(summary.bytes);
            if body.is_stream {
                advisor.streamed(body.sent_at.elapsed());
            } else if body.is_late && summary.bytes <= body.max_snapshot {
                advisor.note(Symptom::BufferedStream, 0);
            }
            // The receiver is gone only if the process is exiting.
            let _ = sender.send(summary);
        });
        passed_on
    }

    /// The gateway stops waiting for the response, if there was none.
    pub(super) fn on_close(&mut self) {
        if let Some(sent_at) = self.sent_at.take() {
            self.advisor.lost();
            self.advisor.waited(sent_at.elapsed());
        }
    }
}
