//! The parameters of `Idempotency-Journal` that only handlers and operators may see.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::internal::journal::{Journal, is_step_name, parameter};
use protocol::internal::steps::{DecisionStatus, Report, Step, StepVerdict};
use protocol::{Millis, Timestamp};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The length of a report's 1,500 bytes in Base64.
const REPORT_BYTES_MAX: usize = 2000;

/// The characters that are kept of a word or an error's type, and of other text.
const WORD_MAX: usize = 64;
const TEXT_MAX: usize = 255;

/// The largest integer of a structured field.
const INTEGER_MAX: u64 = 999_999_999_999_999;

/// The request header of an attempt. `stores` tells whether its operation stores rejections.
pub(crate) fn header(journal: &Journal, stores: bool) -> String {
    let decision = journal.steps.pending_decision();
    let mut value = if decision.is_some() {
        // A client that predates decisions then blocks on the step, and does not repeat its call.
        let mut unrepeatable = journal.clone();
        unrepeatable.provider = Millis::ZERO;
        unrepeatable.to_string()
    } else {
        journal.to_string()
    };
    // A handler that was written for 0.4.0 may look for `restored` at the end.
    value.insert_str(value.find("; restored").unwrap_or(value.len()), &conditions(journal, stores));
    if let finished @ 1.. = journal.steps.finished() {
        value += &format!("; finished={finished}");
    }
    // A result that this process could not decrypt is not text.
    if let Some(it) = decision.filter(|it| str::from_utf8(&it.result).is_ok()) {
        let (verdict, step, start) = (it.verdict.name(), &it.step, &it.start);
        value += &format!("; decision={verdict}; step=\"{step}\"; start=\"{start}\"");
        if !it.result.is_empty() {
            value += &format!("; result=\"{}\"", URL_SAFE_NO_PAD.encode(&it.result));
        }
        value += &format!("; remembered={}", journal.provider.get() / 1000);
    }
    value
}

/// The parameters that say in which database the attempt may run, and what that must have.
fn conditions(journal: &Journal, stores: bool) -> String {
    let mut text = String::new();
    if let Some(pin) = &journal.pin {
        text += &format!("; required; database=\"{}\"", pin.database);
    }
    if let Some(began) = journal.began {
        text += &format!("; began={}", began.as_millis());
    }
    let open = Vec::from_iter(journal.steps.open()).join(" ");
    if !open.is_empty() {
        text += &format!("; open=\"{open}\"");
    }
    let flags = [
        (journal.is_continued && !journal.is_required(), "; continued"),
        (journal.is_lost, "; lost"),
        (stores, "; stores"),
        (true, "; report"),
    ];
    text.extend(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
    text
}

/// The provider key that the handler derives for the latest decision. It is unknown if the
/// handler's journal may have begun before `since`.
pub(crate) fn new_key(journal: &Journal) -> Option<String> {
    let decision = journal.steps.decision.as_ref().filter(|it| {
        let is_void = matches!(it.status, DecisionStatus::Stale | DecisionStatus::Refused);
        it.verdict == StepVerdict::NewKey && !(is_void || journal.is_restored || journal.is_revived)
    })?;
    let (key, began) = (u128::from_be_bytes(journal.key), journal.since.as_millis());
    let input = format!("{key:032x}\n{began}\n{}\n{}", decision.step, decision.start);
    let mut bytes: [u8; 16] = *Sha256::digest(input).first_chunk()?;
    (bytes[6], bytes[8]) = (bytes[6] & 0x0f | 0x40, bytes[8] & 0x3f | 0x80);
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}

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
