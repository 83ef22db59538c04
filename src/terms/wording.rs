//! The terms of one operation in sentences, for the clients of an API.

use serde_json::{Map, Value};

use super::{OperationTerms, Refusal, RetentionTerms};
use crate::config::STORED_BODY_MAX;
use crate::telemetry::text::printable;

/// Topics and their rules, in Markdown.
pub(super) type Rows = Vec<(&'static str, String)>;

pub(super) fn rows(operation: &OperationTerms) -> Rows {
    let mismatch = refusal(operation.mismatch.refusal);
    let mut rows = vec![
        ("Key", key(operation)),
        ("Scope", scope(operation)),
        ("Retry", replay(operation)),
        ("Retention", retention(operation.retention)),
        ("Concurrent retry", concurrency(operation)),
        ("Changed request", format!("It gets {mismatch}. {}", compared(operation))),
        ("Unknown outcome", unknown(operation)),
        ("Timeouts", timeouts(operation)),
        ("Error format", error_format(operation.error_body).to_owned()),
    ];
    if operation.stream {
        let rule = "The response is sent as it is produced, and is stored once it ends normally.";
        rows.push(("Streaming", rule.to_owned()));
    }
    if operation.respond.is_some() {
        let resumes = operation.unknown.on_unknown == "resume";
        let retry = if resumes { "a rebuilt response" } else { "an unknown outcome" };
        rows.push(("Early response", format!("After a crash, a retry may get {retry}.")));
    }
    rows.extend(response_rows(operation));
    rows
}

/// The rows about headers and storage that differ from the defaults.
fn response_rows(operation: &OperationTerms) -> Rows {
    let replay = &operation.replay;
    let mut rows = Vec::new();
    if !operation.echo_headers.is_empty() {
        let names = codes(&operation.echo_headers);
        rows.push(("Echoed headers", format!("Every response repeats the request's {names}.")));
    }
    if !replay.headers.is_empty() {
        rows.push(("Replayed headers", format!("A replay also has {}.", codes(&replay.headers))));
    }
    for (topic, statuses) in
        [("Statuses", &replay.store), ("Refused callers", &replay.store_unverified)]
    {
        if !statuses.is_empty() {
            rows.push((topic, status_rules(statuses, replay.doubts_308)));
        }
    }
    if !replay.store_by_body.is_empty() {
        let rules = replay.store_by_body.iter().map(|(result, conditions)| {
            format!("A body that matches {} {}.", code(&conditions.to_string()), effect(result))
        });
        rows.push(("Response bodies", rules.collect::<Vec<_>>().join(" ")));
    }
    rows
}

fn status_rules(statuses: &Map<String, Value>, doubts_308: bool) -> String {
    let rules = statuses.iter().map(|(status, result)| {
        let exception = match status.as_str() {
            "308" if doubts_308 => ", unless it leads back to this operation",
            _ => "",
        };
        format!("A {status} response {}{exception}.", effect(result.as_str().unwrap_or_default()))
    });
    rules.collect::<Vec<_>>().join(" ")
}

fn effect(name: &str) -> &'static str {
    match name {
        "store" => "is stored",
        "release" => "frees the key, so that a retry runs",
        _ => "leaves the outcome unknown",
    }
}

fn key(operation: &OperationTerms) -> String {
    let header = &operation.header;
    if !header.natural_key.is_empty() {
        let is_json = header.natural_key.iter().all(|field| field.starts_with('/'));
        return format!(
            "It is formed from {}{}. Key headers are ignored.",
            codes(&header.natural_key),
            if is_json { " in the JSON body" } else { "" }
        );
    }
    let places = header.names.iter().map(|name| format!("the header {}", code(name)));
    let places = places.chain(header.key_from.iter().map(|field| code(field)));
    let fallback = header.fallback.as_ref();
    let fallback = fallback.map(|name| format!(" Without that, {} is read.", code(name)));
    format!(
        "It is {}, and has at most {} bytes. Send it in {}{}.{}{}",
        if header.required { "required" } else { "optional" },
        header.key_max_bytes,
        places.collect::<Vec<_>>().join(" or "),
        if header.quoted { ", in quotes (RFC 9651)" } else { "" },
        fallback.unwrap_or_default(),
        if header.echoed { " The response repeats it in `Idempotency-Key`." } else { "" },
    )
}

fn scope(operation: &OperationTerms) -> String {
    let scope = &operation.scope;
    let mut text = match scope.isolate {
        "credential" => "Each caller has separate keys".to_owned(),
        _ => "The callers of one account share their keys".to_owned(),
    };
    if !scope.fields.is_empty() {
        text += &format!(", for each value of {}", codes(&scope.fields));
    }
    match scope.mismatch {
        None => text + ". The same key on another route is a new request.",
        Some(other) => format!("{text}. The same key on another route gets {}.", refusal(other)),
    }
}

fn replay(operation: &OperationTerms) -> String {
    let replay = &operation.replay;
    let response = match replay.mode {
        "latest" => "the latest version of the response",
        "redirect" => {
            "`409 replay-redirect` with the `Location` of the result, or else the first response"
        }
        "snapshot+freshness" => "the first response, marked as stale if there is a newer version",
        _ => "the first response",
    };
    format!(
        "It gets {response}. A replay has {}, and {} gives the seconds until its key expires. A \
         response of more than {} is not replayed.",
        code(replay.marker),
        code(replay.expires),
        size(replay.max_snapshot_bytes)
    )
}

fn retention(retention: RetentionTerms) -> String {
    match retention {
        RetentionTerms::Milliseconds(span) => format!(
            "A key is kept for {} after its request completes. A later retry runs again.",
            duration(span)
        ),
        RetentionTerms::Text(_) => "A key is kept forever.".to_owned(),
    }
}

fn concurrency(operation: &OperationTerms) -> String {
    let conflict = refusal(operation.concurrency);
    match operation.wait_ms {
        None => format!("It gets {conflict} while the first request runs."),
        Some(wait) => {
            format!("It waits up to {} for the response, and then gets {conflict}.", duration(wait))
        }
    }
}

fn compared(operation: &OperationTerms) -> String {
    let mismatch = &operation.mismatch;
    let mut text = String::from("A retry must have the same ");
    text += &match &mismatch.only {
        Some(only) if only.is_empty() => "method, path and media type".to_owned(),
        Some(only) => format!("method, path, media type and {}", codes(only)),
        None => "method, path, query, media type and body".to_owned(),
    };
    if !mismatch.ignore.is_empty() {
        text += &format!(", except for {}", codes(&mismatch.ignore));
    }
    if !mismatch.headers.is_empty() {
        text += &format!(", and the same headers {}", codes(&mismatch.headers));
    }
    text + "."
}

fn unknown(operation: &OperationTerms) -> String {
    let unknown = &operation.unknown;
    let blocked = refusal(unknown.refusal);
    let rule = match (unknown.on_unknown, unknown.resume_for_ms) {
        (_, Some(span)) => format!(
            "a request of up to {} is continued for up to {}, even without a retry. Sending it \
             with a new key would run it twice",
            size(STORED_BODY_MAX as u64),
            duration(span)
        ),
        ("resume", None) => "a retry continues it where it stopped".to_owned(),
        ("takeover", None) => "a retry may run it again, which is safe on this route".to_owned(),
        ("expire", None) => format!(
            "a retry gets {blocked} until the key expires, or the outcome is determined. Check \
             whether it took effect before you send it with a new key"
        ),
        _ => format!(
            "a retry gets {blocked} until the API's operators have determined the outcome. Send \
             it again later with the same key, and never with a new one"
        ),
    };
    format!("If a request is interrupted, {rule}.")
}

fn timeouts(operation: &OperationTerms) -> String {
    format!(
        "You get a response within {}. A slower request continues for up to {} in total, and a \
         retry gets its result.",
        duration(operation.answer_within_ms),
        duration(operation.max_execution_ms)
    )
}

fn error_format(name: &str) -> &'static str {
    match name {
        "stripe" => "The errors below are JSON in the format of Stripe's API.",
        "adyen" => "The errors below are JSON in the format of Adyen's API.",
        "paypal" => "The errors below are JSON in the format of PayPal's API.",
        _ => "The errors below are `application/problem+json` (RFC 9457).",
    }
}

/// A duration in the largest unit that divides it, such as "90 seconds". One day is "24 hours".
pub(super) fn duration(millis: u64) -> String {
    const DAY: u64 = 86_400_000;
    let units = [("day", DAY), ("hour", 3_600_000), ("minute", 60_000), ("second", 1000)];
    let fits =
        |(_, unit): &(&str, u64)| millis.is_multiple_of(*unit) && (millis, *unit) != (DAY, DAY);
    let (name, unit) = units.into_iter().find(fits).unwrap_or(("millisecond", 1));
    let count = millis / unit;
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

/// A size in the largest unit that divides it.
pub(super) fn size(bytes: u64) -> String {
    let units = [("MiB", 1 << 20), ("KiB", 1 << 10)];
    let fits = |(_, unit): &(&str, u64)| bytes >= *unit && bytes.is_multiple_of(*unit);
    let (name, unit) = units.into_iter().find(fits).unwrap_or(("bytes", 1));
    format!("{} {name}", bytes / unit)
}

fn refusal(refusal: Refusal) -> String {
    code(&format!("{} {}", refusal.status, refusal.code))
}

fn codes(texts: &[String]) -> String {
    texts.iter().map(|text| code(text)).collect::<Vec<_>>().join(", ")
}

/// Formats an inline code span, with a delimiter longer than any run of backticks in `text`.
pub(super) fn code(text: &str) -> String {
    let longest = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let (fence, space) = ("`".repeat(longest + 1), if longest > 0 { " " } else { "" });
    format!("{fence}{space}{}{space}{fence}", printable(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_introduce_markup() {
        assert_eq!(code("a``<b>\n"), r"``` a``<b>\n ```");
    }

    #[test]
    fn quantities_are_written_out() {
        let durations = [86_400_000, 7 * 86_400_000, 60_000, 90_000, 1500].map(duration);
        assert_eq!(
            durations,
            ["24 hours", "7 days", "1 minute", "90 seconds", "1500 milliseconds"]
        );
        assert_eq!([2 << 20, 64 << 10, 1000].map(size), ["2 MiB", "64 KiB", "1000 bytes"]);
    }
}
