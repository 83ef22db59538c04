//! Translates oncegate's own errors for RPC clients, which cannot read problem documents.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, CONTENT_ENCODING, CONTENT_LENGTH,
    CONTENT_TYPE, RETRY_AFTER,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};

use super::frames::END_OF_STREAM;
use super::{MESSAGE, PUSHBACK, RpcCode, RpcProtocol, STATUS, trailer_frame};
use crate::problem::{Code, Executed, PROBLEM, Summary};

/// The pushback of a retryable problem that has no `Retry-After`.
const PUSHBACK_SECONDS: i64 = 1;

/// What `grpc-message` escapes, besides everything outside ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The headers that a script needs to read a gRPC-Web response without a body.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "grpc-status, grpc-message, grpc-status-details-bin, grpc-retry-pushback-ms",
);

/// A problem as an RPC status.
pub(crate) struct Failure {
    code: RpcCode,
    message: String,
    /// The pushback and [`PROBLEM`].
    metadata: HeaderMap,
}

/// The form in which the client of one call reads errors.
pub(crate) struct ErrorFormat {
    protocol: RpcProtocol,
    content_type: HeaderValue,
}

impl Failure {
    /// Returns `None` unless `response` is a problem that this process rendered.
    pub(crate) fn of(response: &Response) -> Option<Self> {
        let (headers, extensions) = (response.headers(), response.extensions());
        let (code, summary) = (*extensions.get::<Code>()?, extensions.get::<Summary>()?);
        let seconds = headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
        let pushback = match summary.retryable {
            true => seconds.unwrap_or(PUSHBACK_SECONDS).saturating_mul(1000),
            false => -1,
        };
        let problem = headers.get(PROBLEM)?.clone();
        Some(Self {
            code: rpc_code(code, summary),
            message: format!("{}: {}", code.name(), summary.detail),
            metadata: HeaderMap::from_iter([(PUSHBACK, pushback.into()), (PROBLEM, problem)]),
        })
    }

    /// The trailers of gRPC and gRPC-Web.
    pub(crate) fn trailers(&self) -> HeaderMap {
        let message = utf8_percent_encode(&self.message, ESCAPED).to_string();
        let mut trailers = self.metadata.clone();
        trailers.insert(STATUS, HeaderValue::from(self.code as u16));
        trailers.insert(MESSAGE, message.parse().expect("the message is printable ASCII"));
        trailers
    }

    /// The frame that ends a gRPC-Web or Connect stream.
    pub(crate) fn final_frame(&self, protocol: RpcProtocol) -> Bytes {
        if protocol != RpcProtocol::ConnectStream {
            return protocol.encode(trailer_frame(&self.trailers()));
        }
        let metadata = self.metadata.iter().map(|(name, value)| (name, [value.to_str().ok()]));
        let metadata: Value =
            metadata.map(|(name, values)| (name.as_str(), json!(values))).collect();
        let end = json!({ "error": self.connect_error(), "metadata": metadata });
        protocol.frame(END_OF_STREAM, end.to_string().as_bytes())
    }

    fn connect_error(&self) -> Value {
        json!({ "code": self.code.name(), "message": self.message })
    }
}

impl ErrorFormat {
    /// Returns `None` if the request with these headers is not an RPC.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let protocol = RpcProtocol::of_request(headers)?;
        let content_type = match protocol {
            RpcProtocol::ConnectUnary => HeaderValue::from_static("application/json"),
            _ => headers.get(CONTENT_TYPE)?.clone(),
        };
        Some(Self { protocol, content_type })
    }

    /// Translates `response` if it is a problem, and lets browsers read a status in its headers.
    pub(crate) fn apply(self, mut response: Response) -> Response {
        if let Some(failure) = Failure::of(&response) {
            self.replace(&mut response, &failure);
        }
        let headers = response.headers_mut();
        if headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) && headers.contains_key(STATUS) {
            headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
        }
        response
    }

    fn replace(self, response: &mut Response, failure: &Failure) {
        let (status, metadata, body) = match self.protocol {
            // Clients retry only a response that has nothing but trailers.
            RpcProtocol::Grpc | RpcProtocol::GrpcWeb | RpcProtocol::GrpcWebText => {
                (200, failure.trailers(), Bytes::new())
            }
            RpcProtocol::ConnectStream => {
                // Clients merge the headers into the error's metadata.
                let end = json!({ "error": failure.connect_error() }).to_string();
                (200, failure.metadata.clone(), self.protocol.frame(END_OF_STREAM, end.as_bytes()))
            }
            RpcProtocol::ConnectUnary => {
                let body = failure.connect_error().to_string().into();
                (failure.code.http_status(), failure.metadata.clone(), body)
            }
        };
        *response.status_mut() = StatusCode::from_u16(status).expect("statuses have three digits");
        *response.body_mut() = Body::from(body);
        let headers = response.headers_mut();
        headers.remove(CONTENT_LENGTH);
        headers.remove(CONTENT_ENCODING);
        headers.insert(CONTENT_TYPE, self.content_type);
        headers.extend(metadata);
    }
}

/// Retry policies list `Unavailable`, so it stands for exactly the problems that may be retried,
/// apart from limits that the caller has exceeded.
fn rpc_code(code: Code, summary: &Summary) -> RpcCode {
    match code {
        Code::RateLimited | Code::QuotaExceeded => RpcCode::ResourceExhausted,
        _ if summary.retryable => RpcCode::Unavailable,
        Code::KeyMissing
        | Code::KeyMalformed
        | Code::KeyTooLong
        | Code::InvalidRequest
        | Code::TargetTooLong
        | Code::KeyReused
        | Code::OperationMismatch => RpcCode::InvalidArgument,
        Code::BodyTooLarge | Code::HeadTooLarge => RpcCode::ResourceExhausted,
        Code::Unauthenticated => RpcCode::Unauthenticated,
        Code::Forbidden => RpcCode::PermissionDenied,
        Code::NotFound | Code::MethodNotAllowed | Code::UpgradeRefused => RpcCode::Unimplemented,
        _ if summary.executed == Executed::Yes => RpcCode::AlreadyExists,
        Code::Internal => RpcCode::Internal,
        _ => RpcCode::Unknown,
    }
}
