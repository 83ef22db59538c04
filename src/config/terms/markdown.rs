//! The terms as Markdown, for the documentation of an API.

use bytesize::ByteSize;
use protocol::Millis;

use super::{OperationTerms, PublishedTerms, Scope};
use crate::config::duration_text;
use crate::problem::{Code, PAGES};
use crate::telemetry::text::printable;

impl PublishedTerms {
    /// Renders the terms as a Markdown page.
    pub fn to_markdown(&self) -> String {
        let mut page = String::from(
            "# Idempotency\n\n\
             A request with an idempotency key runs at most once. A retry with the same key gets \
             the\nstored response. Keys apply to ",
        );
        page.push_str(&self.methods.join(" and "));
        page.push_str(" only.\n");
        if let Some(bytes) = self.max_request_body_bytes {
            let cap = ByteSize::b(bytes);
            page += &format!("The body of a request with a key is limited to {cap}.\n");
        }
        for operation in &self.operations {
            let title = plain(operation.name.as_deref().unwrap_or_default());
            let route = [&operation.method, &operation.path].map(|it| it.as_deref().unwrap_or(""));
            page += &format!("\n## {title}\n\n{}\n\n", code(&route.join(" ")));
            page += &table(operation);
        }
        for name in self.not_honoured.operations.iter().map(|name| plain(name)) {
            page += &format!("\n## {name}\n\nKeys have no effect: the request runs unprotected.\n");
        }
        page.push_str("\n## Every other route\n\n");
        match &self.unlisted {
            Some(unlisted) => page += &table(unlisted),
            None => {
                page += "Keys have no effect: the request runs unprotected";
                if let Some(marker) = self.not_honoured.unlisted_marker {
                    page += &format!(", and its response includes {}", code(marker));
                }
                page += ".\n";
            }
        }
        page.push_str("\n## Problems\n\n");
        page.push_str(&problems());
        page
    }
}

fn table(operation: &OperationTerms) -> String {
    let mut table = String::from("| term | value |\n|---|---|\n");
    for (term, value) in rows(operation) {
        table += &format!("| {term} | {} |\n", value.replace('|', "\\|"));
    }
    table
}

fn rows(operation: &OperationTerms) -> Vec<(&'static str, String)> {
    let OperationTerms { header, scope, replay, mismatch, unknown, .. } = operation;
    let required = if header.required { "required" } else { "optional" };
    let echoed = if header.echoed { ", echoed in `Idempotency-Key`" } else { "" };
    let quoted = if header.quoted { ", in quotes (RFC 9651)" } else { "" };
    let mut rows = vec![
        match header.natural_key.as_slice() {
            [] => ("header", format!("{}, {required}", codes(&header.names))),
            fields if fields.iter().any(|field| !field.starts_with('/')) => {
                ("natural key", format!("{}; key headers are ignored", codes(fields)))
            }
            members => (
                "natural key",
                format!("{} in the JSON body; key headers are ignored", codes(members)),
            ),
        },
        ("key", format!("at most {} bytes{quoted}{echoed}", header.key_max_bytes)),
        ("scope", scope_text(scope)),
        ("replay", format!("{}, up to {}", replay.mode, ByteSize::b(replay.max_snapshot_bytes))),
        ("replay marker", format!("{}, {} in seconds", code(replay.marker), code(replay.expires))),
        ("retention", operation.retention.phrase()),
        ("concurrent retry", concurrency_text(operation)),
        ("key reuse", refusal(mismatch.refusal)),
        ("compared", compared(operation)),
        (
            "unknown outcome",
            match unknown.on_unknown {
                _ if let Some(span) = unknown.resume_for_ms => format!(
                    "the request (at most {} KiB) is stored and resent for up to {}, even without \
                     a retry; sending it with a new key would execute it twice",
                    crate::config::STORED_BODY_MAX >> 10,
                    duration_text(Millis::new(span))
                ),
                "resume" => "a retry continues the request where it stopped".to_owned(),
                "takeover" => "the request may run again, because the API is idempotent".to_owned(),
                _ => format!("{}, until an operator resolves it", refusal(unknown.refusal)),
            },
        ),
        ("response timeout", duration_text(Millis::new(operation.answer_within_ms))),
        ("execution timeout", duration_text(Millis::new(operation.max_execution_ms))),
        ("errors", format!("{} ({})", operation.error_body, operation.profile)),
    ];
    if !header.key_from.is_empty() {
        rows.insert(1, ("instead of the header", codes(&header.key_from)));
    }
    if operation.stream {
        rows.push(("streaming", "sent as it is produced; durable once it ends normally".into()));
    }
    if operation.respond.is_some() {
        let retry = if unknown.on_unknown == "resume" {
            "a rebuilt response"
        } else {
            "an unknown outcome"
        };
        rows.push(("early response", format!("after a crash, a retry may get {retry}")));
    }
    rows.extend(response_rows(operation));
    rows
}

/// The rows about headers and storage that differ from the defaults.
fn response_rows(operation: &OperationTerms) -> Vec<(&'static str, String)> {
    let (replay, mut rows) = (&operation.replay, Vec::new());
    if !operation.echo_headers.is_empty() {
        rows.push(("echoed request headers", codes(&operation.echo_headers)));
    }
    for (effect, conditions) in &replay.store_by_body {
        rows.push(("body override", format!("{}: {effect}", code(&conditions.to_string()))));
    }
    if !replay.headers.is_empty() {
        rows.push(("additional replayed headers", codes(&replay.headers)));
    }
    for (label, rules) in [
        ("status overrides", &replay.store),
        ("without a verified credential", &replay.store_unverified),
    ] {
        let rules = rules.iter();
        let rules = rules.map(|(key, it)| format!("{key}: {}", it.as_str().unwrap_or_default()));
        let rules = rules.collect::<Vec<_>>().join(", ");
        rows.extend((!rules.is_empty()).then_some((label, rules)));
    }
    rows
}

fn concurrency_text(operation: &OperationTerms) -> String {
    let conflict = refusal(operation.concurrency);
    let Some(wait) = operation.wait_ms else { return conflict };
    format!("waits up to {} for the response, then {conflict}", duration_text(Millis::new(wait)))
}

fn scope_text(scope: &Scope) -> String {
    let whose = if scope.isolate == "credential" { "each credential" } else { "each tenant" };
    let mut text = match scope.mismatch {
        None => format!("this operation, {whose}"),
        Some(_) => whose.to_owned(),
    };
    if !scope.fields.is_empty() {
        text += &format!(", each value of {}", codes(&scope.fields));
    }
    if let Some(other) = scope.mismatch {
        text += &format!("; reusing the key for another operation returns {}", refusal(other));
    }
    text
}

fn compared(operation: &OperationTerms) -> String {
    let mismatch = &operation.mismatch;
    let mut text = match &mismatch.only {
        Some(only) if only.is_empty() => "method, path and media type".to_owned(),
        Some(only) => format!("method, path, media type and only {}", codes(only)),
        None => "method, path, query, media type and body".to_owned(),
    };
    if !mismatch.ignore.is_empty() {
        text += &format!(", except {}", codes(&mismatch.ignore));
    }
    if !mismatch.headers.is_empty() {
        text += &format!("; the headers {}", codes(&mismatch.headers));
    }
    text
}

fn refusal(refusal: super::Refusal) -> String {
    code(&format!("{} {}", refusal.status, refusal.code))
}

/// Renders the table of problem codes and their retry guidance.
fn problems() -> String {
    let mut table = String::from(
        "| status | code | send the same request again? | was it executed? |\n|---|---|---|---|\n",
    );
    for it in Code::ALL {
        let again = if it.retryable() { "yes" } else { "no" };
        let (name, status) = (it.name(), it.status().as_u16());
        let link = format!("[{}]({PAGES}{name})", code(name));
        table += &format!("| {status} | {link} | {again} | {} |\n", it.executed().as_str());
    }
    table
}

fn codes(texts: &[String]) -> String {
    texts.iter().map(|text| code(text)).collect::<Vec<_>>().join(", ")
}

/// Formats an inline code span, with a delimiter longer than any run of backticks in `text`.
fn code(text: &str) -> String {
    let longest = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let (fence, space) = ("`".repeat(longest + 1), if longest > 0 { " " } else { "" });
    format!("{fence}{space}{}{space}{fence}", printable(text))
}

/// Escapes text so that it renders neither as HTML nor as Markdown.
fn plain(text: &str) -> String {
    let (text, mut escaped) = (printable(text), String::new());
    for (at, c) in text.char_indices() {
        let word = char::is_alphanumeric;
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            // An underscore within a word is not emphasis.
            '_' if text[..at].ends_with(word) && text[at + 1..].starts_with(word) => {
                escaped.push(c)
            }
            '\\' | '`' | '*' | '_' | '[' | ']' | '(' | ')' | '#' | '~' | '|' | '$' => {
                escaped.extend(['\\', c])
            }
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_introduce_markup() {
        assert_eq!(plain("create_order.v2-é"), "create_order.v2-é");
        assert_eq!(plain("<b>&[a](b) _c_\n#"), r"&lt;b&gt;&amp;\[a\]\(b\) \_c\_\\n\#");
        assert_eq!(code("a``<b>\n"), r"``` a``<b>\n ```");
    }
}
