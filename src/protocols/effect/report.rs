//! Decodes the report in which a marker lists its journal's steps.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::Timestamp;
use protocol::journal::{is_step_name, parameter};
use protocol::steps::{DecisionStatus, Report, Step};
use serde_json::Value;

/// The length of a report's 1,500 bytes in Base64.
const REPORT_BYTES_MAX: usize = 2000;

/// The characters that are kept of a word or an error's type, and of other text.
const WORD_MAX: usize = 64;
const TEXT_MAX: usize = 255;

/// The largest integer of a structured field.
const INTEGER_MAX: u64 = 999_999_999_999_999;

/// The report in a marker. One that is unreadable or too long counts as empty.
pub(crate) fn report(marker: &str) -> Option<Box<Report>> {
    let mut report = decode(parameter(marker, "report")?).unwrap_or_default();
    // A journal that is behind must not replace the list that has exposed it.
    if report.reason.as_deref() == Some("behind") {
        report.steps = None;
    }
    // The row of a journal without steps may be lost in a crash, which harms nothing.
    if report.steps.iter().flatten().all(|step| step.state == "pending") {
        report.began = None;
    }
    Some(Box::new(report))
}

fn decode(encoded: &str) -> Option<Report> {
    let encoded = Some(encoded).filter(|it| it.len() <= REPORT_BYTES_MAX)?;
    let json: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
    let count = |it: &Value| it.as_u64().and_then(|it| u32::try_from(it).ok()).unwrap_or(0);
    let name = |it: &Value| it.as_str().filter(|it| is_step_name(it)).map(str::to_owned);
    let cut = |it: &Value, max| it.as_str().map(|it| String::from_iter(it.chars().take(max)));
    let text = |it: &Value| cut(it, TEXT_MAX).unwrap_or_default().into_bytes();
    let step = |it: &Value| {
        Some(Step {
            name: name(&it["name"])?,
            state: cut(&it["state"], WORD_MAX)?,
            kind: cut(&it["kind"], WORD_MAX),
            start: name(&it["start"]),
            key: text(&it["key"]),
            error: cut(&it["error"], WORD_MAX),
            message: text(&it["message"]),
            result: text(&it["result"]),
        })
    };
    Some(Report {
        steps: match json["steps"].as_array() {
            Some(steps) => Some(steps.iter().map(step).collect::<Option<_>>()?),
            None => None,
        },
        finished: count(&json["finished"]),
        omitted: count(&json["omitted"]),
        began: json["began"]
            .as_u64()
            .filter(|millis| *millis <= INTEGER_MAX)
            .map(Timestamp::from_millis),
        step: name(&json["step"]),
        error: cut(&json["error"], WORD_MAX),
        message: text(&json["message"]),
        reason: cut(&json["reason"], WORD_MAX),
        decision: match json["decision"].as_str() {
            Some("applied") => Some(DecisionStatus::Applied),
            Some("stale") => Some(DecisionStatus::Stale),
            Some("refused") => Some(DecisionStatus::Refused),
            _ => None,
        },
    })
}
