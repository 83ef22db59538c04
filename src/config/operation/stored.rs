//! Reads `store` and `store_headers`, which control response storage.

use std::ops::Range;

use http::HeaderName;
use protocol::policy::{STORED_HEADERS, StoreRuleError, StoreRules, check_stored_header};

use super::body_rules;
use super::lint::{Draft, UnknownText};
use crate::config::OperationSettings;
use crate::config::syntax::section::Section;
use crate::net::rpc;
use crate::protocols::effect::may_follow_execution;

/// Maximum number of additional stored headers.
const HEADERS_MAX: usize = 32;

/// Why an ambiguous response cannot release a key when downstreams get derived keys.
const ANOTHER_KEY: &str = "the request may have executed, and a retry would get a new derived key \
                           that downstreams cannot deduplicate; use \"unknown\", or forward the \
                           client's key (\"key\" = \"raw\")";

/// The alternative to releasing every success.
const BY_BODY: &str = "if the body says that nothing ran, match it with \"release\" = { … }";

/// The keys of `store` that cover a 500.
const RULES_FOR_500: [&str; 2] = ["500", "5xx"];

/// These tell a proxy in front where to get the body, so a replay without them would be empty.
const PROXY_HEADERS: [&str; 2] = ["x-accel-redirect", "x-sendfile"];

/// Stored along with the content headers, because browsers and caches need them on a replay too.
const BROWSER_HEADERS: [&str; 14] = [
    "access-control-allow-credentials",
    "access-control-allow-origin",
    "access-control-expose-headers",
    "cache-control",
    "content-disposition",
    "content-security-policy",
    "cross-origin-embedder-policy",
    "cross-origin-opener-policy",
    "cross-origin-resource-policy",
    "permissions-policy",
    "referrer-policy",
    "vary",
    "x-content-type-options",
    "x-frame-options",
];

/// Whether a header is stored regardless of `store_headers`.
fn is_always_stored(name: &HeaderName) -> bool {
    let rpc = [rpc::STATUS, rpc::MESSAGE, rpc::DETAILS];
    rpc.contains(name)
        || rpc::ENCODINGS.contains(name)
        || STORED_HEADERS.contains(&name.as_str())
        || BROWSER_HEADERS.contains(&name.as_str())
        || PROXY_HEADERS.contains(&name.as_str())
}

/// Whether a response header is stored if `store_headers` is `listed`.
pub(crate) fn is_stored_header(listed: &[HeaderName], name: &HeaderName) -> bool {
    is_always_stored(name) || listed.contains(name) || is_stored_by_prefix(listed, name)
}

/// Whether a header matches a `listed` pattern such as `ce-*`, or is one of htmx's, which carry its
/// redirects, events and swap targets.
pub(crate) fn is_stored_by_prefix(listed: &[HeaderName], name: &HeaderName) -> bool {
    let prefixes = listed.iter().filter_map(|entry| entry.as_str().strip_suffix('*'));
    prefixes.chain(["hx-"]).any(|prefix| name.as_str().starts_with(prefix))
        && check_stored_header(name.as_str()).is_ok()
}

impl OperationSettings {
    /// Whether this response header is stored for replay.
    pub(crate) fn stores_header(&self, name: &HeaderName) -> bool {
        is_stored_header(&self.store_headers, name)
    }
}

/// Reads the per-status rules. With a `natural` key or a `webhook`, only successes are stored.
pub(crate) fn statuses(
    section: &Section<'_>,
    draft: Option<&Draft>,
    natural: bool,
    webhook: bool,
) -> Option<StoreRules> {
    let idempotent = draft.is_some_and(Draft::idempotent);
    // A release changes the derived key, so downstreams cannot recognize the retry.
    let recognised = idempotent && draft.is_some_and(|draft| !draft.derived_key);
    let mut rules = match natural || webhook {
        true => StoreRules::only_success(recognised),
        false => StoreRules::new(recognised),
    };
    let is_money = draft.is_some_and(|draft| draft.money);
    if webhook && !is_money {
        // A handler asks for redelivery by answering with anything but 2xx. But a 500 is also what
        // a framework makes of an exception, which may follow the handler's work.
        rules.set("3xx", "release").expect("only 2xx cannot be released");
        require_rule_for_500(section, draft);
    }
    let Some(table) = section.table("store") else {
        return (!section.has("store")).then_some(rules);
    };
    let mut sound = true;
    for (status, at, effect) in
        table.entries().filter(|it| body_rules::effect_named(it.0).is_none())
    {
        let is_choice = webhook && !is_money && RULES_FOR_500.contains(&status);
        if effect == Some("release") && may_have_run(status, is_money) && !recognised && !is_choice
        {
            runs_twice(section, &at, status, is_money);
        }
        // A non-string value is rejected as an invalid effect.
        if let Err(error) = rules.set(status, effect.unwrap_or_default()) {
            let (rule, why) = match error {
                StoreRuleError::NeedsIdempotentDownstream(_) if idempotent => {
                    ("released-under-another-key", ANOTHER_KEY.to_owned())
                }
                StoreRuleError::OnlySuccess if webhook => {
                    ("forbidden-store", "the \"webhook\" profile stores only 2xx".to_owned())
                }
                StoreRuleError::Executed => ("forbidden-store", format!("{error}; {BY_BODY}")),
                error => ("forbidden-store", error.to_string()),
            };
            let message = format!("\"store\": \"{status}\": {why}");
            section.findings.error(&at, rule, message);
            sound = false;
        }
    }
    sound.then_some(rules)
}

/// Makes a webhook choose between running an event again and blocking it. Until then, it blocks.
fn require_rule_for_500(section: &Section<'_>, draft: Option<&Draft>) {
    // With these, the next delivery runs or continues the handler under either rule.
    let goes_on = |draft: &Draft| {
        matches!(draft.on_unknown.value, UnknownText::Takeover | UnknownText::Resume)
    };
    let has_rule = |table: Section<'_>| table.entries().any(|it| RULES_FOR_500.contains(&it.0));
    if draft.is_none_or(goes_on) || section.table("store").is_some_and(has_rule) {
        return;
    }
    let message = "a webhook must say what its handler's 500 means: if the handler may have had an \
                   effect by then, set store = { \"500\" = \"unknown\" }, which blocks the event; \
                   if it rolls back or is safe to repeat, set store = { \"500\" = \"release\" }, \
                   which lets the next delivery run \
                   (docs/guides/webhooks.md#when-the-handler-fails)";
    section.findings.error(&section.place("profile"), "webhook-failure", message);
}

/// Whether these statuses leave the outcome unknown but can be configured to release the key.
fn may_have_run(statuses: &str, is_money: bool) -> bool {
    match statuses.replace("xx", "00").parse() {
        // A separate rule covers these.
        Ok(502 | 504) | Err(_) => false,
        Ok(503) => is_money,
        Ok(status) => may_follow_execution(status),
    }
}

/// Reports possible double execution: an error with `money`, otherwise a warning.
fn runs_twice(section: &Section<'_>, at: &Range<usize>, status: &str, is_money: bool) {
    let message = format!(
        "\"store\": \"{status}\" = \"release\": the request may have executed, and downstreams do \
         not deduplicate a retry by the client's key; use \"unknown\""
    );
    match is_money {
        true => section.findings.error(at, "money-released", message),
        false => section.findings.warn(at, "released-after-failure", message),
    }
}

/// Reads the additional headers to store.
pub(crate) fn headers(section: &Section<'_>) -> Option<Vec<HeaderName>> {
    let Some(texts) = section.texts("store_headers") else {
        return (!section.has("store_headers")).then(Vec::new);
    };
    let mut names = Vec::with_capacity(texts.len());
    for text in &texts {
        let Ok(name) = text.value.parse::<HeaderName>() else {
            let message = format!("\"{}\" is not a valid header name", text.value);
            section.findings.error(&text.at, "wrong-value", message);
            continue;
        };
        // Not an error, because existing policies must keep loading.
        if text.value.strip_suffix('*').unwrap_or(text.value).contains('*') {
            let message = format!("\"{}\": \"*\" is a wildcard only at the end", text.value);
            section.findings.warn(&text.at, "header-pattern", message);
        }
        match check_stored_header(name.as_str()) {
            Ok(()) => names.push(name),
            Err(error) => {
                let message = format!("\"{}\" can never be stored: {error}", text.value);
                section.findings.error(&text.at, "forbidden-header", message);
            }
        }
    }
    if texts.len() > HEADERS_MAX {
        section.wrong_value("store_headers", &format!("may list at most {HEADERS_MAX} headers"));
    }
    (names.len() == texts.len()).then_some(names)
}
