//! What a protocol reads from one request.

use http::header::CONTENT_ENCODING;
use http::{HeaderMap, HeaderName, StatusCode};
use serde::{Deserialize, Serialize};

use super::graphql::RootFields;
use super::{grpc, server_action};
use crate::net::event_stream::is_event_stream;
use crate::net::json_rpc::{self, Call, CallKind};
use crate::net::rpc::RpcProtocol;

/// The envelope of a request body.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// The protocol has no envelope, or the body was not read.
    Plain,
    JsonRpc(json_rpc::Message),
    Malformed,
}

/// Whether a record can protect a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It has one response, which a retry can get.
    Request,
    /// It has no effects, so it needs no protection even if it has a key.
    Harmless,
    /// It has no response to replay.
    OneWay,
    /// It holds several requests, which a retry may regroup.
    Batch,
    Malformed,
}

impl Message {
    /// Why only a [`Role::Request`] may have a key.
    pub(crate) const UNPROTECTABLE: &str = "only a single, valid JSON-RPC call with an \"id\" of \
        up to 256 bytes can be protected; nothing was executed";

    pub(crate) fn role(&self) -> Role {
        match self {
            Self::JsonRpc(message) if message.is_harmless() => Role::Harmless,
            Self::JsonRpc(json_rpc::Message::Notification) => Role::OneWay,
            Self::JsonRpc(json_rpc::Message::Batch) => Role::Batch,
            Self::JsonRpc(_) | Self::Plain => Role::Request,
            Self::Malformed => Role::Malformed,
        }
    }

    /// The call that a response has to name.
    pub(crate) fn call(&self) -> Option<&Call> {
        match self {
            Self::JsonRpc(message) => message.call(),
            Self::Plain | Self::Malformed => None,
        }
    }

    /// The ID of the call that this message asks the server to stop.
    pub(crate) fn cancelled_call(&self) -> Option<&str> {
        match self {
            Self::JsonRpc(json_rpc::Message::Cancellation(id)) => Some(id),
            _ => None,
        }
    }
}

/// What the meaning of a response depends on in its request. The default assumes the least.
///
/// Middleware carries it from a claim to its completion, which another release may serve.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct RequestShape {
    pub(super) rpc: Option<RpcProtocol>,
    pub(super) root_fields: RootFields,
    pub(super) json_rpc: Option<CallKind>,
    /// The hash of a path that is not spelled as its route is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) respelled: Option<u32>,
}

impl RequestShape {
    /// Whether the server may still be working after it has sent the head of its response.
    pub(crate) fn finishes_in_body(self) -> bool {
        self.json_rpc.is_some()
    }

    /// Whether a response with these headers is one result, which the client must get only once it
    /// is stored.
    pub(crate) fn has_one_result(self, headers: &HeaderMap) -> bool {
        self.json_rpc.is_some_and(|it| it != CallKind::AgentStream || !is_event_stream(headers))
    }

    /// Whether a response is a stream of progress events, of which only the result is stored.
    pub(crate) fn has_progress(self, status: StatusCode, headers: &HeaderMap) -> bool {
        self.has_one_result(headers)
            && status == StatusCode::OK
            && is_event_stream(headers)
            && !headers.contains_key(CONTENT_ENCODING)
    }

    /// Whether the server continues a broken stream of progress without executing anything.
    pub(crate) fn can_resume_progress(self) -> bool {
        self.json_rpc == Some(CallKind::Tool)
    }

    /// Whether a header of a response belongs to its result, whatever the policy stores.
    pub(crate) fn stores_header(self, name: &HeaderName, headers: &HeaderMap) -> bool {
        grpc::is_stored_trailer(name, headers, self.is_connect())
            || server_action::RESULT_HEADERS.contains(&name.as_str())
    }

    /// Only the request identifies unary Connect.
    pub(super) fn is_connect(self) -> bool {
        self.rpc == Some(RpcProtocol::ConnectUnary)
    }
}
