//! Tests for profile defaults and overrides.

use crate::problem::{ErrorBody, Style};

use super::*;

fn read(text: &str) -> Arc<OperationSettings> {
    policy(text).unwrap().matching(&Method::POST, "/v1/x").settings.clone()
}

#[test]
fn without_a_profile_the_terms_are_those_of_the_convention() {
    for lines in ["", "profile = \"default\""] {
        let read = read(&operation(lines));
        assert_eq!(read.headers, ["idempotency-key"]);
        assert_eq!((read.key_max, read.quoted_keys, read.echo_key), (255, false, false));
        assert_eq!((read.scope, read.isolate), (KeyScope::Route, Isolate::Tenant));
        assert_eq!(read.retention, Retention::For(Millis::from_secs(86_400)));
        assert_eq!((read.replay, read.style), (ReplayMode::Snapshot, Style::DEFAULT));
        assert_eq!(read.style.mismatch_status, StatusCode::UNPROCESSABLE_ENTITY);
        assert_eq!(read.style.errors, ErrorBody::Problem);
    }
}

#[test]
fn a_profile_presets_what_its_provider_documents() {
    let week = "retention = \"7d\"\n";
    let paypal = read(&operation(&format!("profile = \"paypal\"\n{week}")));
    assert_eq!(paypal.headers, ["paypal-request-id"]);
    assert_eq!((paypal.key_max, paypal.quoted_keys), (108, false));
    assert_eq!(paypal.replay, ReplayMode::Latest);
    assert_eq!(paypal.style.errors, ErrorBody::Paypal);
    let draft = read(&operation(&format!("profile = \"draft-07\"\n{week}")));
    assert_eq!(draft.headers, ["idempotency-key"]);
    assert_eq!((draft.key_max, draft.quoted_keys), (255, true));
    assert_eq!((draft.replay, draft.style), (ReplayMode::Snapshot, Style::DEFAULT));
    for profile in [&paypal, &draft] {
        assert_eq!((profile.scope, profile.echo_key), (KeyScope::Route, false));
    }
}

#[test]
fn keys_belong_to_the_account_where_the_provider_has_it_so() {
    let days = |days: u64| Retention::For(Millis::from_secs(days * 86_400));
    let stripe = read(&operation("profile = \"stripe\""));
    assert_eq!((stripe.key_max, stripe.retention, stripe.scope), (255, days(1), KeyScope::Account));
    let style = Style { errors: ErrorBody::Stripe, mismatch_status: StatusCode::BAD_REQUEST };
    assert_eq!((stripe.style, stripe.echo_key), (style, true));
    let adyen = read(&operation("profile = \"adyen\""));
    assert_eq!((adyen.key_max, adyen.retention, adyen.scope), (64, days(7), KeyScope::Account));
    let style = Style { errors: ErrorBody::Adyen, ..Style::DEFAULT };
    assert_eq!((adyen.style, adyen.echo_key), (style, true));
    for profile in [stripe, adyen] {
        assert_eq!(profile.headers, ["idempotency-key"]);
        assert_eq!((profile.quoted_keys, profile.replay), (false, ReplayMode::Snapshot));
    }
    // Explicit settings override the profile.
    let own = read(&operation("profile = \"adyen\"\nscope = \"route\"\nretention = \"3d\""));
    assert_eq!((own.scope, own.retention), (KeyScope::Route, days(3)));
}

#[test]
fn a_profile_without_a_retention_needs_one() {
    for profile in ["paypal", "draft-07"] {
        let line = format!("profile = \"{profile}\"");
        let found = findings(&operation(&line));
        assert!(found.contains("policy.toml:3:11: error[profile-retention]"), "{found}");
        assert_refused(&format!("[defaults]\n{line}\n"), "profile-retention");
        // Retention can also come from `[defaults]` or `money`.
        let defaults = format!("[defaults]\nretention = \"2d\"\n{}", operation(&line));
        assert_eq!(read(&defaults).retention, Retention::For(Millis::from_secs(2 * 86_400)));
        let money = read(&operation(&format!("{line}\nmoney = true")));
        assert_eq!(money.retention, Retention::For(Millis::from_secs(7 * 86_400)));
    }
}

#[test]
fn money_never_replays_the_newest_state() {
    assert_refused(&operation("money = true\nreplay = \"latest\""), "money-replay");
    assert_refused("[defaults]\nmoney = true\nreplay = \"latest\"\n", "money-replay");
    let of = |text: &str| read(text).replay;
    assert_eq!(of(&operation("money = true\nprofile = \"paypal\"")), ReplayMode::Snapshot);
    let defaults = format!("[defaults]\nreplay = \"latest\"\n{}", operation("money = true"));
    assert_eq!(of(&defaults), ReplayMode::Snapshot);
    let redirect = operation("money = true\nreplay = \"redirect\"");
    assert_eq!(of(&redirect), ReplayMode::Redirect);
}

/// A payment operation must opt in to takeover explicitly.
#[test]
fn money_fails_closed_whatever_the_defaults_say() {
    let of = |text: &str| read(text).on_unknown;
    let downstream = "downstream = [{ idempotent = true, retention = \"30d\" }]\n";
    let defaults = format!("[defaults]\non_unknown = \"takeover\"\n{downstream}");
    let taken_over = UnknownRule::Takeover {
        downstream_retention: Millis::from_secs(30 * 86_400),
        by_client_key: true,
    };
    assert_eq!(of(&format!("{defaults}{}", operation(""))), taken_over);
    assert_eq!(of(&format!("{defaults}{}", operation("money = true"))), UnknownRule::FailClosed);
    let own = operation(&format!("money = true\non_unknown = \"takeover\"\n{downstream}"));
    assert_eq!(of(&own), taken_over);
    let alone = operation("money = true\non_unknown = \"takeover\"");
    assert_refused(&alone, "takeover-needs-idempotent-downstream");
}

#[test]
fn misspelled_profile_is_the_only_error() {
    let text = operation("profile = 'strype'\nretention = '30d'\nlease = '5s'");
    let refused = Policy::parse(Path::new("policy.toml"), &text).unwrap_err();
    assert_eq!(Vec::from_iter(refused.findings.iter().map(|it| it.rule)), ["wrong-value"]);
}

#[test]
fn a_style_is_one_of_few() {
    assert_refused(&operation("error_body = \"xml\""), "wrong-value");
    assert_refused(&operation("mismatch_status = 409"), "wrong-value");
    assert_refused(&operation("replay = \"newest\""), "wrong-value");
    assert_refused(&operation("profile = \"square\""), "wrong-value");
    let style = read(&operation("error_body = \"adyen\"\nmismatch_status = 400")).style;
    assert_eq!((style.errors, style.mismatch_status.as_u16()), (ErrorBody::Adyen, 400));
}

#[test]
fn the_stripe_profile_warns_about_account_headers_and_api_v2() {
    for (path, scope_by, expected) in [
        ("/v1/x", "", "stripe-context"),
        ("/v1/x", "scope_by = ['header:Stripe-Account']", "stripe-context"),
        ("/v1/x", "scope_by = ['header:Stripe-Account', 'header:Stripe-Context']", ""),
        ("/v2/x", "scope_by = []", "stripe-v2"),
    ] {
        let text = format!("[[operation]]\nmatch = 'POST {path}'\nprofile = 'stripe'\n{scope_by}");
        let (_, warnings) = Policy::parse(std::path::Path::new("policy.toml"), &text).unwrap();
        assert_eq!(warnings.iter().map(|it| it.rule).collect::<String>(), expected, "{text}");
    }
}

#[test]
fn the_webhook_profile_cannot_store_failures() {
    assert_refused(&operation("profile = 'webhook'\nstore = { 400 = 'store' }"), "forbidden-store");
}
