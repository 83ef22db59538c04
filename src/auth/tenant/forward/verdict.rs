//! Says what the response of an auth endpoint means.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use protocol::Millis;
use serde_json::Value;

use super::json_caller::{JsonCaller, read};
use crate::auth::tenant::{Identity, named_caller, single_header, unauthenticated};
use crate::auth::token::is_subject;
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{ForwardAuth, ForwardCaller, ForwardTenant, is_name};
use crate::problem::{AUTH_ENDPOINT, Code, Problem};

pub(super) enum Verdict {
    Accepted(Identity),
    /// A 401, with its challenge.
    Rejected(Option<HeaderValue>),
    /// A 403.
    Denied,
    /// The endpoint did not recognize the caller, but said so in a way that a wrong setting would
    /// also cause.
    Nobody(String),
    /// A 429, with its `Retry-After`.
    Throttled(Option<HeaderValue>),
    Failed(String),
}

impl Verdict {
    /// `is_former` is whether `settings` are those of a former policy.
    pub(super) fn of(response: &Response<Bytes>, settings: &ForwardAuth, is_former: bool) -> Self {
        let header = |name: HeaderName| response.headers().get(name).cloned();
        match response.status() {
            StatusCode::UNAUTHORIZED => Self::Rejected(header(WWW_AUTHENTICATE)),
            StatusCode::FORBIDDEN => Self::Denied,
            StatusCode::TOO_MANY_REQUESTS => Self::Throttled(header(RETRY_AFTER)),
            status if status.is_success() => {
                identity(response, settings, is_former).map_or_else(|other| other, Self::Accepted)
            }
            // An ordinary route sends a stranger to a login page, or calls a junk token malformed.
            // Anybody could otherwise make the endpoint look broken.
            status if settings.caller.is_json() && is_informal_refusal(status) => {
                Self::Nobody(format!("its status is {status}"))
            }
            status => {
                let mut error = format!("expected status 2xx, 401 or 403, not {status}");
                // A query could hold a credential.
                let location = response.headers().get(LOCATION).and_then(|it| it.to_str().ok());
                let path = location.and_then(|location| location.split('?').next());
                error.extend(path.map(|path| format!(", to {path}")));
                Self::Failed(error)
            }
        }
    }

    /// Its label in metrics.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Accepted(_) => "accepted",
            Self::Rejected(_) | Self::Denied | Self::Nobody(_) => "refused",
            Self::Throttled(_) => "throttled",
            Self::Failed(_) => "failed",
        }
    }

    pub(super) fn into_result(self) -> Result<Identity, Problem> {
        let relay = |problem: Problem, name, value| match value {
            Some(value) => problem.header(name, value),
            None => problem,
        };
        Err(match self {
            Self::Accepted(identity) => return Ok(identity),
            Self::Rejected(challenge) => {
                let problem = unauthenticated("the auth endpoint rejected the credential");
                relay(problem, WWW_AUTHENTICATE, challenge)
            }
            Self::Denied => Problem::new(Code::Forbidden, "the auth endpoint denied the request"),
            Self::Nobody(reason) => {
                unauthenticated(&format!("the auth endpoint named no caller: {reason}"))
            }
            Self::Throttled(wait) => {
                let detail = "the auth endpoint limits this caller; the request was not executed, \
                              retry later";
                let problem = Problem::new(Code::RateLimited, detail).caused_by(AUTH_ENDPOINT);
                relay(problem.retry_after(Millis::from_secs(1)), RETRY_AFTER, wait)
            }
            Self::Failed(_) => {
                let detail = "the auth endpoint failed; the request was not executed, retry later";
                Problem::unavailable(detail).caused_by(AUTH_ENDPOINT)
            }
        })
    }
}

/// A permanent redirect is not among these, because it shows that the endpoint has moved.
fn is_informal_refusal(status: StatusCode) -> bool {
    matches!(status.as_u16(), 302 | 303 | 307 | 400 | 422)
}

fn identity(
    response: &Response<Bytes>,
    settings: &ForwardAuth,
    is_former: bool,
) -> Result<Identity, Verdict> {
    let headers = response.headers();
    let invalid = |name| Verdict::Failed(format!("the response needs one valid {name} header"));

    let credential = match &settings.caller {
        ForwardCaller::Header(name) => named_caller(headers, name).ok_or_else(|| invalid(name))?,
        ForwardCaller::Json(pointers) => caller_in(response.body(), pointers, is_former)?,
    };
    let tenant = match &settings.tenant {
        ForwardTenant::Fixed(tenant) => tenant.clone(),
        ForwardTenant::Header(name) => {
            let tenant = single_header(headers, name).filter(|tenant| is_name(tenant));
            tenant.ok_or_else(|| invalid(name))?.into()
        }
    };
    Ok(Identity { tenant, credential })
}

/// The caller's credential name. It is part of record names, so its form must never change.
fn caller_in(body: &[u8], pointers: &[String], is_former: bool) -> Result<Arc<str>, Verdict> {
    let values = pointers.iter().map(|pointer| member(body, pointer, is_former));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    let failed = |why| Verdict::Failed(format!("{} {why}", pointers.join(" with ")));
    if values.iter().all(Value::is_boolean) {
        return Err(failed("cannot name a caller without a string or an integer"));
    }

    let caller = match &values[..] {
        [Value::String(only)] => only.clone(),
        _ => joint_name(pointers, &values),
    };
    if !is_subject(&caller) {
        return Err(failed("is too long, or has a control character"));
    }
    Ok(format!("{CALLER_PREFIX}{caller}").into())
}

/// A JSON object, so that no value can pass for two. It includes the pointers, because another list
/// could otherwise give a caller the name that somebody else had under a former policy.
fn joint_name(pointers: &[String], values: &[Value]) -> String {
    let names = pointers.iter().map(|pointer| Value::from(pointer.as_str()));
    let members = names.zip(values).map(|(name, value)| format!("{name}:{value}"));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

fn member(body: &[u8], pointer: &str, is_former: bool) -> Result<Value, Verdict> {
    match read(body, pointer) {
        JsonCaller::Named(text) => Ok(text.into()),
        JsonCaller::Flag(flag) => Ok(flag.into()),
        JsonCaller::Invalid(why) => Err(Verdict::Failed(format!("cannot read {pointer}: {why}"))),
        // The API may have dropped a member that still names records. Taking their caller for a
        // new one would execute its retry.
        JsonCaller::Missing if is_former => Err(Verdict::Failed(format!(
            "the response lacks {pointer}, which names the callers of a former policy; if that \
             pointer was a mistake, drop its former naming with `oncegate policy abandon ID`"
        ))),
        JsonCaller::Missing => Err(Verdict::Nobody(format!("its response lacks {pointer}"))),
        JsonCaller::Empty => Err(Verdict::Nobody(format!("{pointer} is null or empty"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(body: &str) -> Result<String, &'static str> {
        let caller = caller_in(body.as_bytes(), &["/a".into(), "/b".into()], false);
        caller.map(|name| name.to_string()).map_err(|verdict| verdict.name())
    }

    #[test]
    fn name_of_several_members_is_pinned() {
        for (body, expected) in [
            (r#"{"b":true,"a":7}"#, r#"caller:{"/a":"7","/b":true}"#),
            (r#"{"a":"7","b":"true"}"#, r#"caller:{"/a":"7","/b":"true"}"#),
            (r#"{"a":"x\",\"/b","b":"\u00e9"}"#, r#"caller:{"/a":"x\",\"/b","/b":"é"}"#),
        ] {
            assert_eq!(name(body).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn every_member_needs_a_value_and_booleans_do_not_suffice() {
        assert_eq!(name(r#"{"a":"guest"}"#), Err("refused"));
        assert_eq!(name(r#"{"a":"guest","b":null}"#), Err("refused"));
        assert_eq!(name(r#"{"a":true,"b":false}"#), Err("failed"));
    }
}
