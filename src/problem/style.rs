//! Per-operation error formats.
//!
//! Error semantics are the same in every style, but a client written for a payment provider gets
//! that provider's error object and status. The [`PROBLEM`] header carries the problem+json fields
//! that the provider formats lack.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use axum::body::Body;

use super::{Code, Executed, MEDIA_TYPE, Problem, body};

/// Identifies a problem in any body format. The value is an RFC 9651 Item: the code, with the
/// parameters `retryable` and `executed`. An upstream's header is forwarded only
/// with a problem from another oncegate that releases the key.
pub(crate) const PROBLEM: HeaderName = HeaderName::from_static("idempotency-problem");

/// Overrides the default of Stripe's client libraries, which retry every 409 and 5xx.
pub(crate) const SHOULD_RETRY: HeaderName = HeaderName::from_static("stripe-should-retry");

/// Tells Adyen clients that the request can be retried with the same key.
pub(crate) const TRANSIENT_ERROR: HeaderName = HeaderName::from_static("transient-error");

/// A response extension that describes a rendered problem, for protocols with their own errors.
#[derive(Clone)]
pub(crate) struct Summary {
    pub(crate) detail: String,
    pub(crate) retryable: bool,
    pub(crate) executed: Executed,
}

/// How an operation's problems are rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    /// The body format.
    pub errors: ErrorBody,
    /// The status for a key reused with a different request or operation: 422 or 400.
    pub mismatch_status: StatusCode,
}

/// The format of an error body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorBody {
    /// `application/problem+json`, RFC 9457.
    Problem,
    /// Stripe's: `{"error": {"type", "code", "message", …}}`.
    Stripe,
    /// Adyen's: `{"status", "errorCode", "message", "errorType", …}`.
    Adyen,
    /// PayPal's: `{"name", "message", "debug_id", "details": […], "links": […]}`.
    Paypal,
}

impl Style {
    /// The style for requests that are not associated with an operation.
    pub(crate) const DEFAULT: Self =
        Self { errors: ErrorBody::Problem, mismatch_status: StatusCode::UNPROCESSABLE_ENTITY };

    /// The status that a problem has in this style.
    pub(crate) fn status(&self, problem: &Problem) -> StatusCode {
        match problem.code {
            Code::KeyReused | Code::OperationMismatch => self.mismatch_status,
            _ => problem.status,
        }
    }

    /// Renders, counts and logs a problem.
    ///
    /// The [`Code`] is attached to the response as an extension.
    pub(crate) fn render(&self, problem: Problem) -> Response<Body> {
        let status = self.status(&problem);
        let instance = problem.record();
        let body = body::write(&problem, self.errors, status, &instance);
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        let item = problem.item();
        let (code, retryable) = (problem.code, problem.retryable);
        response.extensions_mut().insert(code);
        if problem.serves_again {
            response.extensions_mut().insert(super::ServeAgain);
        }
        response.extensions_mut().insert(super::instance::Instance(instance));
        let (detail, executed) = (problem.detail, problem.executed);
        response.extensions_mut().insert(Summary { detail, retryable, executed });
        let headers = response.headers_mut();
        *headers = *problem.headers;
        headers.insert(CONTENT_TYPE, self.errors.media_type());
        headers.insert(PROBLEM, item);
        self.errors.advise(headers, code, retryable);
        response
    }
}

impl ErrorBody {
    /// All formats.
    pub(crate) const ALL: [Self; 4] = [Self::Problem, Self::Stripe, Self::Adyen, Self::Paypal];

    /// The format's name in a policy file.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Problem => "problem+json",
            Self::Stripe => "stripe",
            Self::Adyen => "adyen",
            Self::Paypal => "paypal",
        }
    }

    /// Its media type.
    pub(crate) fn media_type(self) -> HeaderValue {
        match self {
            Self::Problem => MEDIA_TYPE,
            Self::Stripe | Self::Adyen | Self::Paypal => {
                HeaderValue::from_static("application/json")
            }
        }
    }

    /// Adds the provider-specific retry header.
    fn advise(self, headers: &mut HeaderMap, code: Code, retryable: bool) {
        match self {
            Self::Stripe if !retryable => {
                headers.insert(SHOULD_RETRY, HeaderValue::from_static("false"));
            }
            // A 429 is not marked transient: the client must back off first.
            Self::Adyen if retryable && code.status() != StatusCode::TOO_MANY_REQUESTS => {
                headers.insert(TRANSIENT_ERROR, HeaderValue::from_static("true"));
            }
            Self::Problem | Self::Stripe | Self::Adyen | Self::Paypal => {}
        }
    }
}

impl Problem {
    /// The value of [`PROBLEM`].
    pub(crate) fn item(&self) -> HeaderValue {
        let (code, executed) = (self.code.name(), self.executed.as_str());
        let retryable = u8::from(self.retryable);
        let item = format!("{code}; retryable=?{retryable}; executed={executed}");
        HeaderValue::from_str(&item).expect("codes are lower-case words")
    }
}

/// Reads the code and `executed` from the [`PROBLEM`] header of another oncegate's response.
pub(crate) fn read_problem_header(headers: &HeaderMap) -> Option<(&str, Executed)> {
    let mut parts = headers.get(PROBLEM)?.to_str().ok()?.split(';').map(str::trim);
    let code = parts.next()?;
    let executed = match parts.find_map(|parameter| parameter.strip_prefix("executed="))? {
        "no" => Executed::No,
        "yes" => Executed::Yes,
        _ => Executed::Unknown,
    };
    Some((code, executed))
}
