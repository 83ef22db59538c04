//! Rejects combinations of policy settings that are valid individually but unsafe together.

use protocol::Millis;
use protocol::derived::DERIVED_KEY_BYTES;
use protocol::fingerprint::Rules;
use protocol::record::Retention;

use crate::config::route::parse_unlisted;
use crate::config::syntax::diagnostic::Diagnostics;
use crate::config::syntax::duration::duration_text;
use crate::config::syntax::section::{Located, Section};
use crate::config::{KeyScope, OperationSettings, Route};

/// Minimum retention without `short_retention`. Clients may retry for a day.
const RETENTION_MIN: Millis = Millis::from_secs(86_400);

/// Default and minimum retention with `money`. Payment disputes take days to arrive.
pub(super) const MONEY_RETENTION: Millis = Millis::from_secs(7 * 86_400);

/// The configured `on_unknown` value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnknownText {
    FailClosed,
    Takeover,
    Resume,
    Expire,
}

/// One of an operation's downstreams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Downstream {
    pub(crate) idempotent: bool,
    pub(crate) retention: Millis,
    pub(crate) key_max: usize,
}

/// The client retry budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub(crate) attempts: u64,
    pub(crate) max_backoff: Millis,
}

impl Budget {
    /// The required retention: 1.5 times the maximum duration of all attempts.
    fn retention(&self) -> Millis {
        let longest = self.max_backoff.times(self.attempts);
        Millis::new(longest.times(3).get() / 2)
    }
}

/// The operation settings that the lint rules inspect.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) money: bool,
    pub(crate) short_retention: bool,
    pub(crate) on_unknown: Located<UnknownText>,
    pub(crate) lease: Located<Millis>,
    pub(crate) max_execution: Located<Millis>,
    pub(crate) key_max: Option<Located<usize>>,
    pub(super) key_max_default: usize,
    /// Whether the operation uses a natural key.
    pub(crate) natural: bool,
    /// Whether downstreams get a derived key and never see the client's.
    pub(crate) derived_key: bool,
    pub(crate) retention: Located<Retention>,
    pub(crate) downstream: Vec<Downstream>,
    pub(crate) budget: Budget,
}

impl Draft {
    /// Whether the upstream may be called twice: there are downstreams, and all of them are
    /// idempotent.
    pub(crate) fn idempotent(&self) -> bool {
        !self.downstream.is_empty() && self.downstream.iter().all(|it| it.idempotent)
    }

    /// The shortest downstream retention, or zero without downstreams.
    pub(crate) fn downstream_retention(&self) -> Millis {
        self.downstream.iter().map(|it| it.retention).min().unwrap_or(Millis::ZERO)
    }

    /// The maximum client key length that all downstreams accept, capped at the default.
    pub(super) fn downstream_key_max(&self) -> usize {
        let least = self.least_key_max().filter(|_| !self.derived_key);
        least.map_or(self.key_max_default, |least| least.min(self.key_max_default))
    }

    /// The smallest downstream `key_max`.
    fn least_key_max(&self) -> Option<usize> {
        self.downstream.iter().map(|it| it.key_max).min()
    }

    /// The shortest retention that the rules allow.
    pub(crate) fn retention_min(&self) -> Millis {
        let by_money = if self.money { MONEY_RETENTION } else { Millis::ZERO };
        let by_rule = if self.short_retention { Millis::new(1) } else { RETENTION_MIN };
        by_money.max(by_rule).max(self.budget.retention())
    }
}

/// Runs the lint rules on an operation.
pub(crate) fn check(section: &Section<'_>, draft: &Draft) {
    retention(section, draft);
    takeover(section, draft);
    let label = &section.label;
    if draft.max_execution.value < draft.lease.value {
        let at = if draft.max_execution.own { &draft.max_execution.at } else { &draft.lease.at };
        let message = format!(
            "{label}: \"max_execution\" ({}) must be at least \"lease\" ({})",
            duration_text(draft.max_execution.value),
            duration_text(draft.lease.value)
        );
        section.findings.error(at, "max-execution-under-lease", message);
    }
    key_lengths(section, draft);
}

/// Checks that forwarded keys, raw or derived, fit every downstream's limit.
fn key_lengths(section: &Section<'_>, draft: &Draft) {
    let (label, Some(least)) = (&section.label, draft.least_key_max()) else { return };
    if draft.derived_key {
        if least < DERIVED_KEY_BYTES {
            let message = format!(
                "{label}: a downstream's \"key_max\" is {least}, but derived keys need \
                 {DERIVED_KEY_BYTES} bytes"
            );
            let at = section.place("downstream");
            section.findings.error(&at, "derived-key-above-downstream", message);
        }
        return;
    }
    if let Some(key_max) = draft.key_max.as_ref().filter(|key_max| key_max.value > least) {
        let message = format!(
            "{label}: \"key_max\" ({}) exceeds the downstream limit of {least}",
            key_max.value
        );
        section.findings.error(&key_max.at, "key-max-above-downstream", message);
    }
}

fn retention(section: &Section<'_>, draft: &Draft) {
    let (label, at) = (&section.label, &draft.retention.at);
    let (given, text) = match draft.retention.value {
        Retention::For(span) => (span, duration_text(span)),
        Retention::Forever => (Millis::new(u64::MAX), "forever".to_owned()),
    };
    if draft.retention.value == Retention::Forever && !draft.natural {
        let message = format!(
            "{label}: \"retention\" = \"forever\" requires a \"natural_key\", because \
             client-generated keys would fill the cluster; set a duration"
        );
        section.findings.error(at, "forever-without-natural-key", message);
    }
    if draft.money && given < MONEY_RETENTION {
        let message = format!(
            "{label}: \"retention\" ({text}) must be at least {} where \"money\" is true",
            duration_text(MONEY_RETENTION)
        );
        section.findings.error(at, "money-retention", message);
    } else if given < RETENTION_MIN && !draft.short_retention {
        let message = format!(
            "{label}: \"retention\" ({text}) is under 24h, so keys may expire while clients retry; \
             increase it or set \"short_retention\" = true"
        );
        section.findings.error(at, "retention-under-24h", message);
    }
    let wanted = draft.budget.retention();
    if given < wanted {
        let message = format!(
            "{label}: \"retention\" ({text}) is under {}, one and a half times the retry budget \
             of {} attempts up to {} apart",
            duration_text(wanted),
            draft.budget.attempts,
            duration_text(draft.budget.max_backoff)
        );
        section.findings.error(at, "retention-under-retries", message);
    }
}

/// Warns that a takeover forwards the retry, which may differ in ignored fields. A downstream that
/// compares whole bodies would reject it even though the original executed.
pub(super) fn takeover_of_other_bodies(
    section: &Section<'_>,
    draft: Option<&Draft>,
    rules: Option<&Rules>,
) {
    let (Some(draft), Some(rules)) = (draft, rules) else { return };
    let leaves_out = !rules.ignored_places().is_empty() || rules.only_places().is_some();
    if draft.on_unknown.value == UnknownText::Takeover && leaves_out {
        let message = "\"on_unknown\" = \"takeover\" forwards the retry, which may differ in \
                       fields that \"fingerprint\" ignores; every downstream must ignore them too";
        section.findings.warn(&draft.on_unknown.at, "takeover-of-another-body", message);
    }
}

/// Warns that the API receives a key header other than `Idempotency-Key` only from the clients that
/// send it. Adding it would change the key under which the API knows a live request.
pub(super) fn several_key_headers(section: &Section<'_>, settings: &OperationSettings) {
    let Some(custom) = settings.headers.iter().find(|name| *name != "idempotency-key") else {
        return;
    };
    let has_choice = settings.headers.len() + settings.keys.client.len() > 1;
    if has_choice && settings.keys.natural.is_empty() && settings.relies_on_forwarded_key() {
        let message = format!(
            "the API receives {custom} only from clients that send it, so if it deduplicates by \
             that header, another client's request runs twice when it is sent again; make the API \
             read Idempotency-Key, which it always receives, or accept no other place for the key \
             than headers = [\"{custom}\"], with required = true"
        );
        section.findings.warn(&section.place("headers"), "several-key-headers", message);
    }
}

fn takeover(section: &Section<'_>, draft: &Draft) {
    if draft.on_unknown.value != UnknownText::Takeover {
        return;
    }
    let (label, at) = (&section.label, &draft.on_unknown.at);
    if !draft.idempotent() {
        let message = format!(
            "{label}: \"on_unknown\" = \"takeover\" runs the request again, so there must be a \
             \"downstream\", and each must have \"idempotent\" = true"
        );
        section.findings.error(at, "takeover-needs-idempotent-downstream", message);
        return;
    }
    // A takeover happens after the first lease, and requires another lease and execution to fit
    // within the downstream retention.
    let needed = draft.lease.value.times(2).plus(draft.max_execution.value);
    if draft.downstream_retention() < needed {
        let message = format!(
            "{label}: no takeover is ever possible: a downstream must remember the key for {}, two \
             leases and one \"max_execution\"",
            duration_text(needed)
        );
        section.findings.error(at, "takeover-never-possible", message);
    }
}

/// Rejects an invalid name, or one that denotes another route and would share its records.
pub(super) fn operation_name(section: &Section<'_>, name: &Located<&str>, matched: &str) {
    if !is_name(name.value) {
        section.wrong_value("name", &name_rule());
    }
    // A route may keep its former name when only its parameters are rewritten.
    let shape = |text| Route::parse(text).ok().map(|route| route.shape());
    let is_own =
        name.value == matched || shape(name.value).is_some_and(|it| Some(it) == shape(matched));
    if !is_own && parse_unlisted(name.value).is_some() {
        let message = format!("\"name\" refers to a different route, \"{}\"", name.value);
        section.findings.error(&name.at, "ambiguous-name", message);
    }
}

/// Maximum operation, tenant or credential name length in bytes. Record names embed them.
pub(crate) const NAME_MAX: usize = 128;

/// Whether this is a valid operation or tenant name.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_MAX && is_plain(name)
}

/// Whether a name can appear unescaped in headers, logs and command lines.
pub(crate) fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') && name.trim() == name
}

/// The error message for an invalid name, to follow the setting's name.
pub(crate) fn name_rule() -> String {
    format!("must be 1 to {NAME_MAX} bytes of visible ASCII, with spaces only inside")
}

/// Checks operations for conflicts with each other and with unlisted routes. Each operation is
/// paired with its source span.
pub(crate) fn between(
    diagnostics: &Diagnostics<'_>,
    operations: &[(std::ops::Range<usize>, &OperationSettings)],
    unlisted: Option<&OperationSettings>,
) {
    for (index, (at, operation)) in operations.iter().enumerate() {
        if let Some(unlisted) = unlisted {
            account_keys(diagnostics, at, operation, unlisted);
        }
        for (_, earlier) in &operations[..index] {
            if operation.name == earlier.name {
                let message = format!("two operations are named \"{}\"", operation.name);
                diagnostics.error(at, "duplicate", message);
            }
            let routes = operation.route.as_ref().zip(earlier.route.as_ref());
            if routes.is_some_and(|(route, other)| route.ambiguous_with(other)) {
                let message = format!(
                    "\"{}\" and \"{}\" match the same requests, and neither is more specific",
                    operation.name, earlier.name
                );
                diagnostics.error(at, "ambiguous-route", message);
            }
            account_keys(diagnostics, at, operation, earlier);
        }
    }
}

/// Warns if two account-scoped operations identify accounts differently and so share no keys.
fn account_keys(
    diagnostics: &Diagnostics<'_>,
    at: &std::ops::Range<usize>,
    operation: &OperationSettings,
    other: &OperationSettings,
) {
    let both = [operation, other].iter().all(|it| it.scope == KeyScope::Account);
    // A route parameter counts by its name, wherever its route has it.
    let fields =
        |it: &OperationSettings| Vec::from_iter(it.scope_by.iter().map(ToString::to_string));
    if both && (operation.isolate != other.isolate || fields(operation) != fields(other)) {
        let message = format!(
            "\"{}\" and {} use account scope but do not share keys, so one key can execute once \
             for each; give them the same \"isolate\" and \"scope_by\"",
            operation.name,
            match other.name.as_str() {
                "" => "unlisted routes".to_owned(),
                name => format!("\"{name}\""),
            }
        );
        diagnostics.warn(at, "account-keys-apart", message);
    }
}
