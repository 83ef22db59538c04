//! The advice for each symptom that traffic shows.
//!
//! An entry is `None` if the route's settings cure the symptom, or declare that it is intended.
//! Advice therefore disappears as soon as its lines are applied.

use std::collections::BTreeSet;

use bytesize::ByteSize;
use http::HeaderName;
use protocol::Millis;

use super::ledger::Evidence;
use super::lines::{list, quoted, seconds_for, size_for};
use super::{Entry, Subject, Symptom, callers, conditions, jobs, storage};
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

pub(super) fn entry(subject: Subject<'_>, symptom: &Symptom, seen: Evidence<'_>) -> Option<Entry> {
    let tally = seen.tally;
    match symptom {
        Symptom::StoredRefusal { .. } | Symptom::Unrouted | Symptom::Rerouted { .. } => {
            storage::entry(subject, symptom, seen)
        }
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
        Symptom::MisspelledKey { header } => misspelled_key(subject, header, seen),
        Symptom::UnlistedCredential { sent } => unlisted_credential(subject, sent, seen),
        Symptom::NoReferences => no_references(subject, tally.field.as_deref()),
        Symptom::StoredCredential => stored_credential(subject),
        Symptom::KeylessPayment => keyless_payment(subject, tally.field.as_deref()),
        Symptom::LostCookie { status } => lost_cookie(subject, *status, seen),
        Symptom::OtherCredential => other_credential(subject),
        Symptom::KeyCollision => jobs::key_collision(subject),
    }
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
        commands: None,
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
        commands: None,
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
        commands: None,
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
        commands: None,
    }
}

fn oversized_request(limit: ByteSize, reason: &str) -> Entry {
    Entry {
        symptom: format!("A request had a body of over {limit}, which is the most that {reason}."),
        cost: TOO_LARGE.into(),
        remedy: UPLOAD_APART.into(),
        lines: None,
        condition: UPLOAD_IS_HARMLESS.into(),
        commands: None,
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
        commands: None,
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
        condition: "With max_snapshot = \"0B\", this advice ends, but every retry on the route \
            gets 409, however small its response."
            .into(),
        commands: None,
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
        commands: None,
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
        commands: None,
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
        commands: None,
    }
}

fn misspelled_key(subject: Subject<'_>, header: &str, seen: Evidence<'_>) -> Option<Entry> {
    let settings = subject.settings;
    if settings.required || settings.headers.iter().any(|name| name == header) {
        return None;
    }
    let is_alike = |route: &OperationSettings| {
        route.headers == settings.headers
            && route.relies_on_forwarded_key() == settings.relies_on_forwarded_key()
    };

    // The entries for one table have the same line, so that none undoes another.
    let is_for_defaults = subject.holds_everywhere(is_alike);
    let near_misses = seen.symptoms().filter_map(|(site, symptom)| {
        let Symptom::MisspelledKey { header } = symptom else { return None };
        let is_open = site.settings(subject.policy).is_some_and(|route| !route.required);
        let is_read = settings.headers.iter().any(|name| name == header.as_str());
        (is_open && !is_read && (is_for_defaults || site == subject.site))
            .then_some(header.as_str())
    });
    let added = BTreeSet::from_iter(near_misses);
    let headers = list(settings.headers.iter().map(HeaderName::as_str).chain(added));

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
        commands: None,
    })
}

fn unlisted_credential(subject: Subject<'_>, sent: &[String], seen: Evidence<'_>) -> Option<Entry> {
    const NONE_LISTED: &str = "A request with a key had none of the credentials in \"from\"";

    let sent = callers::unlisted(subject, sent)?;
    let mut entry = if sent.is_empty() {
        Entry {
            symptom: format!("{NONE_LISTED}."),
            remedy: "If the route serves guests, or takes a credential in the query or the body, \
                give it a \"tenant\"."
                .into(),
            lines: callers::admit_guests(subject),
            condition: "That is safe if guests' keys are random, and \"from\" lists every \
                credential, because callers with any other one share their responses."
                .into(),
            ..Entry::default()
        }
    } else {
        let consequence = match subject.policy.auth_options.rotation() {
            Some(Rotation::Stable | Rotation::Mixed) => "a retry in which it changes runs again",
            Some(Rotation::Rotating) => {
                "a retry in which it changes gets 422. So does a client with a token that is also \
                 given a listed cookie between its attempts; only forward auth serves both"
            }
            None => "the auth endpoint must not trust it",
        };
        let names = sent.iter().filter(|name| **name != callers::ALL_COOKIES || sent.len() == 1);
        Entry {
            symptom: format!("{NONE_LISTED}, but had {}.", list(names)),
            remedy: "List what identifies the caller in \"from\". A guest needs only a \"tenant\"."
                .into(),
            lines: callers::extend_from(subject, &sent, seen),
            condition: format!(
                "Anyone can send such a request, so list only what your own clients sign in with. \
                 If you list anything else, {consequence}."
            ),
            ..Entry::default()
        }
    };

    entry.cost = "It gets 401, and never reaches the API.".into();
    match &entry.lines {
        None => entry.remedy += conditions::NO_SAFE_LINE,
        Some(lines) if lines.contains(callers::ALL_COOKIES) => {
            entry.condition += " \"header:cookie\" stands for all cookies, so replace it with the \
                session's if you know which that is.";
        }
        Some(_) => {}
    }
    entry.condition += conditions::for_changing_callers(subject.policy);
    entry.condition += conditions::FOR_LOGINS;
    Some(entry)
}

/// No line is safe: under each other mode, more than the traffic shows must be true.
fn other_credential(subject: Subject<'_>) -> Option<Entry> {
    let rotation = subject.policy.auth_options.rotation();
    matches!(rotation, Some(Rotation::Rotating | Rotation::Mixed)).then(|| Entry {
        symptom: "A key came again with another credential, as when a client signs each attempt \
            anew, or has refreshed its token."
            .into(),
        cost: "That retry gets 422 key-reused instead of its result.".into(),
        remedy: "If \"from\" lists a changing value that identifies nobody, remove it. Otherwise \
            name callers by something that lasts: [auth.jwt] for tokens, [auth.forward] if a route \
            of your API can say who is calling, or [auth.trusted_header] behind a proxy that \
            checks signatures."
            .into(),
        condition: "Those are safe if the name tells all callers apart. Under credentials = \
            \"stable\", such a retry would run again. No change is needed if another caller used \
            the key."
            .into(),
        ..Entry::default()
    })
}

fn keyless_payment(subject: Subject<'_>, header: Option<&str>) -> Option<Entry> {
    let settings = subject.settings;
    let reads_header = header.is_some_and(|header| settings.headers.iter().any(|it| it == header));
    if !settings.money || settings.required || !settings.keys.natural.is_empty() || reads_header {
        return None;
    }

    let hint = header.map(|header| format!(", but had the header {header}")).unwrap_or_default();
    Some(Entry {
        symptom: format!("This operation moves money, and a request had no key{hint}."),
        cost: "It ran unprotected, so every retry pays again.".into(),
        remedy: "Refuse such requests. If clients already send an ID for each payment, make that \
            the key: name its header in \"headers\", or its field in \"key_from\"."
            .into(),
        lines: Some(subject.operation("required = true")),
        condition: "A payment without a key then gets 400, so let every client send one first. An \
            ID is safe as the key only if it is new for each payment, and the same in each retry."
            .into(),
        ..Entry::default()
    })
}

/// It has no line, because `protect = false` runs every retry again.
fn lost_cookie(subject: Subject<'_>, status: u16, seen: Evidence<'_>) -> Option<Entry> {
    seen.counts.statuses.get(&status).filter(|counts| counts.replayed > 0)?;

    const BY_CLIENT: &str = "Let a client that gets Idempotent-Replayed: true from this route";
    let (remedy, condition) = if subject.settings.money {
        (
            format!("{BY_CLIENT} sign in again."),
            "It must not send the payment under a new key, which would pay twice.",
        )
    } else {
        (
            format!(
                "{BY_CLIENT} send its request again with a new key, or give the operation protect \
                 = false in place of its other settings. That needs `policy apply \
                 --abandon-old-names`, or a new --data-dir for `dev`."
            ),
            "Either runs the request again, which is safe only if that does no harm, as with a \
             login or a new basket. After a sign-up or an order, let the client sign in instead.",
        )
    };
    Some(Entry {
        symptom: "A response set a new cookie, and retries got replays, which never have \
            Set-Cookie."
            .into(),
        cost: "A client whose first response was lost goes on without that session or basket."
            .into(),
        remedy,
        condition: condition.into(),
        ..Entry::default()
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
        commands: None,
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
        commands: None,
    })
}

fn timeout(seconds: u64) -> String {
    format!("\"{}s\"", seconds.min(EXECUTION_MAX.get() / 1000))
}

fn seconds(millis: u64) -> String {
    format!("{:.1} s", millis as f64 / 1000.0)
}
