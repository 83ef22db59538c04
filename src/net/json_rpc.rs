//! The messages of JSON-RPC, and the methods that MCP and A2A define.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::json::{elements, is_array, is_null, member, members, string};

/// The methods of MCP and A2A that only read, or that concern the session. A client whose
/// transport has a key header sends it with these too.
const UNPROTECTED: [&str; 27] = [
    "GetExtendedAgentCard",
    "GetTask",
    "GetTaskPushNotificationConfig",
    "ListTaskPushNotificationConfigs",
    "ListTasks",
    "SubscribeToTask",
    "agent/getAuthenticatedExtendedCard",
    "completion/complete",
    "initialize",
    "logging/setLevel",
    "ping",
    "prompts/get",
    "prompts/list",
    "resources/list",
    "resources/read",
    "resources/subscribe",
    "resources/templates/list",
    "resources/unsubscribe",
    "server/discover",
    "subscriptions/listen",
    "tasks/get",
    "tasks/list",
    "tasks/pushNotificationConfig/get",
    "tasks/pushNotificationConfig/list",
    "tasks/resubscribe",
    "tasks/result",
    "tools/list",
];

/// The member of `_meta` that every request has from MCP revision 2026-07-28.
const REVISION: &str = "io.modelcontextprotocol/protocolVersion";

/// A replay repeats the ID in each of its events.
const ID_BYTES_MAX: usize = 256;

/// What a client has posted.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Call(Call),
    /// A request without an ID, other than MCP's own notifications.
    Notification,
    /// MCP's request to stop the call with this ID.
    Cancellation(String),
    /// A batch with a call or a notification that may have effects.
    Batch,
    /// A response to the server, or a notification about the session.
    Other,
}

/// A request that expects a response.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Call {
    /// The JSON text of the ID.
    pub(crate) id: String,
    pub(crate) kind: CallKind,
    /// Whether the client's revision of MCP requires `resultType`.
    pub(crate) needs_result_type: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum CallKind {
    /// An MCP tool call.
    Tool,
    /// A message to an A2A agent.
    Agent,
    /// A message to an A2A agent, which sends a stream of results.
    AgentStream,
    /// One of [`UNPROTECTED`].
    Unprotected,
    Other,
}

/// A response to a call.
#[derive(Clone, Copy)]
pub(crate) struct Reply<'a> {
    pub(crate) document: &'a RawValue,
    pub(crate) outcome: Result<&'a RawValue, ErrorObject<'a>>,
}

/// The `error` member of a response.
#[derive(Clone, Copy)]
pub(crate) struct ErrorObject<'a>(&'a RawValue);

impl Message {
    /// Returns `None` if `document` is not JSON-RPC, or its ID is too long.
    pub(crate) fn of(document: &RawValue) -> Option<Self> {
        if !is_array(document) {
            return Self::of_object(document);
        }
        let is_harmless = |it| Self::of_object(it).is_some_and(|it| it.is_harmless());
        Some(if elements(document).all(is_harmless) { Self::Other } else { Self::Batch })
    }

    fn of_object(object: &RawValue) -> Option<Self> {
        let Some(method) = member(object, "method") else {
            return Reply::of(object).map(|_| Self::Other);
        };
        let parameter = |name| member(member(object, "params")?, name);
        Some(match (member(object, "id"), &*string(method)?) {
            (Some(id), _) if id.get().len() > ID_BYTES_MAX => return None,
            (Some(id), method) => Self::Call(Call {
                id: id.get().to_owned(),
                kind: CallKind::of(method),
                needs_result_type: parameter("_meta").and_then(|it| member(it, REVISION)).is_some(),
            }),
            (None, "notifications/cancelled") => {
                parameter("requestId").map_or(Self::Other, |id| Self::Cancellation(id.get().into()))
            }
            (None, method) if method.starts_with("notifications/") => Self::Other,
            (None, _) => Self::Notification,
        })
    }

    /// Whether it never needs protection, even with a key.
    pub(crate) fn is_harmless(&self) -> bool {
        match self {
            Self::Call(call) => call.kind == CallKind::Unprotected,
            Self::Cancellation(_) | Self::Other => true,
            Self::Notification | Self::Batch => false,
        }
    }

    pub(crate) fn call(&self) -> Option<&Call> {
        match self {
            Self::Call(call) => Some(call),
            _ => None,
        }
    }
}

impl CallKind {
    fn of(method: &str) -> Self {
        match method {
            "tools/call" => Self::Tool,
            "SendMessage" | "message/send" => Self::Agent,
            "SendStreamingMessage" | "message/stream" => Self::AgentStream,
            _ if UNPROTECTED.contains(&method) => Self::Unprotected,
            _ => Self::Other,
        }
    }
}

impl<'a> Reply<'a> {
    /// Returns `None` for anything else, such as a notification or a request of the server.
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        Self::of(serde_json::from_slice(text).ok()?)
    }

    fn of(document: &'a RawValue) -> Option<Self> {
        let (mut has_version, mut result, mut error) = (false, None, None);
        let mut has_id = false;
        let mut has_foreign_member = false;
        for (name, value) in members(document) {
            match &*name {
                "id" => has_id = true,
                "jsonrpc" => has_version = true,
                "result" => result = Some(value),
                "error" => error = Some(value),
                // JSON-RPC 1.1.
                "version" => {}
                _ => has_foreign_member = true,
            }
        }

        // JSON-RPC 1.0 has no version. It asks for both members, but many servers send only one.
        // With other members, that is a plain document, as an operator or a lookup may store.
        let is_bare_envelope = has_id && !has_foreign_member;
        let is_reply = has_version || (result.is_some() && error.is_some()) || is_bare_envelope;
        let error = error.filter(|it| !is_null(it)).map(|it| Err(ErrorObject(it)));
        is_reply.then_some(Self { document, outcome: error.or(result.map(Ok))? })
    }

    /// Whether it names a call. Version 1 of MCP's Python SDK has a placeholder instead of `null`.
    pub(crate) fn has_id(self) -> bool {
        member(self.document, "id").is_some_and(|id| !is_null(id) && id.get() != "\"server-error\"")
    }
}

impl<'a> ErrorObject<'a> {
    pub(crate) fn code(self) -> Option<i64> {
        member(self.0, "code")?.get().parse().ok()
    }

    pub(crate) fn message(self) -> Cow<'a, str> {
        member(self.0, "message").and_then(string).unwrap_or_default()
    }

    pub(crate) fn data(self) -> Option<&'a RawValue> {
        member(self.0, "data").filter(|it| !is_null(it))
    }
}

/// Rewrites an object with these members set to JSON texts, or removed. Other values keep their
/// spelling, so large numbers stay exact.
pub(crate) fn with_members(object: &RawValue, changes: &[(&str, Option<&str>)]) -> String {
    let kept = members(object).filter(|(name, _)| changes.iter().all(|it| it.0 != *name));
    let changed = changes.iter().filter_map(|(name, text)| Some((Cow::from(*name), (*text)?)));
    let mut written = String::from("{");
    for (name, text) in kept.map(|(name, value)| (name, value.get())).chain(changed) {
        let separator = if written.len() > 1 { "," } else { "" };
        written.extend([separator, &Value::from(name).to_string(), ":", text]);
    }
    written + "}"
}
