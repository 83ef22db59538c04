//! A case for each entry of the catalogue: what causes it, and where it must have lines.

use std::collections::BTreeSet;

use serde_json::Value;

use super::paste::gateway_setting;
use super::shop::Shop;
use super::verify;
use super::worlds::{Kind, World};
use crate::configuration::first_policy::findings::{AS_LIVE, line};
use crate::configuration::first_policy::{Header, first_policy};

const SYMPTOMS_SOURCE: &str = include_str!("../../../../../src/service/advice/symptom.rs");
const PROBED_SOURCE: &str = include_str!("../../../../../src/service/advice/probed.rs");

/// The entries of `verify`, and how their texts begin.
pub(super) const PROBED: [(&str, &str); 8] = [
    ("not_admitted", "The API accepts this request"),
    ("other_error", "The client gets oncegate's error"),
    ("renewed_cookie", "The auth endpoint sets a cookie"),
    ("replayed", "This request got the first"),
    ("shared_keys", "The second caller got"),
    ("leaked", "The API refuses this request"),
    ("undeclared_proxy", "A proxy sends this error"),
    ("unread_key_header", "The API does not recognize a key"),
];

/// What every entry that may admit a login must name.
const FOR_LOGINS: [&str; 3] = ["\"tenant\"", "max_snapshot = \"0B\"", "protect = false"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Advice {
    None,
    Text,
    Lines,
}

/// Each variant of `Symptom`, with the code, the path and the advice of its plainest case.
const SYMPTOMS: [(&str, &str, &str, Advice); 22] = [
    ("StoredRefusal", "stored-refusal", "/locked", Advice::Lines),
    ("RoutineRetryAfter", "routine-retry-after", "/limited", Advice::None),
    ("BufferedStream", "buffered-stream", "/chat", Advice::Lines),
    ("LongStream", "long-stream", "/feed", Advice::Lines),
    ("SlowResponse", "slow-response", "/slow", Advice::Lines),
    ("LargeRequest", "large-request", "/import", Advice::Lines),
    ("LargeStoredRequest", "large-request", "/resumed", Advice::Text),
    ("OversizedRequest", "large-request", "/upload", Advice::Text),
    ("LargeResponse", "large-response", "/export", Advice::Lines),
    ("OversizedResponse", "large-response", "/archive", Advice::Text),
    ("JsonRpcId", "json-rpc-id", "/rpc", Advice::Lines),
    ("KeyedBatch", "keyed-batch", "/batch", Advice::Text),
    ("IgnoredKey", "ignored-key", "/messages", Advice::Text),
    ("MisspelledKey", "misspelled-key", "/typo", Advice::Lines),
    ("UnlistedCredential", "unlisted-credential", "/login", Advice::Lines),
    ("NoReferences", "no-references", "/refunds", Advice::Lines),
    ("StoredCredential", "stored-credential", "/login", Advice::Lines),
    ("KeylessPayment", "keyless-payment", "/donations", Advice::Lines),
    ("LostCookie", "lost-cookie", "/signin", Advice::Text),
    ("Unrouted", "stored-no-route", "/deployed", Advice::Lines),
    ("Rerouted", "stored-reroute", "/regional", Advice::Lines),
    ("OtherCredential", "other-credential", "/resigned", Advice::Text),
];

/// No world has workers, so `jobs` applies the lines of this one.
const OF_WORKERS: &str = "KeyCollision";

pub(super) struct Case {
    pub(super) code: &'static str,
    pub(super) path: &'static str,
    pub(super) advice: Advice,
    /// The headers of a stranger who causes it, in place of a user.
    pub(super) stranger: Option<&'static [Header<'static>]>,
    /// Whether it shows only once other advice has admitted guests.
    pub(super) needs_guests: bool,
}

/// The entries that the product has. The catalogue is private, so they are read from its source.
pub(super) fn catalogue() -> BTreeSet<&'static str> {
    let name = |text: &'static str| text.split([' ', ',', '(']).next().unwrap();
    let variants = SYMPTOMS_SOURCE.lines().filter_map(|line| line.strip_prefix("    "));
    let variants = variants.filter(|line| line.starts_with(char::is_uppercase));
    let functions = PROBED_SOURCE.lines().filter_map(|line| line.strip_prefix("pub(crate) fn "));
    variants.chain(functions).map(name).collect()
}

pub(super) fn covered() -> BTreeSet<&'static str> {
    let symptoms = SYMPTOMS.map(|(name, ..)| name).into_iter().chain([OF_WORKERS]);
    symptoms.chain(PROBED.map(|(name, _)| name)).collect()
}

pub(super) fn of_traffic(world: &World) -> Vec<Case> {
    let case =
        |code, path, advice| Case { code, path, advice, stranger: None, needs_guests: false };
    let unlisted = |path, headers, has_lines| {
        let advice = match (world.kind.delegates(), has_lines) {
            (false, _) => Advice::None,
            (true, false) => Advice::Text,
            (true, true) => Advice::Lines,
        };
        Case { stranger: Some(headers), ..case("unlisted-credential", path, advice) }
    };
    let admits_guests =
        world.kind == Kind::Rotating || (world.kind == Kind::Stable && !world.has_sessions);
    let extends_from = matches!(world.kind, Kind::Rotating | Kind::Forward) && !world.is_crowded;

    let mut cases = Vec::from_iter(SYMPTOMS.map(|(symptom, code, path, advice)| match symptom {
        "UnlistedCredential" => unlisted(path, &[], admits_guests),
        "StoredCredential" => {
            let advice = if admits_guests { advice } else { Advice::None };
            Case { stranger: Some(&[]), needs_guests: true, ..case(code, path, advice) }
        }
        "OtherCredential" if world.kind != Kind::Rotating => case(code, path, Advice::None),
        _ => case(code, path, advice),
    }));
    cases.push(case("stored-reroute", "/replica", Advice::Lines));
    // After an effect, these routes send what a rule would take for their refusal.
    cases.push(case("stored-no-route", "/vanished", Advice::Text));
    cases.push(case("stored-reroute", "/silent", Advice::Text));
    cases.push(unlisted("/balanced", &[("cookie", "balancer=0")], extends_from));
    cases.push(unlisted("/signed", &[("x-signature", "0")], extends_from));
    if world.is_crowded {
        cases.push(unlisted("/account", &[("cookie", "session=ann")], false));
        cases.push(case("json-rpc-id", "/paypal", Advice::Text));
        // An operation for `/v1/{id}` would take `/v1/pay` from its own.
        cases.push(case("large-response", "/v1/7", Advice::Lines));
    }
    cases
}

impl Case {
    pub(super) fn method(&self) -> http::Method {
        if self.code == "ignored-key" { http::Method::PUT } else { http::Method::POST }
    }

    /// Its route and code, as the gateway lists them.
    pub(super) fn name(&self) -> String {
        format!("{} {} {}", self.method(), self.path.replace('7', "{id}"), self.code)
    }

    /// How the gateway's first entry for it differs from the expected one.
    pub(super) fn check(&self, entry: Option<&Value>) -> Vec<String> {
        let given = match entry {
            None => Advice::None,
            Some(entry) if entry["lines"].is_null() => Advice::Text,
            Some(_) => Advice::Lines,
        };
        let mut faults = Vec::new();
        if given != self.advice {
            faults.push(format!("the advice has {given:?}, and not {:?}", self.advice));
        }

        if let Some(entry) = entry.filter(|_| self.code == "unlisted-credential") {
            let fields = ["symptom", "remedy", "condition"];
            let text = fields.map(|field| entry[field].as_str().unwrap()).concat();
            let sent = self.stranger.unwrap().iter().map(|(name, value)| match *name {
                "cookie" => format!("cookie:{}", value.split_once('=').unwrap().0),
                name => format!("header:{name}"),
            });
            let lacking = sent.chain(FOR_LOGINS.map(str::to_owned)).filter(|it| !text.contains(it));
            faults.extend(lacking.map(|words| format!("the advice does not name {words}")));
        }
        faults
    }
}

/// Makes `verify` print each entry about callers that the world can have.
pub(super) fn verify_arguments(world: &World) -> Vec<String> {
    let mut arguments = Vec::new();
    let mut signed_out = String::new();
    for (name, value) in world.credential("ann", 0) {
        arguments.push(format!("--header={name}: {value}"));
        signed_out += &format!("{name}:\n");
    }
    for (name, value) in world.credential("bob", 0) {
        arguments.push(format!("--second-caller={name}: {value}"));
    }

    for variant in ["X-Workspace: other\nX-Timestamp: 2\nX-Request-Id: 2", "X-Signature: revoked"] {
        arguments.push(format!("--variant={variant}"));
    }
    for rest in ["", "X-Signature: 0", "X-Signature: revoked", "Cookie: session=ann"] {
        arguments.push(format!("--variant={signed_out}{rest}"));
    }
    arguments
}

/// These lines do not depend on the kind of authentication, so `verify` prints them once.
pub(super) async fn key_header_cure(shop: &Shop) -> String {
    let policy = first_policy(
        "[[operation]]\nmatch = 'POST /own'\nheaders = ['X-Own-Key', 'Idempotency-Key']\n\
         on_unknown = 'takeover'\ndownstream = [{ idempotent = true }]",
    );
    let count = format!("--count=ls {} | wc -l", shop.own_orders().display());
    let report = verify(shop.address, &policy, "/own", &[AS_LIVE, &count]).await;
    line(&report, "key in idempotency-key", "ran twice")["cure"].as_str().unwrap().to_owned()
}

/// `verify` prints this constant only before a real proxy, as the test with nginx shows.
pub(super) fn proxy_setting() -> String {
    gateway_setting(&PROBED_SOURCE[PROBED_SOURCE.find("--set ").unwrap()..]).unwrap()
}
