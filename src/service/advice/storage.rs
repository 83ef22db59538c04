//! The advice for responses that were stored, although they seem to say that nothing ran.
//!
//! The cure is a `store` rule, but a rule sees only a status or a body, and not the sign that was
//! noticed. If it also matches a response that followed an effect, that request's retry runs again.
//! So a rule is printed only while the route has stored no other response that it would match.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use protocol::policy::Effect;
use serde_json::{Value, json};

use super::ledger::Evidence;
use super::lines::inline;
use super::{Entry, Subject, Symptom};

/// How much earlier than a process's own clock the cluster may have dated a response.
const CLOCK_MARGIN_MS: u64 = 5000;

const STUCK: &str = "Every retry gets that response until the key expires, so the request never \
    runs.";

/// What a rule releases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

    let proven = release.filter(|release| release.is_proven(subject, seen));
    let (remedy, condition) = texts(release, proven.is_some());
    Some(Entry {
        symptom: symptom_text,
        cost: cost.into(),
        remedy: remedy.into(),
        lines: proven.map(|_| subject.operation(&store_line(subject, seen))),
        condition: condition.into(),
        commands: Some(commands(subject, status, seen)),
    })
}

fn texts(release: Option<Release>, is_proven: bool) -> (&'static str, &'static str) {
    const DECLARED: &str = "The header is safe on a response that follows no effect.";
    match (release, is_proven) {
        (Some(Release::Status(_)), true) => (
            "Release the key after this status, and then free the keys that have it.",
            "That is safe only if the route does no work before any response with this status. If \
             it may, let those responses have Idempotency-Outcome: final, which overrides the \
             rule, or write \"store\" in place of \"release\", which ends this advice.",
        ),
        (Some(Release::Status(_)), false) => (
            "The route has also stored this status without that sign, so a \"store\" rule could \
             run a finished request again. Let the sender of the refusal add Idempotency-Outcome: \
             retryable, or let the handler add Idempotency-Outcome: final to its own responses.",
            "After the second change, or if the route never does work before this status, a rule \
             that releases it is safe.",
        ),
        (Some(Release::EmptyBody), true) => (
            "Release the key after an empty body, or let the API add Idempotency-Outcome: \
             retryable to this response. Then free the keys that have it.",
            "The rule is safe only if every response that follows an effect has a body, including \
             errors and redirects. It also leaves the outcome unknown if a body exceeds \
             \"max_snapshot\".",
        ),
        (Some(Release::EmptyBody), false) => (
            "Let the API add Idempotency-Outcome: retryable to this response, or release the key \
             after an empty body, with store = { release = { \"\" = \"\" } }.",
            "The header is safe on a response that follows no effect. The rule is safe only if \
             every response that follows an effect has a body, which this route's traffic has not \
             shown.",
        ),
        (None, _) => ("Let the API add Idempotency-Outcome: retryable to this response.", DECLARED),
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
        && seen.symptoms_of(subject.site).any(|other| *other == Symptom::RoutineRetryAfter)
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
                    rules.as_array().is_some_and(|rules| rules.contains(&empty_body()))
                })
            }
        }
    }

    /// Whether the rule would have matched nothing but refusals.
    fn is_proven(self, subject: Subject<'_>, seen: Evidence<'_>) -> bool {
        let statuses = &seen.counts.statuses;
        match self {
            Self::Status(status) => statuses.get(&status).is_none_or(|counts| counts.ordinary == 0),
            // Many successes are empty, so it is not enough that none has been seen yet.
            Self::EmptyBody => {
                seen.counts.usual_status().is_some()
                    && statuses.values().all(|counts| counts.bodiless == 0)
                    && !subject.settings.stream
            }
        }
    }
}

fn empty_body() -> Value {
    json!({ "": [""] })
}

/// An operation's table replaces that of `[defaults]`, and one pasted line replaces another. So the
/// line repeats the present rules, and has those of all the route's advice.
fn store_line(subject: Subject<'_>, seen: Evidence<'_>) -> String {
    let settings = subject.settings;
    let symptoms = seen.symptoms_of(subject.site).filter(|it| !is_routine(it, subject, seen));
    let mut added = BTreeSet::from_iter(symptoms.filter_map(release_for));
    added.retain(|release| release.is_proven(subject, seen) && !release.is_declared(subject));

    let mut by_status = Vec::from_iter(settings.store.entries());
    let mut by_body = settings.body_rules.as_ref().map(|it| it.published()).unwrap_or_default();
    for release in added {
        match release {
            Release::Status(status) => by_status.push((status.to_string(), Effect::Release)),
            Release::EmptyBody => {
                if let Value::Array(rules) = by_body.entry("release").or_insert_with(|| json!([])) {
                    rules.push(empty_body());
                }
            }
        }
    }

    let by_status = by_status.iter().map(|(name, it)| format!("\"{name}\" = \"{}\"", it.as_str()));
    let by_body = by_body.iter().map(|(effect, rules)| format!("{effect} = {}", inline(rules)));
    format!("store = {{ {} }}", Vec::from_iter(by_status.chain(by_body)).join(", "))
}

/// The commands that free the keys. They mark the rows themselves only if no ordinary response is
/// known to be among them, because a forgotten key runs again.
fn commands(subject: Subject<'_>, status: u16, seen: Evidence<'_>) -> String {
    let mut export = format!("oncegate records export --status {status} --format csv");
    let operation = subject.operation_name();
    if let Some(name) = &operation {
        export += &format!(" --operation '{}'", name.replace('\'', r"'\''"));
    }
    if let Some(first) = seen.tally.first_seen {
        let since = Duration::from_millis(first.as_millis().saturating_sub(CLOCK_MARGIN_MS));
        let since = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since);
        export += &format!(" --since {since}");
    }

    let counts = seen.counts.statuses.get(&status);
    let has_only_refusals = status >= 400 && counts.is_some_and(|counts| counts.ordinary == 0);
    let marking = if has_only_refusals && operation.is_some() {
        " \\\n  | sed '2,$s/^/forgotten/' >stuck.csv    # delete any row whose request has run"
    } else {
        " >stuck.csv\n# Write the verdict \"forgotten\" only in the rows whose requests never ran."
    };
    format!("{export}{marking}\noncegate records resolve --file stuck.csv --reason 'nothing ran'")
}
