//! Reads from a JSON-RPC response whether its call executed, which the status does not tell.
//!
//! An error code rarely proves anything. MCP's SDKs send "invalid params" when a tool's result
//! fails validation, and they pass on the "method not found" that a running tool got from its
//! client. Their transports, however, reject a request with a 4xx status and without its ID.

use std::borrow::Cow;

use http::header::CONTENT_ENCODING;
use protocol::policy::Effect;

use crate::net::body::decompress::decode;
use crate::net::event_stream::{events, is_event_stream};
use crate::net::json::{member, string};
use crate::net::json_rpc::{CallKind, ErrorObject, Reply};
use crate::problem::{PAGES, PROBLEM};
use crate::protocols::effect::{
    DECODED_BYTES_MAX, EffectRules, ResponseParts, declared_outcome, exact_rule,
};

const PARSE_ERROR: i64 = -32700;
const INVALID_REQUEST: i64 = -32600;
const METHOD_NOT_FOUND: i64 = -32601;
const INTERNAL_ERROR: i64 = -32603;
const REQUEST_CANCELLED: i64 = -32800;

/// The codes that MCP defines.
const HEADER_MISMATCH: i64 = -32020;
const UNSUPPORTED_REVISION: i64 = -32022;
const URL_ELICITATION_REQUIRED: i64 = -32042;

/// What a complete response says about its call.
#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    /// The call was rejected before its handler ran.
    Rejected,
    /// The handler asks for the call to be repeated with more input. It may have acted already.
    NeedsInput,
    /// The handler was interrupted, or its response is missing.
    Unfinished,
    /// The handler reported a failure.
    Failed,
    /// The response counts as one with this HTTP status.
    Status(u16),
}

impl EffectRules {
    pub(in crate::protocols) fn effect_of_json_rpc(
        &self,
        kind: CallKind,
        response: &ResponseParts<'_>,
    ) -> Effect {
        let Some(message) = last_message(response) else { return self.effect_of_encoded(response) };
        let declared = declared_outcome(response.headers);
        let may_release = declared.is_none_or(|it| it == Effect::Release)
            && exact_rule(&self.statuses, response.status) != Some(Effect::Unknown);
        let verdict = self.verdict(kind, response, &message);
        let status = match verdict {
            Verdict::NeedsInput if may_release && (!self.money || declared.is_some()) => {
                return Effect::Release;
            }
            Verdict::Rejected if may_release => return Effect::Release,
            Verdict::Failed if may_release && declared.is_some() => return Effect::Release,
            Verdict::Unfinished if declared != Some(Effect::Store) => return Effect::Unknown,
            Verdict::Rejected | Verdict::NeedsInput | Verdict::Unfinished => response.status,
            // A 4xx would release a natural key.
            Verdict::Failed => 200,
            Verdict::Status(status) => status,
        };
        let mut headers = response.headers.clone();
        headers.remove(CONTENT_ENCODING);
        let effect = self.effect_of_encoded(&ResponseParts {
            status,
            headers: &headers,
            body: Some(&message),
            ..*response
        });
        // A stored question would be replayed to every answer.
        match (verdict, effect) {
            (Verdict::NeedsInput, Effect::Store) if declared.is_none() => Effect::Unknown,
            _ => effect,
        }
    }

    /// The HTTP status by which a journal's progress is judged.
    pub(in crate::protocols) fn json_rpc_status(
        &self,
        response: &ResponseParts<'_>,
    ) -> Option<u16> {
        Some(match self.verdict(self.request.json_rpc?, response, &last_message(response)?) {
            Verdict::Rejected | Verdict::NeedsInput | Verdict::Failed => 400,
            Verdict::Unfinished => 502,
            Verdict::Status(status) => status,
        })
    }

    fn verdict(&self, kind: CallKind, response: &ResponseParts<'_>, message: &[u8]) -> Verdict {
        let status = response.status;
        let Some(reply) = Reply::parse(message) else {
            return if status < 300 { Verdict::Unfinished } else { Verdict::Status(status) };
        };
        let result = match reply.outcome {
            Ok(result) if kind == CallKind::Tool => result,
            Ok(_) => return Verdict::Status(status),
            Err(error) => return self.verdict_of_error(kind, response, reply, error),
        };
        if member(result, "resultType").and_then(string).is_some_and(|it| it == "input_required") {
            Verdict::NeedsInput
        } else if member(result, "isError").is_some_and(|it| it.get() == "true") {
            Verdict::Failed
        } else {
            Verdict::Status(status)
        }
    }

    fn verdict_of_error(
        &self,
        kind: CallKind,
        response: &ResponseParts<'_>,
        reply: Reply<'_>,
        error: ErrorObject<'_>,
    ) -> Verdict {
        let (status, is_tool) = (response.status, kind == CallKind::Tool);
        match (error.code().unwrap_or_default(), status) {
            // The code of another oncegate's error is the status of its problem.
            (code @ 400..600, _) if response.headers.contains_key(PROBLEM) => {
                Verdict::Status(code as u16)
            }
            _ if is_interruption(error) => Verdict::Unfinished,
            // The TypeScript transport reports any exception of its own this way.
            (PARSE_ERROR, 400) if is_tool && error.data().is_some() => Verdict::Unfinished,
            (INTERNAL_ERROR, ..300 | 400) => Verdict::Status(500),
            (_, 400 | 403..=406 | 413 | 415) if !reply.has_id() => Verdict::Rejected,
            (HEADER_MISMATCH | UNSUPPORTED_REVISION, 400) if is_tool => Verdict::Rejected,
            (URL_ELICITATION_REQUIRED, 200) if is_tool => Verdict::NeedsInput,
            (PARSE_ERROR | INVALID_REQUEST | METHOD_NOT_FOUND, 200 | 400 | 404)
                if kind == CallKind::Other && !self.money =>
            {
                Verdict::Rejected
            }
            // The transport failed, possibly while the handler ran.
            (_, ..300 | 500) if !reply.has_id() => Verdict::Unfinished,
            (_, ..300 | 400 | 404) => Verdict::Failed,
            _ => Verdict::Status(status),
        }
    }
}

/// The decoded body, or the last response in an event stream. `None` if the body is unreadable.
fn last_message<'a>(response: &ResponseParts<'a>) -> Option<Cow<'a, [u8]>> {
    let body = decode(response.headers.get(CONTENT_ENCODING), response.body?, DECODED_BYTES_MAX)?;
    if !is_event_stream(response.headers) {
        return Some(body);
    }
    let replies = events(&body).map(|event| event.data).filter(|it| Reply::parse(it).is_some());
    Some(replies.last().unwrap_or_default().into())
}

/// Whether an SDK stopped a running handler, or another oncegate does not know the outcome.
fn is_interruption(error: ErrorObject<'_>) -> bool {
    let problem = |name| string(member(error.data()?, name)?);
    error.code() == Some(REQUEST_CANCELLED)
        || matches!(&*error.message(), "Request cancelled" | "Connection closed")
        || (problem("type").is_some_and(|it| it.starts_with(PAGES))
            && problem("executed").is_some_and(|it| it == "unknown"))
}

#[cfg(test)]
mod tests {
    use protocol::policy::Effect::{Release, Store, Unknown};
    use protocol::policy::ResponseSource::Application;

    use super::CallKind::{self, Agent, Other, Tool};
    use super::EffectRules;
    use crate::protocols::RequestShape;
    use crate::protocols::effect::tests::{effect, rules};

    fn rules_of(kind: CallKind, settings: &str) -> EffectRules {
        let shape = RequestShape { json_rpc: Some(kind), ..Default::default() };
        rules(settings, Application).for_request(shape)
    }

    fn error(id: &str, code: i32) -> String {
        format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{{"code":{code},"message":"m"}}}}"#)
    }

    #[test]
    fn only_errors_that_precede_the_handler_release_the_key() {
        for (kind, settings, status, id, code, expected) in [
            (Tool, "money = true", 404, "null", -32001, Release),
            (Tool, "", 400, "\"server-error\"", -32600, Release),
            (Tool, "", 400, "1", -32022, Release),
            (Tool, "", 200, "1", -32042, Release),
            (Tool, "store = { release = { '/error/code' = 7 } }", 200, "1", 7, Release),
            (Other, "", 200, "1", -32601, Release),
            (Other, "money = true", 200, "1", -32601, Store),
            (Other, "", 200, "1", -32602, Store),
            (Other, "", 200, "1", -32042, Store),
            (Agent, "", 200, "1", -32601, Store),
            (Tool, "", 200, "1", -32600, Store),
            (Tool, "", 400, "1", -32602, Store),
            (Tool, "natural_key = ['/a']", 404, "1", -32601, Store),
            (Tool, "", 200, "1", -32603, Store),
            (Tool, "store = { 500 = 'unknown' }", 200, "1", -32603, Unknown),
            (Tool, "", 500, "null", -32603, Unknown),
            (Tool, "", 200, "1", -32800, Unknown),
        ] {
            let (rules, body) = (rules_of(kind, settings), error(id, code));
            let stream = format!("data: {body}\n\n");
            for reply in
                [(status, "", &*body), (status, "content-type: text/event-stream", &stream)]
            {
                assert_eq!(effect(&rules, reply), expected, "{kind:?} {settings} {reply:?}");
            }
        }
    }

    #[test]
    fn reply_without_a_version_needs_only_its_id_and_outcome() {
        for (body, expected) in [
            (r#"{"id":1,"result":[7]}"#, Store),
            (r#"{"id":"a","result":null}"#, Store),
            (r#"{"id":1,"error":["UserError",[]]}"#, Store),
            (r#"{"id":1}"#, Unknown),
            (r#"{"result":"queued"}"#, Unknown),
        ] {
            assert_eq!(effect(&rules_of(Other, ""), (200, "", body)), expected, "{body}");
        }
    }

    #[test]
    fn headers_of_the_server_or_of_another_oncegate_decide() {
        for (header, code, expected) in [
            ("idempotency-outcome: retryable", -32602, Release),
            ("idempotency-outcome: final", -32042, Store),
            ("idempotency-problem: shard-unavailable; executed=no", 503, Release),
            ("idempotency-problem: outcome-unknown; executed=unknown", 504, Unknown),
        ] {
            assert_eq!(effect(&rules_of(Tool, ""), (200, header, &error("1", code))), expected);
        }
    }
}
