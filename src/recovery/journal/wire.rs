//! The parameters of `Idempotency-Journal` that only handlers and operators may see.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::Millis;
use protocol::journal::{Access, Journal, StandIn};
use protocol::steps::{DecisionStatus, StepVerdict};
use sha2::{Digest, Sha256};

pub(crate) use crate::protocols::effect::report::report;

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
    // A handler that parses the header itself may look for `restored` at the end.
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
    if let Some(entry) = journal.access().entry() {
        text += &format!("; entry={entry}");
    }
    text += &match journal.stand_in() {
        Some(StandIn::Began) => format!("; ignore=\"began\"; began={}", journal.since.as_millis()),
        Some(StandIn::Released) => "; ignore=\"released\"; released".to_owned(),
        Some(StandIn::Finished) => "; ignore=\"finished\"; finished=1".to_owned(),
        None => String::new(),
    };
    if let Some(began) = journal.began {
        text += &format!("; began={}", began.as_millis());
    }
    let open = Vec::from_iter(journal.steps.open()).join(" ");
    if !open.is_empty() {
        text += &format!("; open=\"{open}\"");
    }
    if let Some(started) = journal.steps.started_before_loss() {
        text += &format!("; started=\"{}\"", Vec::from_iter(started).join(" "));
    }
    let flags = [
        (journal.is_movable() && journal.access() != Access::Unchosen, "; movable"),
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
    let hex = hex::encode(bytes);
    Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}
