//! The model's upstream, which executes a request, rejects it or drops the connection.

use protocol::StoredResponse;
use protocol::execution::{Disposition, Event, Upstream};
use protocol::lease::Fence;

use super::config::Config;
use super::variant::Variant;
use super::world::{World, response};

/// The status of a successful execution.
pub(crate) const DONE_STATUS: u16 = 201;

/// The status of an outcome supplied by an operator.
pub(crate) const OPERATOR_STATUS: u16 = 299;

/// The status that the downstream's idempotency layer uses for "key in use".
const IN_USE_STATUS: u16 = 409;

impl World {
    /// Whether this gateway's request is in flight to the upstream.
    pub(crate) fn is_in_flight(&self, config: &Config, gateway: usize) -> bool {
        self.gateways[gateway].request.is_some_and(|request| {
            let is_awaited = config.listens_for.is_some() && request.connected;
            let is_queued = request.queued_until.is_some_and(|until| self.now <= until);
            let is_recent = self.now <= request.sent_at + config.max_execution;
            !request.executed && (is_awaited || is_queued || is_recent)
        })
    }

    /// Whether the downstream is processing another attempt of the same generation.
    pub(crate) fn is_in_use(&self, gateway: usize) -> bool {
        let Some(own) = self.gateways[gateway].request else { return false };
        let generation = self.witness.generation_of(own.fence);
        self.gateways.iter().filter_map(|other| other.request).any(|other| {
            other.executed
                && other.fence != own.fence
                && self.witness.generation_of(other.fence) == generation
        })
    }

    /// The request reaches the upstream, which executes it.
    pub(crate) fn execute(&mut self, config: &Config, gateway: usize) {
        let Some(request) = &mut self.gateways[gateway].request else { return };
        request.executed = true;
        self.witness.executes(request.fence, config.takeover.is_some());
    }

    /// Delivers the response to an executed request.
    pub(crate) fn respond(&mut self, config: &Config, gateway: usize) {
        let Some(request) = self.gateways[gateway].request.take() else { return };
        let response = self.response_of(config, request.fence, gateway);
        self.gateways[gateway].kept = Some((request.fence, response.clone()));
        let disposition = Disposition::Store(response);
        let news = Upstream::Answered { status: DONE_STATUS, disposition };
        self.tell(config, gateway, Event::Upstream(news));
    }

    /// Rejects the request with a retryable response.
    pub(crate) fn turn_away(&mut self, config: &Config, gateway: usize) {
        self.gateways[gateway].request = None;
        let news = Upstream::Answered { status: 503, disposition: Disposition::Retryable };
        self.tell(config, gateway, Event::Upstream(news));
    }

    /// Responds that an earlier attempt is in progress.
    pub(crate) fn say_in_use(&mut self, config: &Config, gateway: usize) {
        let Some(request) = self.gateways[gateway].request.take() else { return };
        let reply = response(IN_USE_STATUS, 0);
        self.gateways[gateway].kept = Some((request.fence, reply.clone()));
        let hidden = config.breaks(Variant::InUseIsFinal);
        let status = if hidden { DONE_STATUS } else { IN_USE_STATUS };
        let news = Upstream::Answered { status, disposition: Disposition::Store(reply) };
        self.tell(config, gateway, Event::Upstream(news));
    }

    /// Drops the connection and empties the queue. A request in flight may still execute.
    pub(crate) fn break_connection(&mut self, config: &Config, gateway: usize) {
        if let Some(request) = &mut self.gateways[gateway].request {
            request.connected = false;
            request.queued_until = None;
        }
        self.tell(config, gateway, Event::Upstream(Upstream::Broken));
    }

    /// Returns the same response for all attempts of a generation if the downstream is idempotent,
    /// and a distinct one per execution otherwise.
    fn response_of(&self, config: &Config, fence: Fence, gateway: usize) -> StoredResponse {
        let body = if config.takeover.is_some() {
            self.witness.generation_of(fence).as_number() as u8 + 100
        } else {
            gateway as u8
        };
        response(DONE_STATUS, body)
    }
}
