//! The advice for what traffic shows of callers' credentials.
//!
//! Anyone can send a header or a cookie, so its name appears only in what was seen. A credential
//! can be part of a record's name, and a wrong guess would run a retry again.

use super::ledger::Evidence;
use super::lines::{list, quoted};
use super::{Entry, Subject, callers, conditions};
use crate::config::Rotation;

const NONE_LISTED: &str = "A request with a key had none of the credentials in \"from\"";

/// A request got 401 that had the likely credentials `sent`.
pub(super) fn unlisted(subject: Subject<'_>, sent: &[String]) -> Option<Entry> {
    let sent = callers::unlisted(subject, sent)?;
    let mut entry = if sent.is_empty() { guest(subject) } else { stranger(subject, &sent) };
    entry.cost = "It gets 401, and never reaches the API.".into();
    entry.condition += conditions::for_changing_callers(subject.policy);
    entry.condition += conditions::FOR_LOGINS;
    Some(entry)
}

fn guest(subject: Subject<'_>) -> Entry {
    let mut remedy = format!(
        "Is this route for anonymous clients, and does \"from\" list every header and cookie by \
         which other clients sign in? If so, set tenant = {} in an [[operation]] for this route \
         alone. If it is a login, read the section on logins first.",
        quoted(callers::tenant(subject))
    );
    if !callers::may_admit_guests(subject) {
        remedy += " Under this policy, that is not safe by itself: such a client's retry could \
            run again, or the API relies on the gateway to verify its callers.";
    }
    Entry {
        symptom: format!("{NONE_LISTED}."),
        remedy,
        condition:
            "Their keys must be random. Callers with a credential that \"from\" lacks would count \
            as anonymous, and could get each other's responses."
                .into(),
        ..Entry::default()
    }
}

fn stranger(subject: Subject<'_>, sent: &[&String]) -> Entry {
    let consequence = match subject.policy.auth.rotation() {
        Some(Rotation::Stable | Rotation::Mixed) => "a retry in which it changes runs again",
        Some(Rotation::Rotating) => "a retry in which it changes or first appears gets 422",
        None => "the auth endpoint must not trust it",
    };
    let names = sent.iter().filter(|name| **name != callers::ALL_COOKIES || sent.len() == 1);
    let listed = callers::listed(subject.policy);
    let from = list(listed.iter().map(String::as_str).chain(["header:NAME"]));
    Entry {
        symptom: format!("{NONE_LISTED}, but had {}.", list(names)),
        remedy: format!(
            "Do your own clients sign in with one of these, and send the same value in each retry? \
             If so, set from = {from}, with its name for NAME, or with \"cookie:NAME\" for a \
             cookie."
        ),
        condition: format!(
            "List what identifies the caller in your API's code, because anyone can send such a \
             request. If you list anything else, {consequence}."
        ),
        ..Entry::default()
    }
}

/// A key came again with another credential.
pub(super) fn changed(subject: Subject<'_>) -> Option<Entry> {
    let rotation = subject.policy.auth.rotation();
    matches!(rotation, Some(Rotation::Rotating | Rotation::Mixed)).then(|| Entry {
        symptom: "A key came again with another credential, as when a client signs each attempt \
            anew, or has refreshed its token."
            .into(),
        cost: "That retry gets 422 key-reused instead of its result.".into(),
        remedy: "Do your own clients refresh their token between retries? If so, identify them by \
            something that lasts, with [auth.jwt] or [auth.forward]."
            .into(),
        condition: "If \"from\" lists a changing value that identifies nobody, remove that \
            instead. Under credentials = \"stable\", such a retry would run again. No change is \
            needed if another caller used the key."
            .into(),
        ..Entry::default()
    })
}

pub(super) fn lost_cookie(subject: Subject<'_>, status: u16, seen: Evidence<'_>) -> Option<Entry> {
    const BY_CLIENT: &str = "a client that gets Idempotent-Replayed: true from this route";

    seen.counts.statuses.get(&status).filter(|counts| counts.replayed > 0)?;
    let (remedy, condition) = if subject.settings.money {
        (
            format!(
                "Do clients need that cookie? If so, let {BY_CLIENT} sign in again, but never \
                 repeat the payment with a new key."
            ),
            "A new key would pay twice.",
        )
    } else {
        (
            format!(
                "Is a second run harmless, as with a login or a new basket? If so, let {BY_CLIENT} \
                 send its request again with a new key."
            ),
            "After a sign-up or an order, let the client sign in instead.",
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

/// A response for a guest was stored, and seems to hold a credential.
pub(super) fn stored(subject: Subject<'_>) -> Option<Entry> {
    // The symptom may be older than the policy.
    let has_guests = subject.settings.callers.anonymous_tenant().is_some()
        || subject.policy.auth.rotation() == Some(Rotation::Rotating);
    (has_guests && !subject.keeps_no_body()).then(|| Entry {
        symptom:
            "This route admits anonymous clients, and has stored a response with Cache-Control: \
            no-store, or with a member such as \"access_token\"."
                .into(),
        cost: "If that holds a credential, whoever repeats the request and its key gets it, even \
            after the password has changed."
            .into(),
        remedy: "Do its responses hold a secret? If so, set max_snapshot = \"0B\" in its \
            [[operation]], and a retry gets 409 response-not-replayable."
            .into(),
        condition: "Location and the headers in \"store_headers\" are stored even without a body. \
            Responses that are already stored stay until they expire, so revoke their tokens."
            .into(),
        ..Entry::default()
    })
}
