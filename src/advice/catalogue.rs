//! The advice for each symptom that traffic shows.
//!
//! An entry says what was seen, asks what only the user can know, and spells out the setting that
//! follows from a yes. That setting has values from the policy and placeholders, but no text from a
//! request. Only `timeouts` writes lines.
//!
//! An entry is `None` if the route's settings cure the symptom, or declare that it is intended.

use bytesize::ByteSize;
use http::HeaderName;

use super::ledger::Evidence;
use super::lines::{list, quoted, size_for};
use super::{Entry, Subject, Symptom, credentials, jobs, storage, timeouts};
use crate::config::operation::SNAPSHOT_MAX;
use crate::config::process::REQUEST_BODY_MAX;
use crate::config::{Profile, ReplayMode, STORED_BODY_MAX};
use crate::protocols::Protocol;
use crate::protocols::effect::exact_rule;

pub(super) const NO_REPLAY: &str = "The first client gets the response, but a retry gets 409 \
    response-not-replayable.";
const TOO_LARGE: &str = "The client gets 413, although the request would pass without a key.";

pub(super) fn entry(subject: Subject<'_>, symptom: &Symptom, seen: Evidence<'_>) -> Option<Entry> {
    let tally = seen.tally;
    let mut entry = match symptom {
        Symptom::StoredRefusal { .. } | Symptom::Unrouted => storage::entry(subject, symptom, seen),
        Symptom::UnprovenLimit => unproven_limit(subject),
        Symptom::RoutineRetryAfter => None,
        Symptom::BufferedStream => buffered_stream(subject),
        Symptom::LongStream => timeouts::long_stream(subject, tally.measure),
        Symptom::SlowResponse => timeouts::slow_response(subject, tally.measure),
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
        Symptom::UnlistedCredential { sent } => credentials::unlisted(subject, sent),
        Symptom::NoReferences => no_references(subject),
        Symptom::StoredCredential => credentials::stored(subject),
        Symptom::KeylessPayment => keyless_payment(subject, tally.field.as_deref()),
        Symptom::LostCookie { status } => credentials::lost_cookie(subject, *status, seen),
        Symptom::OtherCredential => credentials::changed(subject),
        Symptom::KeyCollision => jobs::key_collision(subject),
    }?;

    debug_assert!(
        entry.lines.is_none() || matches!(symptom, Symptom::LongStream | Symptom::SlowResponse)
    );
    entry.condition += &format!(" See {}.", symptom.manual());
    Some(entry)
}

fn unproven_limit(subject: Subject<'_>) -> Option<Entry> {
    let has_rule = exact_rule(&subject.settings.store, 429).is_some();
    (subject.settings.money && !has_rule).then(|| Entry {
        symptom: "The API answered a payment with 429, which left its outcome unknown.".into(),
        cost:
            "A handler may have charged and then passed on its provider's 429, so the key is not \
            released."
                .into(),
        remedy: "Did your own rate limiter send it? If so, let the limiter add \
            Idempotency-Outcome: retryable, or move it in front of oncegate."
            .into(),
        condition: "If no handler can pass on a 429, you can instead add \"429\" = \"release\" to \
            the route's \"store\" rules. The rule \"429\" = \"unknown\" ends this advice."
            .into(),
        ..Entry::default()
    })
}

fn buffered_stream(subject: Subject<'_>) -> Option<Entry> {
    let settings = subject.settings;
    // A client that has part of a response could not get that of a resend.
    if settings.stream || settings.resume().is_some() || subject.keeps_no_body() {
        return None;
    }
    Some(Entry {
        symptom: "The API streams its response, which this policy holds back to store it.".into(),
        cost:
            "The client sees nothing for up to five seconds. If the stream lasts longer, a retry \
            gets 409 response-not-replayable."
                .into(),
        remedy: "Do the route's clients treat a stream that breaks off as unfinished? If so, set \
            stream = true in its [[operation]]."
            .into(),
        condition: "The body is then sent as it arrives, and stored when it ends.".into(),
        ..Entry::default()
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
        remedy: format!(
            "Do your own clients send such bodies, and do the gateways have the memory to hold \
             them? If so, restart each one with --set gateway.max_request_body={size}."
        ),
        condition: "That setting belongs to the node's configuration file, and not to the policy. \
            It also replaces the higher default for requests with a key header."
            .into(),
        ..Entry::default()
    }
}

fn oversized_request(limit: ByteSize, reason: &str) -> Entry {
    Entry {
        symptom: format!("A request had a body of over {limit}, which is the most that {reason}."),
        cost: TOO_LARGE.into(),
        remedy: "Is a repeated upload harmless by itself? If so, upload the content first without \
            a key, and send the key with a small request that refers to it."
            .into(),
        condition: "No setting helps.".into(),
        ..Entry::default()
    }
}

fn large_response(subject: Subject<'_>, bytes: u64) -> Option<Entry> {
    let limit = subject.settings.max_snapshot;
    if bytes <= limit.as_u64() || subject.keeps_no_body() {
        return None;
    }
    let size = size_for(bytes, SNAPSHOT_MAX.as_u64());
    Some(Entry {
        symptom: format!("A response had {}, over the limit of {limit}.", ByteSize::b(bytes)),
        cost: NO_REPLAY.into(),
        remedy: format!(
            "Are the route's responses free of credentials? If so, set max_snapshot = \"{size}\" \
             in its [[operation]]."
        ),
        condition: "The disks then need space for such a response with each key.".into(),
        ..Entry::default()
    })
}

fn oversized_response(subject: Subject<'_>) -> Option<Entry> {
    if subject.keeps_no_body() || subject.settings.replay == ReplayMode::Redirect {
        return None;
    }
    Some(Entry {
        symptom: format!("A response had over {SNAPSHOT_MAX}, which no setting can store."),
        cost: NO_REPLAY.into(),
        remedy: "Can clients fetch the result from another URL? If so, let the API send it as \
            Location, which a retry gets with its 409."
            .into(),
        condition: "With max_snapshot = \"0B\", this advice ends, but every retry on the route \
            gets 409, however small its response."
            .into(),
        ..Entry::default()
    })
}

fn json_rpc_id(subject: Subject<'_>) -> Option<Entry> {
    let settings = subject.settings;
    if settings.protocol() == Protocol::JsonRpc {
        return None;
    }

    // A route has one profile, and another one may supply its key header, scope and retention.
    let present = settings.profile.name();
    let remedy = if present == Profile::Default.name() {
        "Does the route get only single JSON-RPC calls with an ID, each with a new key? If so, set \
         profile = \"json-rpc\" in its [[operation]], which ignores the ID."
            .to_owned()
    } else {
        format!(
            "Are these your own clients? If so, let them repeat the ID in each retry. The profile \
             that ignores IDs would replace {}, and retries could then run again.",
            quoted(present)
        )
    };
    Some(Entry {
        symptom: "A retry differed from its first request only in JSON-RPC's \"id\".".into(),
        cost: "It gets key-reused instead of its result.".into(),
        remedy,
        condition: "That profile does not protect a notification, which has no ID, and a batch \
            with a key gets 400, so check that no client sends a key with either."
            .into(),
        ..Entry::default()
    })
}

fn keyed_batch(subject: Subject<'_>) -> Option<Entry> {
    (subject.settings.protocol() == Protocol::JsonRpc).then(|| Entry {
        symptom: "A key came with a batch, or with another body that is no JSON-RPC call.".into(),
        cost: "It gets 400, and never reaches the API.".into(),
        remedy: "Do your own clients send batches? If so, let them send each call by itself, \
            with its own key."
            .into(),
        condition: "To protect a batch as a whole, remove the route's \"profile\". A retry must \
            then repeat the IDs of its calls."
            .into(),
        ..Entry::default()
    })
}

pub(crate) fn ignored_key(method: &str) -> Entry {
    Entry {
        symptom: format!(
            "The key of a {method} request is ignored, because only POST and PATCH are protected."
        ),
        cost: "Each retry runs again.".into(),
        remedy: "Would a second run do harm? If so, send the request as a POST.".into(),
        condition: "If the API does not accept that, claim the key in the handler \
            (docs/guides/workers.md). No change is needed if the request only sets or deletes \
            state."
            .into(),
        ..Entry::default()
    }
}

fn misspelled_key(subject: Subject<'_>, header: &str) -> Option<Entry> {
    let settings = subject.settings;
    if settings.required || settings.reads_key_in(header) {
        return None;
    }

    let headers = list(settings.key_headers().map(HeaderName::as_str).chain(["NAME"]));
    let mut remedy = format!(
        "Do your own clients send that header, with a new value for each action and the same one \
         in each retry? If so, set headers = {headers} in the route's [[operation]], with the \
         header's name for NAME."
    );
    if settings.relies_on_forwarded_key() {
        remedy += " With a second header, your API must read its key from Idempotency-Key, or \
            a request that is sent again runs twice.";
    }
    Some(Entry {
        symptom: format!("A request had the header {header}, from which the policy reads no key."),
        cost: "It ran unprotected, so each retry runs again.".into(),
        remedy,
        condition: "Otherwise correct the client, or set required = true to refuse such requests."
            .into(),
        ..Entry::default()
    })
}

fn keyless_payment(subject: Subject<'_>, header: Option<&str>) -> Option<Entry> {
    let settings = subject.settings;
    let reads_header = header.is_some_and(|header| settings.reads_key_in(header));
    if !settings.money || settings.required || !settings.keys.natural.is_empty() || reads_header {
        return None;
    }

    let hint = header.map(|header| format!(", but had the header {header}")).unwrap_or_default();
    Some(Entry {
        symptom: format!("This operation moves money, and a request had no key{hint}."),
        cost: "It ran unprotected, so every retry pays again.".into(),
        remedy: "Do all of your own clients send a key? If so, set required = true in the route's \
            [[operation]], and a payment without one gets 400."
            .into(),
        condition: "If they send an ID instead that is new for each payment, and the same in each \
            retry, name its header in \"headers\", or its field in \"key_from\"."
            .into(),
        ..Entry::default()
    })
}

fn no_references(subject: Subject<'_>) -> Option<Entry> {
    subject.settings.lacks_references.then(|| Entry {
        symptom: "This operation moves money, and has no \"references\".".into(),
        cost: "After a crash, its client waits for an operator who cannot tell whose payment is \
            blocked. A search by order finds nothing."
            .into(),
        remedy: "Does a field of the request identify the order? If so, set references = \
            [\"/FIELD\"] in the route's [[operation]]. Every admin can read that field."
            .into(),
        condition: "Name no card number or secret. For a form or a query, write \"form:FIELD\" or \
            \"query:FIELD\". If there is no such field, set references = []."
            .into(),
        ..Entry::default()
    })
}
