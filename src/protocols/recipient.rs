//! Delivers a stored response, or one of oncegate's errors, in the client's protocol.

use axum::response::Response;
use http::request::Parts;
use http::{HeaderName, Version};

use super::grpc::TrailerFilter;
use super::{Protocol, grpc, json_rpc};
use crate::net::json_rpc::Call;
use crate::net::rpc::RpcProtocol;

/// Marks a replayed response.
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

/// The client of one request.
#[derive(Clone, Copy)]
pub(crate) struct Recipient<'a> {
    protocol: Protocol,
    call: Option<&'a Call>,
    framing: Option<(RpcProtocol, Version, TrailerFilter)>,
}

impl<'a> Recipient<'a> {
    /// `call` is that of the request's [message](super::Message::call).
    pub(crate) fn new(protocol: Protocol, call: Option<&'a Call>) -> Self {
        Self { protocol, call, framing: None }
    }

    /// For a client that is connected to this process, and can therefore receive trailers.
    pub(crate) fn connected(self, head: &Parts, filter: TrailerFilter) -> Self {
        let framing = RpcProtocol::of_body(&head.headers).map(|it| (it, head.version, filter));
        Self { framing, ..self }
    }

    pub(crate) async fn deliver(self, mut response: Response) -> Response {
        if let Some((framing, version, filter)) = self.framing {
            response = grpc::deliver(framing, version, filter, response);
        }
        // The operation's profile may have changed since middleware claimed the call.
        if self.protocol == Protocol::JsonRpc || self.call.is_some() {
            response = Box::pin(json_rpc::deliver(self.call, response)).await;
        }
        response
    }
}
