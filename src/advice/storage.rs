//! The advice for responses that were stored, although they seem to say that nothing ran.
//!
//! The cure is a `store` rule, but a rule sees only a status, and not the sign that was
//! noticed. If it also matches a response that followed an effect, that request's retry runs again.
//! Traffic cannot show that no such response exists, so the entries ask.

use std::time::{Duration, SystemTime};

use super::ledger::Evidence;
use super::{Entry, Subject, Symptom};

/// How much earlier than a process's own clock the cluster may have dated a response.
const CLOCK_MARGIN_MS: u64 = 5000;

const STUCK: &str = "Every retry gets that response until the key expires, so the request never \
    runs.";

const BY_HEADER: &str = "Idempotency-Outcome: retryable";

/// Stands between the commands.
const CHOOSE_ROWS: &str = "# Look up each row in your API's records. Write the verdict \
    \"forgotten\" only if it never ran.";

pub(super) fn entry(subject: Subject<'_>, symptom: &Symptom, seen: Evidence<'_>) -> Option<Entry> {
    let (status, symptom_text) = match *symptom {
        Symptom::StoredRefusal { status } => {
            (status, format!("The API answered {status} with Retry-After, which was stored."))
        }
        Symptom::Unrouted => {
            let text = "A 404 was stored that looks like that of a proxy without a route, as \
                during a deploy.";
            (404, text.to_owned())
        }
        _ => return None,
    };
    if has_rule(subject, status) || is_routine(symptom, subject, seen) {
        return None;
    }

    Some(Entry {
        symptom: symptom_text,
        cost: STUCK.into(),
        remedy: format!(
            "Does this route send {status} only when nothing ran? If so, set store = \
             {{ \"{status}\" = \"release\" }} in its [[operation]], beside the \"store\" rules \
             that it has or inherits."
        ),
        lines: None,
        condition: format!(
            "If it can send {status} after an effect, that rule runs the request again. Then let \
             the sender of the refusal add {BY_HEADER}. The rule \"{status}\" = \"store\" ends \
             this advice."
        ),
        commands: Some(commands(subject, status, seen)),
    })
}

/// Some rate limiters put `Retry-After` on every response.
fn is_routine(symptom: &Symptom, subject: Subject<'_>, seen: Evidence<'_>) -> bool {
    matches!(symptom, Symptom::StoredRefusal { .. })
        && seen.has(subject.site, Symptom::RoutineRetryAfter)
}

/// Whether the policy has a rule for this 4xx status, of whatever effect.
fn has_rule(subject: Subject<'_>, status: u16) -> bool {
    let mut rules = subject.settings.store.entries();
    rules.any(|(statuses, _)| statuses == status.to_string() || statuses == "4xx")
}

/// The commands that list the keys, and free those that the user has marked. They mark none
/// themselves, because a forgotten key runs again.
fn commands(subject: Subject<'_>, status: u16, seen: Evidence<'_>) -> String {
    let mut export = format!("oncegate records export --status {status} --format csv");
    if let Some(name) = subject.listed_name() {
        export += &format!(" --operation '{}'", name.replace('\'', r"'\''"));
    }
    if let Some(first) = seen.tally.first_seen {
        let since = Duration::from_millis(first.as_millis().saturating_sub(CLOCK_MARGIN_MS));
        let since = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since);
        export += &format!(" --since {since}");
    }

    let resolve = "oncegate records resolve --file stuck.csv --reason 'nothing ran'";
    format!("{export} >stuck.csv\n{CHOOSE_ROWS}\n{resolve}")
}
