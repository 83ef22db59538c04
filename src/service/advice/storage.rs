//! The advice for responses that were stored, although they seem to say that nothing ran.
//!
//! The cure is a `store` rule, but a rule sees only a status or a body, and not the sign that was
//! noticed. If it also matches a response that followed an effect, that request's retry runs again.
//! Traffic cannot show that no such response exists, so the entries ask.

use std::time::{Duration, SystemTime};

use serde_json::json;

use super::ledger::Evidence;
use super::{Entry, Subject, Symptom};

/// How much earlier than a process's own clock the cluster may have dated a response.
const CLOCK_MARGIN_MS: u64 = 5000;

const STUCK: &str = "Every retry gets that response until the key expires, so the request never \
    runs.";

const BY_HEADER: &str = "Idempotency-Outcome: retryable";

/// Stands between the commands. Those of 0.10.0, which may mark the rows themselves, lack it.
pub(crate) const CHOOSE_ROWS: &str = "# Look up each row in your API's records. Write the verdict \
    \"forgotten\" only if it never ran.";

/// What a rule releases.
#[derive(Clone, Copy)]
enum Release {
    Status(u16),
    /// No rule can release a successful status.
    EmptyBody,
}

pub(super) fn entry(subject: Subject<'_>, symptom: &Symptom, seen: Evidence<'_>) -> Option<Entry> {
    let (status, symptom_text, cost) = match *symptom {
        Symptom::StoredRefusal { status } => {
            let text = format!("The API answered {status} with Retry-After, which was stored.");
            (status, text, STUCK)
        }
        Symptom::Unrouted => {
            let text = "A 404 was stored that looks like that of a proxy without a route, as \
                during a deploy.";
            (404, text.to_owned(), STUCK)
        }
        Symptom::Rerouted { status, .. } => {
            let text = format!("The API answered {status} with Fly-Replay, which was stored.");
            let cost = "The edge sends the request on, and gets that response as a replay. The \
                client takes it for the result, although nothing ran.";
            (status, text, cost)
        }
        _ => return None,
    };

    let release = release_for(symptom);
    if release.is_some_and(|release| release.is_declared(subject))
        || is_routine(symptom, subject, seen)
    {
        return None;
    }

    let (remedy, condition) = texts(release);
    Some(Entry {
        symptom: symptom_text,
        cost: cost.into(),
        remedy,
        lines: None,
        condition,
        commands: Some(commands(subject, status, seen)),
    })
}

fn texts(release: Option<Release>) -> (String, String) {
    const PLACE: &str = "in its [[operation]], beside the \"store\" rules that it has or inherits";

    match release {
        Some(Release::Status(status)) => (
            format!(
                "Does this route send {status} only when nothing ran? If so, set store = \
                 {{ \"{status}\" = \"release\" }} {PLACE}."
            ),
            format!(
                "If it can send {status} after an effect, that rule runs the request again. Then \
                 let the sender of the refusal add {BY_HEADER}. The rule \"{status}\" = \"store\" \
                 ends this advice."
            ),
        ),
        Some(Release::EmptyBody) => (
            format!(
                "Does every response that follows an effect have a body, including errors and \
                 redirects? If so, set store = {{ release = {{ \"\" = \"\" }} }} {PLACE}."
            ),
            format!(
                "If not, that rule runs a request again, so let the API add {BY_HEADER} to this \
                 response. The rule also leaves the outcome unknown if a body exceeds \
                 \"max_snapshot\"."
            ),
        ),
        None => (
            format!("Does this response follow no effect? If so, let the API add {BY_HEADER}."),
            "No \"store\" rule can release it.".to_owned(),
        ),
    }
}

fn release_for(symptom: &Symptom) -> Option<Release> {
    match *symptom {
        Symptom::StoredRefusal { status } | Symptom::Rerouted { status: status @ 400..500, .. } => {
            Some(Release::Status(status))
        }
        Symptom::Unrouted => Some(Release::Status(404)),
        Symptom::Rerouted { status: ..400, is_empty: true } => Some(Release::EmptyBody),
        _ => None,
    }
}

/// Some rate limiters put `Retry-After` on every response.
fn is_routine(symptom: &Symptom, subject: Subject<'_>, seen: Evidence<'_>) -> bool {
    matches!(symptom, Symptom::StoredRefusal { .. })
        && seen.has(subject.site, Symptom::RoutineRetryAfter)
}

impl Release {
    /// Whether the policy has a rule for it, of whatever effect.
    fn is_declared(self, subject: Subject<'_>) -> bool {
        let settings = subject.settings;
        match self {
            Self::Status(status) => {
                let mut rules = settings.store.entries();
                rules.any(|(statuses, _)| statuses == status.to_string() || statuses == "4xx")
            }
            Self::EmptyBody => {
                let effects = settings.body_rules.iter().flat_map(|rules| rules.published());
                effects.into_iter().any(|(_, rules)| {
                    rules.as_array().is_some_and(|rules| rules.contains(&json!({ "": [""] })))
                })
            }
        }
    }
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
