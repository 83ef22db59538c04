//! The cookies of known products. A final `*` matches the rest of a name.

use super::Role;

/// Sessions whose names have no word of the table.
const SESSIONS: &[&str] = &[
    ".ASPXAUTH*",
    ".AspNet.ApplicationCookie*",
    ".AspNet.Cookies*",
    ".AspNetCore.Cookies*",
    "ASPSESSIONID*",
    "CAKEPHP",
    "CFID",
    "CFTOKEN",
    "JSESSIONID*",
    "OCSESSID",
    "PHPSESSID",
    "PrestaShop-*",
    "SESS*",
    "SSESS*",
];

/// Load balancers and CDNs set these on any response, and so between two attempts.
const TRANSIT: &[&str] = &[
    "ARRAffinity*",
    "AWSALB*",
    "AWSELB",
    "AWSELBCORS",
    "ApplicationGatewayAffinity*",
    "BIGipServer*",
    "GCLB",
    "INGRESSCOOKIE",
    "__cf_bm",
    "__cflb",
    "_abck",
    "_cfuvid",
    "ak_bmsc",
    "aws-waf-token",
    "bm_sv",
    "bm_sz",
    "cf_clearance",
    "datadome",
    "incap_ses_*",
];

/// Analytics, consent banners and preferences. A wrong entry would hide a session.
const ROUTINE: &[&str] = &[
    "AMP_*",
    "CookieConsent*",
    "Optanon*",
    "__hssc",
    "__hstc",
    "__stripe_*",
    "__utm*",
    "_clck",
    "_clsk",
    "_dd_s",
    "_fbc",
    "_fbp",
    "_ga",
    "_ga_*",
    "_gat",
    "_gat_*",
    "_gcl_*",
    "_gid",
    "_hj*",
    "_pk_*",
    "_uetsid",
    "_uetvid",
    "ai_session",
    "ai_user",
    "ajs_*",
    "amplitude_*",
    "analytics_session_id*",
    "crisp-client*",
    "django_language",
    "hubspotutk",
    "intercom-*",
    "lang",
    "language",
    "locale",
    "optimizely*",
    "rl_anonymous_id",
    "rl_session",
    "rl_user_id",
    "s_sess",
    "sbjs_*",
    "theme",
    "timezone",
];

/// Whether a cookie names the caller or its account.
pub(super) fn is_session(name: &str) -> bool {
    let has_word = || matches!(Role::of_cookie(name), Some(Role::Credential | Role::Account));
    is_listed(SESSIONS, name) || (has_word() && !is_routine(name))
}

/// Whether a cookie is known to identify nobody to the API.
pub(super) fn is_routine(name: &str) -> bool {
    is_listed(ROUTINE, name)
        || is_transit(name)
        || Role::of_cookie(name) == Some(Role::ForgeryToken)
}

/// Whether a cookie belongs to a load balancer or a CDN.
pub(super) fn is_transit(name: &str) -> bool {
    is_listed(TRANSIT, name)
}

pub(super) fn is_listed(patterns: &[&str], name: &str) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *pattern,
    })
}
