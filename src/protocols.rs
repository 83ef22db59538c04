//! Everything that differs between plain HTTP, gRPC, GraphQL, JSON-RPC and server actions.
//!
//! | Question | Answered by |
//! |---|---|
//! | Where is the key? | [`Protocol::extent`], [`Protocol::json`] |
//! | Can this message be protected? | [`Protocol::message`] |
//! | Which requests are the same? | [`Protocol::normalized`] |
//! | Is a response stored, released or unknown? | [`effect`], given [`Protocol::shape`] |
//! | How does a replay or an error reach the client? | [`Recipient`] |
//!
//! Each protocol has a module, and its wire format is in `net`. Nothing here reads a policy.

pub(crate) mod effect;
mod graphql;
pub(crate) mod grpc;
mod json_rpc;
mod message;
mod parsed_body;
mod recipient;
mod server_action;

use http::HeaderMap;
use protocol::Fingerprint;
use protocol::fingerprint::Rules;
use serde_json::value::RawValue;

pub(crate) use self::graphql::leading_operations;
pub(crate) use self::json_rpc::result_event;
pub(crate) use self::message::{Message, RequestShape, Role};
pub(crate) use self::parsed_body::{ParsedBody, ParsedJson};
pub(crate) use self::recipient::{REPLAYED, Recipient};
pub(crate) use self::server_action::{is_server_action, submitted_values};
use crate::net::rpc::{RpcProtocol, protobuf};
use crate::net::{form, raw_json, surrogates};

/// The protocol of an operation, which its `profile` selects.
///
/// A gRPC, gRPC-Web or Connect call declares itself in its headers, so it needs no profile, and the
/// methods recognize it under every variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    #[default]
    Http,
    Graphql,
    JsonRpc,
    ServerAction,
}

/// What is fingerprinted in place of a request's own target and body.
pub(crate) struct Normalized {
    pub(crate) target: Option<String>,
    pub(crate) body: Vec<u8>,
}

/// The request parts that fields are read from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldSource<'a> {
    /// The header lines.
    pub(crate) headers: &'a HeaderMap,
    /// The target in origin form.
    pub(crate) target: &'a str,
    /// The value of `Content-Type`.
    pub(crate) content_type: Option<&'a [u8]>,
    /// The body, decoded.
    pub(crate) body: &'a [u8],
}

/// How much of a body has to be read to find its key. Reading more is always correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Only whether it is empty.
    Nothing,
    /// The first message of a stream, whose client may wait for a response before it sends more.
    FirstMessage,
    /// The operation at the start of an upload, whose files may exceed the size limit.
    FirstPart,
    /// All of it if it is within the size limit, and otherwise nothing.
    WholeIfSmall,
    Whole,
}

impl Protocol {
    /// Whether the body of a request with these headers can have a value for a JSON pointer.
    /// Clients often mislabel JSON, so only RPC frames and multipart forms rule that out.
    pub(crate) fn may_hold_json(self, headers: &HeaderMap) -> bool {
        RpcProtocol::of_body(headers).is_none()
            && (!form::is_multipart(headers) || self.has_json_in_part(headers))
    }

    /// Whether JSON pointers refer to a part of a multipart body.
    pub(crate) fn has_json_in_part(self, headers: &HeaderMap) -> bool {
        self == Self::Graphql && form::is_multipart(headers)
    }

    /// Whether JSON pointers refer to an operation within the body, and not to the body itself.
    pub(crate) fn nests_json(self) -> bool {
        self == Self::Graphql
    }

    /// How much to read of a body that may hold the key. `reads_form` tells whether the key may be
    /// a form field.
    pub(crate) fn extent(self, headers: &HeaderMap, reads_form: bool) -> Extent {
        if protobuf::may_be_stream(headers) {
            Extent::FirstMessage
        } else if self.has_json_in_part(headers) && !reads_form {
            Extent::FirstPart
        } else {
            Extent::Whole
        }
    }

    /// All the JSON of a request, which may be a batch, if it is valid.
    pub(crate) fn document<'a>(self, request: &FieldSource<'a>) -> Option<&'a RawValue> {
        raw_json::parse(match self {
            Self::Graphql => graphql::operations(request.content_type, request.body)?,
            Self::Http | Self::JsonRpc | Self::ServerAction => request.body,
        })
    }

    /// The text that JSON pointers refer to.
    pub(crate) fn json_text<'a>(self, request: &FieldSource<'a>) -> &'a [u8] {
        match self {
            Self::Graphql => graphql::operation(request, &[]).unwrap_or(request.body),
            Self::Http | Self::JsonRpc | Self::ServerAction => request.body,
        }
    }

    /// Whether `document` passes the field at `path` in a way that no JSON pointer can follow.
    pub(crate) fn hides_field(self, document: &RawValue, path: &[String]) -> bool {
        self == Self::Graphql && graphql::hides_field(document, path)
    }

    /// Whether only the body shows if a request can be protected, and whom its response must name.
    pub(crate) fn has_envelope(self) -> bool {
        self == Self::JsonRpc
    }

    /// Reads the envelope of a body.
    pub(crate) fn message(self, body: &[u8]) -> Message {
        match self {
            Self::JsonRpc => json_rpc::message(body).map_or(Message::Malformed, Message::JsonRpc),
            Self::Http | Self::Graphql | Self::ServerAction => Message::Plain,
        }
    }

    /// The version of the fingerprints of [`Self::normalized`] requests, if it is not the default.
    pub(crate) fn fingerprint_version(self) -> Option<u8> {
        match self {
            Self::Http => None,
            Self::Graphql => Some(Fingerprint::GRAPHQL_VERSION),
            Self::JsonRpc => Some(json_rpc::FINGERPRINT_VERSION),
            Self::ServerAction => Some(server_action::FINGERPRINT_VERSION),
        }
    }

    /// The protocol under which a stored fingerprint was computed.
    pub(crate) fn of_fingerprint(fingerprint: &Fingerprint) -> Self {
        match fingerprint.version {
            Fingerprint::GRAPHQL_VERSION => Self::Graphql,
            json_rpc::FINGERPRINT_VERSION => Self::JsonRpc,
            server_action::FINGERPRINT_VERSION => Self::ServerAction,
            _ => Self::Http,
        }
    }

    /// The request without what may differ between attempts, or `None` to compare it as it is.
    pub(crate) fn normalized(self, request: &FieldSource<'_>, rules: &Rules) -> Option<Normalized> {
        let body = match self {
            Self::Http => return None,
            Self::Graphql => graphql::normalized(request.content_type, request.body)?,
            Self::JsonRpc => json_rpc::normalized(request.body, rules)?,
            Self::ServerAction => return server_action::normalized(request),
        };
        Some(Normalized { target: None, body })
    }

    /// The body with the unpaired surrogates of its JSON [named](surrogates::named), if it has any.
    pub(crate) fn with_named_surrogates(self, request: &FieldSource<'_>) -> Option<Vec<u8>> {
        let body = request.body;
        // Most bodies need not be split into their parts.
        memchr::memmem::find(body, br"\u")?;
        let text = match self {
            Self::Http | Self::JsonRpc => body,
            Self::Graphql => graphql::operations(request.content_type, body)?,
            Self::ServerAction => server_action::arguments(request).unwrap_or(body),
        };
        let named = surrogates::named(text)?;
        let start = text.as_ptr().addr() - body.as_ptr().addr();
        Some([&body[..start], &named[..], &body[start + text.len()..]].concat())
    }

    /// What the meaning of a response depends on in `request`.
    pub(crate) fn shape(self, request: &FieldSource<'_>) -> RequestShape {
        let mut shape =
            RequestShape { rpc: RpcProtocol::of_request(request.headers), ..Default::default() };
        match self {
            Self::Http | Self::ServerAction => {}
            Self::Graphql => shape.root_fields = graphql::root_fields(request),
            Self::JsonRpc => shape.json_rpc = self.message(request.body).call().map(|it| it.kind),
        }
        shape
    }

    /// Whether a server's progress reaches the client at once, even without `stream = true`.
    pub(crate) fn relays_progress(self) -> bool {
        self == Self::JsonRpc
    }

    /// Sentences that tell a user what overrides the HTTP status of the response to a request.
    pub(crate) fn describe_evidence(self, headers: &HeaderMap) -> impl Iterator<Item = &str> {
        let rpc = RpcProtocol::of_request(headers)
            .map(|_| "The RPC status of this call takes the place of its HTTP status.");
        rpc.into_iter().chain(match self {
            Self::Http | Self::ServerAction => None,
            Self::Graphql => Some("This operation also reads the outcome from the response body."),
            Self::JsonRpc => Some(
                "The JSON-RPC result or error decides, and a 2xx without one is unknown. Most of \
                 oncegate's errors are sent as JSON-RPC errors.",
            ),
        })
    }
}
