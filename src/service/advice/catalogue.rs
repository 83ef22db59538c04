//! The advice for each symptom that traffic shows.
//!
//! An entry is `None` if the route's settings cure the symptom, or declare that it is intended.
//! Advice therefore disappears as soon as its lines are applied.

use bytesize::ByteSize;
use http::HeaderName;
use protocol::Millis;
use protocol::policy::Effect;

use super::ledger::Tally;
use super::lines::{inline, list, quoted, seconds_for, size_for};
use super::{Entry, Subject, Symptom, callers, conditions};
use crate::config::operation::{EXECUTION_MAX, SNAPSHOT_MAX};
use crate::config::process::REQUEST_BODY_MAX;
use crate::config::{
    OperationSettings, Profile, ReplayMode, Rotation, STORED_BODY_MAX, duration_text,
};
use crate::protocols::Protocol;

const NO_REPLAY: &str = "The first client gets the response, but a retry gets 409 \
    response-not-replayable.";
const TOO_LARGE: &str = "The client gets 413, although the request would pass without a key.";
const UPLOAD_APART: &str = "Upload the content first without a key, and send the key with a \
    small request that refers to it.";
const UPLOAD_IS_HARMLESS: &str = "That is safe if a repeated upload has no effect by itself.";

pub(super) fn entry(subject: Subject<'_>, symptom: &Symptom, tally: &Tally) -> Option<Entry> {
    match symptom {
        Symptom::StoredRefusal { status } => stored_refusal(subject, *status),
        Symptom::RoutineRetryAfter => None,
        Symptom::BufferedStream => buffered_stream(subject),
        Symptom::LongStream => long_stream(subject, tally.measure),
        Symptom::SlowResponse => slow_response(subject, tally.measure),
        Symptom::LargeRequest { limit } => Some(large_request(*limit, tally.measure)),
        Symptom::LargeStoredRequest => subject.settings.resume_for().map(|_| {
            oversized_request(ByteSize::b(STORED_BODY_MAX as u64), "\"resume_for\" can store")
        }),
        Symptom::OversizedRequest => {
            Some(oversized_request(REQUEST_BODY_MAX, "\"max_request_body\" can allow"))
        }
        Symptom::LargeResponse => large_response(subject, tally.measure),
        Symptom::OversizedResponse => oversized_response(subject),
        Symptom::JsonRpcId => json_rpc_id(subject),
        Symptom::KeyedBatch => keyed_batch(subject),
        Symptom::IgnoredKey => Some(ignored_key(&subject.site.method)),
        Symptom::MisspelledKey { header } => misspelled_key(subject, header),
        Symptom::UnlistedCredential { sent } => unlisted_credential(subject, sent),
        Symptom::NoReferences => no_references(subject, tally.field.as_deref()),
        Symptom::StoredCredential => stored_credential(subject),
    }
}

fn stored_refusal(subject: Subject<'_>, status: u16) -> Option<Entry> {
    let settings = subject.settings;
    // An operation's table replaces that of `[defaults]`, so the cure repeats the other rules.
    let mut rules = Vec::new();
    for (statuses, effect) in settings.store.entries() {
        if statuses == status.to_string() || statuses == "4xx" {
            return None;
        }
        let effect = match effect {
            Effect::Store => "store",
            Effect::Release => "release",
            Effect::Unknown => "unknown",
        };
        rules.push(format!("\"{statuses}\" = \"{effect}\""));
    }
    rules.push(format!("\"{status}\" = \"release\""));
    for (effect, conditions) in settings.body_rules.iter().flat_map(|rules| rules.published()) {
        rules.push(format!("{effect} = {}", inline(&conditions)));
    }

    Some(Entry {
        symptom: format!("The API answered {status} with Retry-After, which this policy stores."),
        cost: format!(
            "Every retry gets that {status} until the key expires, so the request never runs."
        ),
        remedy: "Release the key after this status.".into(),
        lines: Some(subject.operation(&format!("store = {{ {} }}", rules.join(", ")))),
        condition: format!(
            "That is safe only if the route does no work before any {status}. If it may, write \
             \"store\" in place of \"release\", which ends this advice."
        ),
    })
}

fn buffered_stream(subject: Subject<'_>) -> Option<Entry> {
    let settings = subject.settings;
    // A client that has part of a response could not get that of a resend.
    if settings.stream || settings.resume.is_some() || keeps_no_body(subject) {
        return None;
    }
    Some(Entry {
        symptom: "The API streams its response, which this policy holds back to store it.".into(),
        cost:
            "The client sees nothing for up to five seconds. If the stream lasts longer, a retry \
            gets 409 response-not-replayable."
                .into(),
        remedy: "Send the body as it arrives, and store it when it ends.".into(),
        lines: Some(subject.operation("stream = true")),
        condition: "That is safe if clients treat a stream that breaks off as unfinished.".into(),
    })
}

fn long_stream(subject: Subject<'_>, millis: u64) -> Option<Entry> {
    let settings = subject.settings;
    if millis < settings.max_execution.get() || keeps_no_body(subject) {
        return None;
    }
    let limit = timeout(seconds_for(millis));
    Some(Entry {
        symptom: format!("A stream of at least {} outlasted \"max_execution\".", seconds(millis)),
        cost: NO_REPLAY.into(),
        remedy: "Allow the route more time.".into(),
        lines: Some(subject.operation(&format!("max_execution = {limit}"))),
        condition: "That helps if the stream ends by itself. A request that hangs then holds its \
            key for longer."
            .into(),
    })
}

fn slow_response(subject: Subject<'_>, millis: u64) -> Option<Entry> {
    let settings = subject.settings;
    let cost = if millis >= settings.max_execution.get() {
        format!(
            "After {}, the outcome is unknown: the client gets an error, and the key may stay \
             blocked.",
            duration_text(settings.max_execution)
        )
    } else if millis >= settings.answer_within.get() && settings.resume_for().is_none() {
        format!(
            "After {}, the client gets 504 outcome-pending, and fails unless it keeps retrying.",
            duration_text(settings.answer_within)
        )
    } else {
        return None;
    };

    // Neither timeout may shrink, because `wait` and `lease` depend on them.
    let at_least = |wanted: u64, present: Millis| timeout(wanted.max(present.get().div_ceil(1000)));
    let answer_within = at_least(seconds_for(millis), settings.answer_within);
    let max_execution = at_least(2 * seconds_for(millis), settings.max_execution);
    let lines = format!("answer_within = {answer_within}\nmax_execution = {max_execution}");
    Some(Entry {
        symptom: format!("The API needed at least {} for a request.", seconds(millis)),
        cost,
        remedy: "Raise the route's timeouts.".into(),
        lines: Some(subject.operation(&lines)),
        condition: "That helps if the route is meant to be this slow, and if clients and load \
            balancers wait as long."
            .into(),
    })
}

fn large_request(limit: u64, bytes: u64) -> Entry {
    let (body, needed) = match bytes {
        0 => ("a chunked or compressed body of unknown size".to_owned(), limit.saturating_mul(4)),
        _ => (format!("a body of {}", ByteSize::b(bytes)), bytes),
    };
    let size = size_for(needed, REQUEST_BODY_MAX.as_u64());
    Entry {
        symptom: format!("A request had {body}, over the limit of {}.", ByteSize::b(limit)),
        cost: TOO_LARGE.into(),
        remedy: "Restart each gateway with a higher limit, which is not part of the policy.".into(),
        lines: Some(format!(
            "--set gateway.max_request_body={size}    # or in [gateway] of the process file"
        )),
        condition: "That is safe if the gateway has the memory to hold such bodies while they run."
            .into(),
    }
}

fn oversized_request(limit: ByteSize, reason: &str) -> Entry {
    Entry {
        symptom: format!("A request had a body of over {limit}, which is the most that {reason}."),
        cost: TOO_LARGE.into(),
        remedy: UPLOAD_APART.into(),
        lines: None,
        condition: UPLOAD_IS_HARMLESS.into(),
    }
}

fn large_response(subject: Subject<'_>, bytes: u64) -> Option<Entry> {
    let limit = subject.settings.max_snapshot;
    if bytes <= limit.as_u64() || keeps_no_body(subject) {
        return None;
    }
    let size = size_for(bytes, SNAPSHOT_MAX.as_u64());
    Some(Entry {
        symptom: format!("A response had {}, over the limit of {limit}.", ByteSize::b(bytes)),
        cost: NO_REPLAY.into(),
        remedy: "Store larger responses.".into(),
        lines: Some(subject.operation(&format!("max_snapshot = \"{size}\""))),
        condition: "That is safe if they hold no credential, and if the disks have space for one \
            with each key."
            .into(),
    })
}

fn oversized_response(subject: Subject<'_>) -> Option<Entry> {
    if keeps_no_body(subject) || subject.settings.replay == ReplayMode::Redirect {
        return None;
    }
    Some(Entry {
        symptom: format!("A response had over {SNAPSHOT_MAX}, which no setting can store."),
        cost: NO_REPLAY.into(),
        remedy: "Let the API send a Location from which clients can fetch the result. A retry \
            gets that Location with its 409."
            .into(),
        lines: None,
        condition: "If no retry on this route needs its body, max_snapshot = \"0B\" ends this \
            advice."
            .into(),
    })
}

/// A route that issues credentials stores no body on purpose, and no advice may undo that.
fn keeps_no_body(subject: Subject<'_>) -> bool {
    subject.settings.max_snapshot.as_u64() == 0
}

fn json_rpc_id(subject: Subject<'_>) -> Option<Entry> {
    let settings = subject.settings;
    if settings.protocol == Protocol::JsonRpc {
        return None;
    }

    // A route has one profile, and another one may supply its key header, scope and retention.
    let present = settings.profile_name();
    let is_free = present == Profile::Default.name();
    let remedy = if is_free {
        "Use the profile that ignores the ID, and puts the retry's ID in the replay.".to_owned()
    } else {
        format!(
            "Let clients repeat the ID. The profile \"json-rpc\" ignores it, but would replace \
             {}, and retries could then run again.",
            quoted(present)
        )
    };
    Some(Entry {
        symptom: "A retry differed from its first request only in JSON-RPC's \"id\".".into(),
        cost: "It gets key-reused instead of its result.".into(),
        remedy,
        lines: is_free.then(|| subject.operation("profile = \"json-rpc\"")),
        condition:
            "The profile is safe if the route serves only JSON-RPC, and each new call has a \
            new key. It does not protect a notification, which has no ID, and a batch with a key \
            gets 400, so check that no client sends a key with either."
                .into(),
    })
}

fn keyed_batch(subject: Subject<'_>) -> Option<Entry> {
    (subject.settings.protocol == Protocol::JsonRpc).then(|| Entry {
        symptom: "A key came with a batch, or with another body that is no JSON-RPC call.".into(),
        cost: "It gets 400, and never reaches the API.".into(),
        remedy: "Let clients send each call by itself, with its own key. To protect a batch as \
            a whole, remove the route's \"profile\"."
            .into(),
        lines: None,
        condition: "Without the profile, a retry must repeat the IDs of its calls.".into(),
    })
}

pub(crate) fn ignored_key(method: &str) -> Entry {
    Entry {
        symptom: format!(
            "The key of a {method} request is ignored, because only POST and PATCH are protected."
        ),
        cost: "Each retry runs again.".into(),
        remedy: "Send it as a POST if the API accepts that, or claim the key in the handler \
            (docs/guides/workers.md)."
            .into(),
        lines: None,
        condition: "No change is needed if the request only sets or deletes state, so that a \
            second run does no harm."
            .into(),
    }
}

fn misspelled_key(subject: Subject<'_>, header: &str) -> Option<Entry> {
    let settings = subject.settings;
    if settings.required || settings.headers.iter().any(|name| name == header) {
        return None;
    }
    let headers = list(settings.headers.iter().map(HeaderName::as_str).chain([header]));
    let is_alike = |route: &OperationSettings| {
        route.headers == settings.headers
            && route.relies_on_forwarded_key() == settings.relies_on_forwarded_key()
    };

    let mut condition = "Adding it is safe if clients send a new value in it for each operation, \
        and the same value with each retry."
        .to_owned();
    if settings.relies_on_forwarded_key() {
        condition += " Your API must also read its key from Idempotency-Key, or a request that is \
            sent again runs twice.";
    }
    Some(Entry {
        symptom: format!("A request had the header {header}, from which the policy reads no key."),
        cost: "It ran unprotected, so each retry runs again.".into(),
        remedy: "Add it to \"headers\", or set required = true to refuse such requests.".into(),
        lines: Some(subject.widest(&format!("headers = {headers}"), is_alike)),
        condition,
    })
}

fn unlisted_credential(subject: Subject<'_>, sent: &[String]) -> Option<Entry> {
    let listed = callers::listed(subject.policy);
    if subject.settings.callers.tenant.is_some() || sent.iter().any(|name| listed.contains(name)) {
        return None;
    }
    let lines = if sent.is_empty() {
        callers::admit_guests(subject)
    } else {
        callers::extend_from(subject, sent)
    };

    let mut symptom = "A request with a key had none of the credentials in \"from\".".to_owned();
    let names = Vec::from_iter(sent.iter().filter(|name| *name != callers::ALL_COOKIES));
    if !names.is_empty() {
        symptom += &format!(" Among what it had were {}.", list(names));
    }

    let mut remedy = "To admit it, list its header or cookie there, or give its operation a \
        \"tenant\" if it serves guests or takes a credential in the query or the body."
        .to_owned();
    if lines.is_none() {
        remedy += conditions::NO_SAFE_LINE;
    }

    let consequence = match subject.policy.auth_options.rotation() {
        Some(Rotation::Stable | Rotation::Mixed) => "a retry can run again",
        Some(Rotation::Rotating) => "retries get 422",
        None => "the auth endpoint is asked about it, and must not trust it",
    };
    let mut condition = format!(
        "Anyone can send such a request, so check that it came from a client of yours. \"from\" \
         must list all that identifies a caller. If it lists anything else, such as a load \
         balancer's cookie, {consequence}."
    );
    if sent.is_empty() {
        condition +=
            " With a \"tenant\", users whose credential it lacks get each other's responses.";
    }
    if lines.as_ref().is_some_and(|lines| lines.contains(callers::ALL_COOKIES)) {
        condition += " \"header:cookie\" stands for all cookies, so a retry can get 422 if one has \
            changed. Replace it with the session's cookie if you know which that is.";
    }
    condition += &conditions::for_new_callers(subject.policy);

    Some(Entry {
        symptom,
        cost: "It gets 401, and never reaches the API.".into(),
        remedy,
        lines,
        condition,
    })
}

fn stored_credential(subject: Subject<'_>) -> Option<Entry> {
    // The symptom may be older than the policy.
    let has_guests = subject.settings.callers.anonymous_tenant().is_some();
    (has_guests && !keeps_no_body(subject)).then(|| Entry {
        symptom: "This route admits guests, and has stored a response with Cache-Control: \
            no-store, or with a member such as \"access_token\"."
            .into(),
        cost: "If that holds a credential, whoever repeats the request and its key gets it, even \
            after the password has changed."
            .into(),
        remedy: "Store no body, so that a retry gets 409 response-not-replayable. If a second run \
            does no harm, as with a login, you can replace \"tenant\" with protect = false instead."
            .into(),
        lines: Some(subject.operation("max_snapshot = \"0B\"")),
        condition: "No change is needed if the responses hold no secret. Location and the headers \
            in \"store_headers\" are stored even without a body. Responses that are already stored \
            stay until they expire, so revoke their tokens."
            .into(),
    })
}

fn no_references(subject: Subject<'_>, field: Option<&str>) -> Option<Entry> {
    let line = match field {
        Some(field) => format!("references = [{}]", quoted(field)),
        None => "references = [\"/order_id\"]    # your field; or \"form:NAME\", \"query:NAME\""
            .to_owned(),
    };
    subject.settings.lacks_references.then(|| Entry {
        symptom: "This operation moves money, and has no \"references\".".into(),
        cost: "After a crash, its client waits for an operator who cannot tell whose payment is \
            blocked. A search by order finds nothing."
            .into(),
        remedy: "Name the request's fields that identify the order, or write [] if it has none."
            .into(),
        lines: Some(subject.operation(&line)),
        condition: "Every admin can read them, so list no card number or secret.".into(),
    })
}

fn timeout(seconds: u64) -> String {
    format!("\"{}s\"", seconds.min(EXECUTION_MAX.get() / 1000))
}

fn seconds(millis: u64) -> String {
    format!("{:.1} s", millis as f64 / 1000.0)
}
