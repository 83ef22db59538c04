//! What the calls to providers show: which ones to disturb, which were repeated, and refunds.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use http::{Method, Request, Response};
use serde_json::Value;

use super::advice;
use super::body;
use super::pattern::PathPattern;
use crate::advice::headers::mentions;

/// Parts of the names of the headers and fields in which providers take a key.
const KEY_NAMES: [&str; 3] = ["idempoten", "paypal-request-id", "repeatability-request-id"];

/// Parts of the paths at which providers move money.
const MONEY_PATHS: [&str; 7] =
    ["capture", "charge", "payment_intents", "payments", "payout", "refund", "transfer"];

/// A request to a provider. It has credentials, so nothing may print it.
#[derive(Clone)]
pub(super) struct Call {
    port: u16,
    method: Method,
    path: String,
    pub(super) key: Option<String>,
    body: Value,
    /// The body of a successful reply.
    reply: Option<Value>,
}

impl Call {
    pub(super) fn new(port: u16, request: &Request<Bytes>) -> Self {
        let body = body::parse(request.body());
        let headers = request.headers().iter();
        let headers = headers.map(|(name, value)| (name.as_str(), value.to_str().ok()));
        let fields = body.as_object().into_iter().flatten();
        let fields = fields.map(|(name, value)| (name.as_str(), value.as_str()));
        let key = headers.chain(fields).find(|(name, _)| mentions(name, &KEY_NAMES));
        let key = key.and_then(|(_, key)| key).filter(|key| !key.is_empty()).map(str::to_owned);
        let path = request.uri().path().to_owned();
        Self { port, method: request.method().clone(), path, key, body, reply: None }
    }

    pub(super) fn with_reply(self, reply: &Response<Bytes>) -> Self {
        Self { reply: reply.status().is_success().then(|| body::parse(reply.body())), ..self }
    }

    pub(super) fn is_write(&self) -> bool {
        !self.method.is_safe()
    }

    fn took_effect(&self) -> bool {
        self.is_write() && self.reply.is_some()
    }

    /// Whether the provider has recognized this call, by its key or by a reference in its body.
    fn replays(&self, earlier: &Self) -> bool {
        let id = |call: &Self| call.reply.as_ref()?.get("id").cloned();
        self.shares_key_with(earlier)
            || (id(self).is_some() && id(self) == id(earlier))
            || (self.body == earlier.body && self.reply == earlier.reply)
    }

    fn shares_key_with(&self, other: &Self) -> bool {
        self.key.is_some() && self.key == other.key && self.path == other.path
    }

    /// A cancellation must address what `last` has created, or it may only free a reservation.
    fn undoes(&self, last: &Self) -> bool {
        let cancels = self.method == Method::DELETE || mentions(&self.path, &["cancel"]);
        mentions(&self.path, &["refund", "revers", "void"])
            || (cancels && self.path.starts_with(&last.path))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) port: u16,
    pub(super) method: Method,
    path: PathPattern,
}

impl Endpoint {
    fn common(one: &Call, other: &Call) -> Option<Self> {
        let path = PathPattern::common(&one.path, &other.path)?;
        let endpoint = Self { port: one.port, method: one.method.clone(), path };
        endpoint.matches(other).then_some(endpoint)
    }

    pub(super) fn matches(&self, call: &Call) -> bool {
        self.port == call.port && self.method == call.method && self.path.matches(&call.path)
    }

    /// The successful writes to it, without those that the provider has replayed.
    fn effects<'a>(&self, calls: &'a [Call]) -> Vec<&'a Call> {
        let mut effects = Vec::<&Call>::new();
        for call in calls.iter().filter(|call| call.took_effect() && self.matches(call)) {
            if !effects.iter().any(|earlier| call.replays(earlier)) {
                effects.push(call);
            }
        }
        effects
    }

    /// The member that differs between two writes to it with one key.
    fn changed_member(&self, calls: &[Call]) -> Option<String> {
        let writes = || calls.iter().filter(|call| call.is_write() && self.matches(call));
        writes().find_map(|call| {
            let first = writes().find(|first| first.shares_key_with(call))?;
            body::difference(&first.body, &call.body)
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

/// One call of a clean request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
    /// Its place among the request's calls to that endpoint, from 1.
    pub(super) ordinal: usize,
}

/// A call that was made again in another form.
pub(super) struct Repetition {
    pub(super) detail: String,
    pub(super) advice: &'static str,
    /// Whether it is wrong even if every count is right.
    pub(super) is_mistake: bool,
}

/// The calls that every clean request makes.
pub(super) struct CleanCalls {
    pub(super) targets: Vec<Target>,
    pub(super) sample: Vec<Call>,
}

impl CleanCalls {
    /// Pairs the calls of two requests. That leaves out what only a new process does, such as
    /// fetching a token, and does not depend on the order of concurrent calls.
    pub(super) fn common(mut earlier: Vec<Call>, sample: Vec<Call>) -> Self {
        let mut targets = Vec::<Target>::new();
        for call in &sample {
            let pairs = earlier.iter().enumerate();
            let closest = pairs
                .filter_map(|(index, other)| Some((index, Endpoint::common(call, other)?)))
                .min_by_key(|(_, endpoint)| endpoint.path.wildcards());
            let Some((index, endpoint)) = closest else { continue };
            earlier.remove(index);

            let ordinal = 1 + targets.iter().filter(|other| other.endpoint == endpoint).count();
            let mut name = endpoint.to_string();
            let namesakes = targets.iter().filter(|other| other.endpoint.to_string() == name);
            if let count @ 1.. = namesakes.count() {
                name = format!("{name} #{}", count + 1);
            }
            targets.push(Target { name, endpoint, ordinal });
        }
        Self { targets, sample }
    }

    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.targets.iter().filter(|target| target.ordinal == 1).map(|target| &target.endpoint)
    }

    pub(super) fn is_usual(&self, call: &Call) -> bool {
        self.endpoints().any(|endpoint| endpoint.matches(call))
    }

    /// Whether providers have acted, and have accepted no other call that could undo that.
    pub(super) fn rules_out_refund(&self, calls: &[Call]) -> bool {
        let mut effects = calls.iter().filter(|call| call.took_effect()).peekable();
        effects.peek().is_some() && effects.all(|call| self.is_usual(call))
    }

    /// How many refunds providers have accepted, apart from those of a clean request.
    pub(super) fn refunds(&self, calls: &[Call]) -> usize {
        let mut last_usual = None;
        let mut refunds = Vec::<&Call>::new();
        for call in calls.iter().filter(|call| call.took_effect()) {
            if self.is_usual(call) {
                last_usual = Some(call);
            } else if last_usual.is_some_and(|last| call.undoes(last))
                && !refunds.iter().any(|earlier| call.shares_key_with(earlier))
            {
                refunds.push(call);
            }
        }
        refunds.len()
    }

    /// Whether there are refunds, and no endpoint has had more effects than that.
    pub(super) fn is_refunded(&self, calls: &[Call]) -> bool {
        let refunds = self.refunds(calls);
        refunds > 0 && self.endpoints().all(|endpoint| endpoint.effects(calls).len() <= refunds)
    }

    /// Whether a charge was refunded, and no new one has taken its place.
    pub(super) fn lacks_new_charge(&self, calls: &[Call]) -> bool {
        let refunds = self.refunds(calls);
        refunds > 0 && self.endpoints().all(|endpoint| self.surplus(endpoint, calls) < refunds)
    }

    fn surplus(&self, endpoint: &Endpoint, calls: &[Call]) -> usize {
        endpoint.effects(calls).len().saturating_sub(endpoint.effects(&self.sample).len())
    }

    /// The worst repetition among a scenario's calls.
    pub(super) fn repetition(&self, calls: &[Call]) -> Option<Repetition> {
        let found = self.endpoints().filter_map(|endpoint| self.repetition_at(endpoint, calls));
        found.max_by_key(|repetition| repetition.is_mistake)
    }

    fn repetition_at(&self, endpoint: &Endpoint, calls: &[Call]) -> Option<Repetition> {
        let repetition = |how: &str, advice, is_mistake| {
            let detail = format!("{endpoint} was repeated {how}");
            Some(Repetition { detail, advice, is_mistake })
        };
        if let Some(member) = endpoint.changed_member(calls)
            && endpoint.changed_member(&self.sample).is_none()
        {
            let how = format!("with another body: {member} differs");
            return repetition(&how, advice::OTHER_BODY, true);
        }

        // A refund makes room for a new charge, under a new key.
        let refunds = self.refunds(calls);
        let has_acted_again = self.surplus(endpoint, calls) > refunds;
        let keys = |calls: &[Call]| {
            let effects = calls.iter().filter(|call| call.took_effect() && endpoint.matches(call));
            BTreeSet::from_iter(effects.filter_map(|call| call.key.as_deref())).len()
        };
        if keys(calls) > keys(&self.sample) + refunds {
            // Libraries also invent keys for harmless calls, so the counts decide about those.
            let moves_money = endpoint.path.mentions(&MONEY_PATHS);
            repetition("with another key", advice::OTHER_KEY, has_acted_again && moves_money)
        } else if has_acted_again {
            // It may only have fetched a token or a quote, so the counts decide.
            repetition("without a key", advice::NO_KEY, false)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has a path, a key or `-`, a body and the ID in the reply.
    fn calls(lines: &[&str]) -> Vec<Call> {
        let call = |line: &&str| {
            let words = Vec::from_iter(line.split(' '));
            let request = Request::post(words[0])
                .header("idempotency-key", words[1].trim_matches('-'))
                .body(Bytes::from(words[2].to_owned()));
            let reply = Response::new(Bytes::from(format!(r#"{{"id":"{}"}}"#, words[3])));
            Call::new(1, &request.unwrap()).with_reply(&reply)
        };
        lines.iter().map(call).collect()
    }

    #[test]
    fn targets_have_neither_ids_nor_credentials_nor_calls_of_a_new_process() {
        let mail = "/bot12:AAf3/sendMessage?key=secret - a=1 1";
        let pay = "/v1/pay - a=1 1";
        let first = calls(&["/v1/token - a=1 1", mail, pay, pay, "/v1/pay/x/capture - a=1 1"]);
        let second = calls(&[pay, pay, "/v1/pay/y/capture - a=1 1", mail]);
        let targets = CleanCalls::common(first, second).targets;
        assert_eq!(
            Vec::from_iter(targets.iter().map(|target| &target.name)),
            ["POST /v1/pay", "POST /v1/pay #2", "POST /v1/pay/*/capture", "POST /*/sendMessage"]
        );
    }

    #[test]
    fn secret_that_looks_like_a_word_is_not_shown() {
        for secret in ["opensesame", "pay-tulip-horse", "x7q", "v123456"] {
            let line = format!("/v1/{secret}/payment_intents - a=1 1");
            let clean = CleanCalls::common(calls(&[&line]), calls(&[&line]));
            assert_eq!(clean.targets[0].name, "POST /v1/*/payment_intents");
        }
    }

    #[test]
    fn repeated_call_is_a_mistake_if_a_provider_would_refuse_it_or_has_charged_again() {
        let charge = "/charges k a=1 1";
        let quote = "/quotes q a=1 q";
        let clean = CleanCalls::common(calls(&[quote, charge]), calls(&[quote, charge]));
        for (lines, expected) in [
            (&[charge, charge][..], None),
            (&[quote, "/quotes new a=1 2"], Some((advice::OTHER_KEY, false))),
            (&[charge, "/refunds r a=1 r", "/charges new a=1 2"], None),
            (&[charge, "/charges k a=2 1"], Some((advice::OTHER_BODY, true))),
            (&[charge, "/charges new a=1 2"], Some((advice::OTHER_KEY, true))),
            (&[charge, "/charges new a=1 1"], Some((advice::OTHER_KEY, false))),
            (&["/charges - a=1 1", "/charges - a=1 2"], Some((advice::NO_KEY, false))),
        ] {
            let found = clean.repetition(&calls(lines));
            assert_eq!(found.map(|found| (found.advice, found.is_mistake)), expected, "{lines:?}");
        }
    }

    #[test]
    fn refund_must_undo_every_charge() {
        let usual = ["/seats s a=1 s", "/pay k a=1 1"];
        let clean = CleanCalls::common(calls(&usual), calls(&usual));
        for (further, expected) in [
            (&["/refunds r a=1 r"][..], true),
            (&["/pay/1/cancel - a=1 1"], true),
            (&["/seats/s/cancel - a=1 s"], false),
            (&["/mail - a=1 m"], false),
            (&["/pay new a=1 2", "/refunds r a=1 r", "/refunds r a=1 r"], false),
        ] {
            let all = calls(&[&usual[..], further].concat());
            assert_eq!(clean.is_refunded(&all), expected, "{further:?}");
        }
    }
}
