//! Profiles: named defaults for key handling and responses.
//!
//! Each follows a payment provider's public documentation or draft 07 of the Idempotency-Key
//! convention. Settings in the operation or `[defaults]` override the profile.

use http::StatusCode;
use protocol::Millis;

use super::natural::KeyFields;
use crate::config::syntax::section::{Located, Section};
use crate::config::{Field, KeyScope, OperationSettings, Source};
use crate::problem::{ErrorBody, Style};
use crate::protocols::Protocol;

/// The default retention, which covers client retry windows.
const DAY: Millis = Millis::from_secs(86_400);

/// The name of the profile for incoming webhooks.
pub(crate) const WEBHOOK: &str = "webhook";

/// The name of the profile for GraphQL endpoints.
pub(crate) const GRAPHQL: &str = "graphql";

/// The name of the profile for JSON-RPC endpoints.
pub(crate) const JSON_RPC: &str = "json-rpc";

/// The response to a retry of a completed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayMode {
    /// The original response.
    Snapshot,
    /// The newest revision of the outcome.
    Latest,
    /// `409 replay-redirect` with the resource's `Location`, or the original response if it has
    /// none.
    Redirect,
    /// The original response, marked stale if a newer revision exists.
    SnapshotFreshness,
}

impl ReplayMode {
    /// The configuration value of each mode.
    const WORDS: [(&'static str, Self); 4] = [
        ("snapshot", Self::Snapshot),
        ("latest", Self::Latest),
        ("redirect", Self::Redirect),
        ("snapshot+freshness", Self::SnapshotFreshness),
    ];

    /// The mode's configuration value.
    pub fn name(self) -> &'static str {
        let word = Self::WORDS.iter().find(|(_, mode)| *mode == self);
        word.map_or("snapshot", |(word, _)| word)
    }
}

/// A set of defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The convention, with problem+json.
    Default,
    /// Stripe-compatible behavior.
    Stripe,
    /// Adyen-compatible behavior.
    Adyen,
    /// PayPal-compatible behavior.
    Paypal,
    /// Strict draft-ietf-httpapi-idempotency-key-header-07 behavior.
    Draft07,
    /// GraphQL endpoints.
    Graphql,
    /// MCP, A2A and other JSON-RPC endpoints.
    JsonRpc,
    /// The server actions of Next.js.
    Nextjs,
    /// Incoming webhooks.
    Webhook,
}

/// A profile's default values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preset {
    pub(crate) profile: Profile,
    /// The key header, in lowercase.
    pub(crate) header: &'static str,
    /// Maximum key length in bytes.
    pub(crate) key_max: usize,
    /// Whether a key must be an RFC 9651 String, in quotes.
    pub(crate) quoted_keys: bool,
    /// Whether responses echo the key.
    pub(crate) echo_key: bool,
    /// The key scope.
    pub(crate) scope: KeyScope,
    /// `None` if the provider has no single retention, so the policy must set one.
    pub(crate) retention: Option<Millis>,
    replay: ReplayMode,
    style: Style,
}

impl Profile {
    /// The configuration value of each profile.
    const WORDS: [(&'static str, Self); 9] = [
        ("default", Self::Default),
        ("stripe", Self::Stripe),
        ("adyen", Self::Adyen),
        ("paypal", Self::Paypal),
        ("draft-07", Self::Draft07),
        (GRAPHQL, Self::Graphql),
        (JSON_RPC, Self::JsonRpc),
        ("nextjs", Self::Nextjs),
        (WEBHOOK, Self::Webhook),
    ];

    /// Defines the defaults of every profile.
    pub(super) fn preset(self) -> Preset {
        let default = Preset {
            profile: self,
            header: "idempotency-key",
            key_max: 255,
            quoted_keys: false,
            echo_key: false,
            scope: KeyScope::Route,
            retention: Some(DAY),
            replay: ReplayMode::Snapshot,
            style: Style::DEFAULT,
        };
        let style = |errors| Style { errors, ..Style::DEFAULT };
        match self {
            Self::Default | Self::Graphql | Self::JsonRpc | Self::Nextjs => default,
            // Senders redeliver for several days.
            Self::Webhook => Preset { retention: Some(DAY.times(7)), ..default },
            Self::Stripe => Preset {
                echo_key: true,
                scope: KeyScope::Account,
                style: Style {
                    errors: ErrorBody::Stripe,
                    mismatch_status: StatusCode::BAD_REQUEST,
                },
                ..default
            },
            Self::Adyen => Preset {
                key_max: 64,
                echo_key: true,
                scope: KeyScope::Account,
                retention: Some(DAY.times(7)),
                style: style(ErrorBody::Adyen),
                ..default
            },
            Self::Paypal => Preset {
                header: "paypal-request-id",
                key_max: 108,
                retention: None,
                replay: ReplayMode::Latest,
                style: style(ErrorBody::Paypal),
                ..default
            },
            Self::Draft07 => Preset { quoted_keys: true, retention: None, ..default },
        }
    }

    /// The protocol that it selects.
    pub(super) fn protocol(self) -> Protocol {
        match self {
            Self::Graphql => Protocol::Graphql,
            Self::JsonRpc => Protocol::JsonRpc,
            Self::Nextjs => Protocol::ServerAction,
            Self::Default
            | Self::Stripe
            | Self::Adyen
            | Self::Paypal
            | Self::Draft07
            | Self::Webhook => Protocol::Http,
        }
    }

    /// The profile's configuration value.
    pub fn name(self) -> &'static str {
        let word = Self::WORDS.iter().find(|(_, profile)| *profile == self);
        word.map_or("default", |(word, _)| word)
    }
}

/// The defaults of the operation's profile.
pub(super) fn preset(section: &Section<'_>) -> Option<Preset> {
    let profile = section.choice("profile", &Profile::WORDS);
    Some(section.effective("profile", profile, Profile::Default)?.value.preset())
}

/// Warns where the `stripe` profile would behave differently from Stripe. The account headers are
/// not scoped by default, because that would rename existing keys.
pub(super) fn lint_stripe(section: &Section<'_>, operation: &OperationSettings) {
    if operation.profile != Profile::Stripe {
        return;
    }
    let [account, context] = ["stripe-account", "stripe-context"].map(|header| {
        operation.scope_by.iter().any(|it| it.header().is_some_and(|name| name == header))
    });
    if account != context || !section.has("scope_by") {
        let message = "Stripe clients select an account with Stripe-Account or Stripe-Context; \
                       list both in \"scope_by\" (\"header:Stripe-Context\") so that accounts do \
                       not share keys, or set it to [] if your API reads neither";
        let at = section.place(if section.has("scope_by") { "scope_by" } else { "profile" });
        section.findings.warn(&at, "stripe-context", message);
    }
    if operation.route.as_ref().is_some_and(|route| route.path().starts_with("/v2/")) {
        let message = "the \"stripe\" profile follows Stripe's API v1 and replays failures; \
                       clients of API v2 expect a failed request to execute again";
        section.findings.warn(&section.place("match"), "stripe-v2", message);
    }
}

/// Warns if keys are read from GraphQL operations without the profile that finds them all.
pub(super) fn lint_graphql(section: &Section<'_>, key_from: &[Source]) {
    let is_variable =
        |it: &Field| matches!(it, Field::Json(it) if it.to_string().starts_with("/variables/"));
    if key_from.iter().filter_map(Source::field).any(is_variable)
        && !section.is_text("profile", GRAPHQL)
    {
        let message = "a key in a GraphQL batch or upload is ignored, and a persisted query's \
                       first error is stored; set \"profile\" = \"graphql\"";
        section.findings.warn(&section.place("key_from"), "graphql-profile", message);
    }
}

/// Warns if keys are read from JSON-RPC calls without the profile that can replay them.
pub(super) fn lint_json_rpc(section: &Section<'_>, key_from: &[Source]) {
    let is_parameter = |it: &Source| it.to_string().starts_with("json:/params/");
    if key_from.iter().any(is_parameter) && !section.is_text("profile", JSON_RPC) {
        let message = "the retry of a JSON-RPC call has a new \"id\", which its replay must carry; \
                       set \"profile\" = \"json-rpc\"";
        section.findings.warn(&section.place("key_from"), "json-rpc-profile", message);
    }
}

/// Warns if a webhook's key is the form field with which Mollie names a payment, not an event.
pub(super) fn lint_resource_id(section: &Section<'_>, keys: &KeyFields) {
    for (setting, fields) in [("natural_key", &keys.natural), ("key_from", &keys.client)] {
        if matches!(&fields[..], [Source::Field(Field::Form(name))] if name == "id")
            && section.is_text("profile", WEBHOOK)
        {
            let message = "if \"form:id\" names a resource, as Mollie's does, every later event of \
                           that resource is lost, such as a payment's refund; set \"protect\" = \
                           false, and claim each change in the handler";
            section.findings.warn(&section.place(setting), "resource-id", message);
        }
    }
}

/// Reports a missing retention for a profile without a default.
pub(super) fn needs_retention(section: &Section<'_>, profile: Profile) {
    let message =
        format!("the profile \"{}\" has no default \"retention\"; set one", profile.name());
    section.findings.error(&section.place("profile"), "profile-retention", message);
}

/// Reads the error response format.
pub(crate) fn style(section: &Section<'_>, preset: Preset) -> Option<Style> {
    let preset = preset.style;
    let words = ErrorBody::ALL.map(|body| (body.name(), body));
    let errors = section.choice("error_body", &words);
    let errors = section.effective("error_body", errors, preset.errors);
    let status = section.number("mismatch_status", 400..=499);
    let preset_status = u64::from(preset.mismatch_status.as_u16());
    let mismatch_status = match section.effective("mismatch_status", status, preset_status)?.value {
        400 => StatusCode::BAD_REQUEST,
        422 => StatusCode::UNPROCESSABLE_ENTITY,
        _ => {
            section.wrong_value("mismatch_status", "must be 422 or 400");
            return None;
        }
    };
    Some(Style { errors: errors?.value, mismatch_status })
}

/// Reads the replay mode. An operation's `money` overrides `[defaults]` and the profile, but not an
/// explicit mode. It forbids `latest`, because a payment's response must not change on retry.
pub(crate) fn replay(
    section: &Section<'_>,
    preset: Preset,
    money: &Located<bool>,
) -> Option<ReplayMode> {
    let preset = if money.value { ReplayMode::Snapshot } else { preset.replay };
    let given = section.choice("replay", &ReplayMode::WORDS);
    let effective = section.effective("replay", given, preset)?;
    if money.value && money.own && !effective.own {
        return Some(ReplayMode::Snapshot);
    }
    if money.value && effective.value == ReplayMode::Latest {
        let label = &section.label;
        let message =
            format!("{label}: \"replay\" = \"latest\" is not allowed when \"money\" is true");
        section.findings.error(&effective.at, "money-replay", message);
        return None;
    }
    Some(effective.value)
}
