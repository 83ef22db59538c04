//! Reads one `[[operation]]`, falling back to `[defaults]`.

pub(super) mod aliases;
pub(super) mod body_rules;
pub(super) mod callers;
pub(super) mod echo;
mod effect_rules;
pub(super) mod fingerprint;
pub(super) mod former_names;
pub(super) mod lint;
pub(super) mod natural;
pub(super) mod profile;
pub(super) mod redelivery;
pub(crate) mod references;
pub(super) mod resume;
pub(super) mod scope_by;
pub(super) mod settings;
pub(super) mod stored;
pub(super) mod timing;
pub(super) mod unknown;
pub(super) mod variant_lint;

use std::ops::RangeInclusive;

use bytesize::ByteSize;
use http::{HeaderName, StatusCode};
use protocol::Millis;
use protocol::lease::LEASE_MIN;
use protocol::record::Retention;

use self::body_rules::BodyRules;
use self::echo::EchoHeaders;
use self::lint::{Budget, Downstream, Draft, UnknownText};
use self::natural::KeyFields;
use self::profile::Preset;
use super::policy::{route_lists, services};
use super::syntax::section::{Located, Section};
use super::{
    Callers, Forward, Isolate, KeyForwarding, KeyScope, Mode, OperationSettings, Profile,
    Redelivery, ResponseTiming, Route, SettingsDigest, UnknownRule, reconcile,
};

/// Upper bound on `key_max`, so that record names fit in memory.
pub(crate) const KEY_MAX: u64 = 1024;

/// Default downstream key length limit, matching most payment APIs.
const DOWNSTREAM_KEY_MAX: u64 = 255;

/// Maximum execution time. Longer work belongs in a queue.
pub(crate) const EXECUTION_MAX: Millis = Millis::from_secs(86_400);

/// Maximum retention: ten years, to cover bookkeeping requirements.
const RETENTION_MAX: Millis = Millis::from_secs(10 * 366 * 86_400);

/// Default downstream retention.
const DOWNSTREAM_RETENTION: Millis = Millis::from_secs(86_400);

/// Maximum stored body size. The body must fit in one log entry.
pub(crate) const SNAPSHOT_MAX: ByteSize = ByteSize::mib(1);

/// Maximum attempts in a retry budget.
const ATTEMPTS_MAX: u64 = 1000;

/// Valid execution times.
const EXECUTION: RangeInclusive<Millis> = Millis::new(1)..=EXECUTION_MAX;

/// Valid retention periods.
const RETENTION: RangeInclusive<Millis> = Millis::new(1)..=RETENTION_MAX;

/// Minimum response timeout. It must cover committing a claim and an outcome over the slowest
/// cross-region link.
const RESPONSE_TIMEOUT_MIN: Millis = Millis::new(1000);

/// Headers that have a standard meaning, are hop-by-hop, or are set by the gateway.
const RESERVED: [&str; 28] = [
    "accept-encoding",
    "authorization",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "cookie",
    "date",
    "expect",
    "forwarded",
    "host",
    "idempotency-attempt",
    "idempotency-expires",
    "idempotency-fence",
    "idempotency-outcome",
    "idempotency-status",
    "idempotent-replayed",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
];

/// Reads an operation that the policy lists.
pub(super) fn listed(section: &mut Section<'_>) -> Option<OperationSettings> {
    if route_lists::reject_list(section) {
        return None;
    }
    let matched = section.require("match", section.own_text("match"));
    let name = section.own_text("name");
    let text = name.as_ref().or(matched.as_ref()).map_or("", |text| text.value);
    // The routes of a list keep one label, so that an error in their settings is reported once.
    if !route_lists::is_entry(section) {
        section.label = format!("operation \"{text}\"");
    }
    let route = matched.as_ref().and_then(|matched| match Route::parse(matched.value) {
        Ok(route) => {
            route.check_segments(section.findings, &matched.at);
            Some(route)
        }
        Err(error) => {
            let message = format!("\"match\" {error}");
            section.findings.error(&matched.at, "wrong-value", message);
            None
        }
    });
    if let (Some(name), Some(matched)) = (&name, &matched) {
        lint::operation_name(section, name, matched.value);
    }
    let service = services::name(section, "service");
    let aliases = aliases::read(section, route.as_ref());
    let settings = read(section, services::qualify(service, text.to_owned()), route);
    let resume = resume::read_options(section);
    let settings = settings.filter(|it| it.route.is_some()).map(|it| combine(section, it, resume));
    let is_exempt = is_exempt(section);
    section.finish();
    settings.map(|it| OperationSettings {
        service: service.map(str::to_owned),
        is_exempt,
        aliases,
        ..it
    })
}

/// Reads `protect`. An exempt operation must not have settings that suggest protection.
fn is_exempt(section: &Section<'_>) -> bool {
    const ALLOWED: [&str; 6] = ["error_body", "forward", "match", "name", "protect", "service"];
    let is_exempt = section.flag("protect").is_some_and(|protect| !protect.value);
    for (name, at, _) in section.entries().filter(|it| is_exempt && !ALLOWED.contains(&it.0)) {
        let message =
            format!("{name:?} has no effect with \"protect\" = false; remove one of them");
        section.findings.error(&at, "wrong-value", message);
    }
    is_exempt
}

/// Reads the settings of every route that the policy does not list, from `[defaults]`.
pub(super) fn unlisted(section: &Section<'_>) -> Option<OperationSettings> {
    let settings = read(section, String::new(), None);
    let resume = resume::read_options(section);
    let settings = settings.map(|it| combine(section, it, resume));
    section.finish();
    settings
}

/// Reads all settings before failing, to report errors together.
fn read(section: &Section<'_>, name: String, route: Option<Route>) -> Option<OperationSettings> {
    // These give the others their defaults. Reading goes on without them, or every later setting
    // would be reported as unknown.
    let (preset, money) = (profile::preset(section), section.flag("money"));
    let money = section.effective("money", money, false);
    let has_defaults = preset.is_some() && money.is_some();
    let preset = preset.unwrap_or(Profile::Default.preset());
    let money = money.unwrap_or(Located { value: false, at: section.at.clone(), own: false });

    // Which record a request has.
    let keys = KeyFields::read(section);
    let natural = keys.as_ref().is_some_and(|keys| !keys.natural.is_empty());
    let required = section.effective("required", section.flag("required"), false);
    let headers = key_headers(section, preset);
    let (isolate, scope) = (isolate(section), scope(section, preset, natural));
    let scope_by = scope_by::scope_by(section);
    let callers = Callers::read(section);
    let fingerprint = fingerprint::rules(section, headers.as_deref());
    let ignored = fingerprint::ignored(section);

    // How it runs.
    let mode = mode(section);
    let forward = forward(section);
    tenant_header_is_apart(section, forward.as_ref(), headers.as_deref());
    let derived_key = forward.as_ref().is_some_and(Forward::derives_key);
    let draft = draft(section, preset, &money, natural, derived_key).filter(|_| has_defaults);
    if let Some(draft) = &draft {
        lint::check(section, draft);
    }
    lint::takeover_of_other_bodies(section, draft.as_ref(), fingerprint.as_ref());
    let answer_within = answer_within(section);
    let timing = ResponseTiming::read(section, answer_within, draft.as_ref());

    // What is stored, and what its client gets.
    let is_webhook = preset.profile == Profile::Webhook;
    let store = stored::statuses(section, draft.as_ref(), natural, is_webhook);
    let store_headers = stored::headers(section);
    let body_rules = BodyRules::read(section);
    let max_snapshot = section.size("max_snapshot", SNAPSHOT_MAX);
    let max_snapshot = section.effective("max_snapshot", max_snapshot, ByteSize::kib(64));
    let replay = profile::replay(section, preset, &money);
    let style = profile::style(section, preset);
    let indeterminate_status = indeterminate_status(section);
    let stream = section.effective("stream", section.flag("stream"), false);
    let compress = section.effective("compress", section.flag("compress"), false);
    let echo = EchoHeaders::read(section);
    let redelivery = Redelivery::read(section);

    // How its outcome is found later.
    let approval = section.effective("second_approval", section.flag("second_approval"), false);
    let references = references::read(section);
    let listed = references.as_deref().unwrap_or_default();
    let reconcile = reconcile::read(section, listed);
    let searched_fields = references::with_parameters(listed, route.as_ref());
    let names_order = !searched_fields.is_empty() || section.has("natural_key");

    let (draft, headers, forward, keys) = (draft?, headers?, forward?, keys?);
    // The strict profile would refuse the bare keys that clients send in the fallback header.
    let has_usual_header = headers == ["idempotency-key"] && !preset.quoted_keys;
    Some(OperationSettings {
        on_unknown: UnknownRule::read(section, &draft, forward.key, route.is_some()),
        name,
        route,
        required: required?.value,
        mode: mode?,
        keys,
        headers,
        has_fallback_header: has_usual_header && !section.has("headers"),
        key_max: draft.key_max.as_ref().map_or(draft.downstream_key_max(), |max| max.value),
        lease: draft.lease.value,
        answer_within: answer_within?,
        max_execution: draft.max_execution.value,
        idempotent_downstream: draft.idempotent(),
        retention: draft.retention.value,
        retention_min: draft.retention_min(),
        fingerprint: fingerprint?,
        ignored,
        store: store?,
        store_headers: store_headers?,
        body_rules,
        max_snapshot: max_snapshot?.value,
        indeterminate_status: indeterminate_status?,
        forward,
        isolate: isolate?,
        scope: scope?,
        scope_by: scope_by?,
        callers,
        profile: preset.profile,
        quoted_keys: preset.quoted_keys,
        echo_key: preset.echo_key,
        style: style?,
        replay: replay?,
        money: money.value,
        second_approval: approval?.value,
        stream: stream?.value,
        timing: timing?,
        compress: compress?.value,
        echo,
        redelivery,
        lacks_references: money.value && !section.has("references") && !names_order,
        references: references?,
        searched_fields,
        reconcile,
        aliases: Vec::new(),
        former_names: None,
        is_exempt: false,
        service: None,
        digest: SettingsDigest::UNKNOWN,
    })
}

/// Adds `on_unknown = "resume"`, which depends on the other settings, and checks how they combine.
fn combine(
    section: &Section<'_>,
    mut settings: OperationSettings,
    options: resume::Options,
) -> OperationSettings {
    if let Some(resume) = resume::read(section, &settings, options) {
        settings.on_unknown = UnknownRule::Resume(resume);
    }
    if settings.lacks_journal() {
        settings.reconcile = None;
    }

    profile::lint_stripe(section, &settings);
    profile::lint_graphql(section, &settings.keys.client);
    profile::lint_json_rpc(section, &settings.keys.client);
    profile::lint_resource_id(section, &settings.keys);
    natural::lint_form_redirect(section, &settings);
    lint::several_key_headers(section, &settings);
    settings
}

fn isolate(section: &Section<'_>) -> Option<Isolate> {
    let choices = [("tenant", Isolate::Tenant), ("credential", Isolate::Credential)];
    let isolate =
        section.effective("isolate", section.choice("isolate", &choices), Isolate::Tenant);
    Some(isolate?.value)
}

/// Reads the key scope. A natural key identifies an entity that several operations may each act on
/// once, so it never inherits account scope from the profile or `[defaults]`.
fn scope(section: &Section<'_>, preset: Preset, natural: bool) -> Option<KeyScope> {
    let choices = [("route", KeyScope::Route), ("account", KeyScope::Account)];
    let scope = section.choice("scope", &choices);
    let effective = section.effective("scope", scope, preset.scope)?;
    Some(if natural && !effective.own { KeyScope::Route } else { effective.value })
}

/// Reads the settings to lint. Returns `None` if any is invalid, so that rules never report on a
/// substituted value.
fn draft(
    section: &Section<'_>,
    preset: Preset,
    money: &Located<bool>,
    natural: bool,
    derived_key: bool,
) -> Option<Draft> {
    let short = section.effective("short_retention", section.flag("short_retention"), false);
    let on_unknown = unknown_text(section, money);
    let lease = section.duration("lease", LEASE_MIN..=EXECUTION_MAX);
    let lease = section.effective("lease", lease, Millis::from_secs(10));
    let max_execution = section.duration("max_execution", EXECUTION);
    let max_execution = section.effective("max_execution", max_execution, Millis::from_secs(60));
    let key_max = section.number("key_max", 1..=KEY_MAX);
    let key_max_unread = key_max.is_none() && section.has("key_max");
    let retention = retention(section, preset, money);
    let downstream = downstream(section);
    let budget = budget(section);
    if key_max_unread {
        return None;
    }
    Some(Draft {
        money: money.value,
        short_retention: short?.value,
        on_unknown: on_unknown?,
        lease: lease?,
        max_execution: max_execution?,
        key_max: key_max.map(|max| max.map(|max| max as usize)),
        key_max_default: preset.key_max,
        natural,
        // A natural key cannot be sent verbatim in a header.
        derived_key: derived_key || natural,
        retention: retention?,
        downstream: downstream?,
        budget: budget?,
    })
}

/// Reads `on_unknown`. An operation's `money` overrides an inherited takeover, but not an explicit
/// one.
fn unknown_text(section: &Section<'_>, money: &Located<bool>) -> Option<Located<UnknownText>> {
    let choices = [
        ("fail_closed", UnknownText::FailClosed),
        ("takeover", UnknownText::Takeover),
        ("resume", UnknownText::Resume),
        ("expire", UnknownText::Expire),
    ];
    let given = section.choice("on_unknown", &choices);
    let effective = section.effective("on_unknown", given, UnknownText::FailClosed)?;
    let outranked = money.value && money.own && !effective.own;
    Some(if outranked { effective.map(|_| UnknownText::FailClosed) } else { effective })
}

/// Reads `retention`. An operation's `money` raises an inherited value, but not an explicit one.
fn retention(
    section: &Section<'_>,
    preset: Preset,
    money: &Located<bool>,
) -> Option<Located<Retention>> {
    if section.is_text("retention", "forever") {
        return section.text("retention").map(|text| text.map(|_| Retention::Forever));
    }
    let by_money = money.value.then_some(lint::MONEY_RETENTION);
    let given = section.duration("retention", RETENTION);
    let Some(preset) = by_money.or(preset.retention) else {
        if !section.has("retention") {
            profile::needs_retention(section, preset.profile);
        }
        return Some(given?.map(Retention::For));
    };
    let effective = section.effective("retention", given, preset)?;
    let outranked = money.value && money.own && !effective.own;
    let effective = if outranked { effective.map(|given| given.max(preset)) } else { effective };
    Some(effective.map(Retention::For))
}

fn downstream(section: &Section<'_>) -> Option<Vec<Downstream>> {
    let Some(tables) = section.tables("downstream", "\"downstream\"", None) else {
        return (!section.has("downstream")).then(Vec::new);
    };
    let mut all = Vec::with_capacity(tables.len());
    for table in tables {
        let idempotent = table.effective("idempotent", table.flag("idempotent"), false);
        let retention = table.duration("retention", RETENTION);
        let retention = table.effective("retention", retention, DOWNSTREAM_RETENTION);
        let key_max = table.number("key_max", 1..=KEY_MAX);
        let key_max = table.effective("key_max", key_max, DOWNSTREAM_KEY_MAX);
        table.finish();
        all.push(idempotent.zip(retention).zip(key_max).map(
            |((idempotent, retention), key_max)| Downstream {
                idempotent: idempotent.value,
                retention: retention.value,
                key_max: key_max.value as usize,
            },
        ));
    }
    all.into_iter().collect()
}

fn budget(section: &Section<'_>) -> Option<Budget> {
    let default = Budget { attempts: 8, max_backoff: Millis::from_secs(3600) };
    let Some(table) = section.table("retry_budget") else {
        return (!section.has("retry_budget")).then_some(default);
    };
    let attempts = table.number("attempts", 1..=ATTEMPTS_MAX);
    let attempts = table.effective("attempts", attempts, default.attempts);
    let max_backoff = table.duration("max_backoff", EXECUTION);
    let max_backoff = table.effective("max_backoff", max_backoff, default.max_backoff);
    table.finish();
    Some(Budget { attempts: attempts?.value, max_backoff: max_backoff?.value })
}

fn key_headers(section: &Section<'_>, preset: Preset) -> Option<Vec<HeaderName>> {
    let default = || vec![HeaderName::from_static(preset.header)];
    let Some(texts) = section.exact_names("headers") else {
        return (!section.has("headers")).then(default);
    };
    let mut names = Vec::with_capacity(texts.len());
    for text in &texts {
        let name = text.value.parse::<HeaderName>().ok();
        match name.filter(is_free_header) {
            Some(name) => names.push(name),
            None => {
                let message = format!("\"{}\" cannot be used as a key header", text.value);
                section.findings.error(&text.at, "forbidden-header", message);
            }
        }
    }
    if texts.is_empty() {
        section.wrong_value("headers", "must name at least one header");
    }
    (!names.is_empty()).then_some(names)
}

/// Checks that the tenant header, set by the gateway, is not a key header, set by the client.
fn tenant_header_is_apart(
    section: &Section<'_>,
    forward: Option<&Forward>,
    keys: Option<&[HeaderName]>,
) {
    const KEY: &str = "idempotency-key";
    let Some(name) = forward.and_then(|forward| forward.tenant_header.as_ref()) else { return };
    if name.as_str() == KEY || keys.is_some_and(|keys| keys.contains(name)) {
        let message = format!("\"tenant_header\" ({name}) must differ from the key headers");
        section.findings.error(&section.place("forward"), "forbidden-header", message);
    }
}

fn indeterminate_status(section: &Section<'_>) -> Option<StatusCode> {
    let status = section.number("indeterminate_status", 400..=599);
    match section.effective("indeterminate_status", status, 409)?.value {
        409 => Some(StatusCode::CONFLICT),
        503 => Some(StatusCode::SERVICE_UNAVAILABLE),
        _ => {
            section.wrong_value("indeterminate_status", "must be 409 or 503");
            None
        }
    }
}

fn answer_within(section: &Section<'_>) -> Option<Millis> {
    let within = section.duration("answer_within", RESPONSE_TIMEOUT_MIN..=EXECUTION_MAX);
    Some(section.effective("answer_within", within, Millis::from_secs(30))?.value)
}

fn mode(section: &Section<'_>) -> Option<Mode> {
    let modes = [("enforce", Mode::Enforce), ("shadow", Mode::Shadow)];
    let mode = section.choice("mode", &modes);
    Some(section.effective("mode", mode, Mode::Enforce)?.value)
}

fn forward(section: &Section<'_>) -> Option<Forward> {
    let default = Forward { key: KeyForwarding::Raw, tenant_header: None, authorization: true };
    let Some(table) = section.table("forward") else {
        return (!section.has("forward")).then_some(default);
    };
    let keys = [
        ("raw", KeyForwarding::Raw),
        ("derived", KeyForwarding::Derived),
        ("scoped", KeyForwarding::Scoped),
    ];
    let key = table.effective("key", table.choice("key", &keys), default.key);
    let kept = table.choice("authorization", &[("keep", true), ("remove", false)]);
    let kept = table.effective("authorization", kept, true);
    let tenant_header = table.text("tenant_header").map(|text| {
        let name = text.value.parse::<HeaderName>().ok();
        let usable = name.filter(is_free_header);
        if usable.is_none() {
            table.wrong_value("tenant_header", "must be a custom header, such as \"X-Tenant\"");
        }
        usable
    });
    table.finish();
    Some(Forward {
        key: key?.value,
        tenant_header: tenant_header.flatten(),
        authorization: kept?.value,
    })
}

/// Whether a header is not reserved.
pub(super) fn is_free_header(name: &HeaderName) -> bool {
    !RESERVED.contains(&name.as_str())
}
