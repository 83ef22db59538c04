//! The tokens that only the API can check, and the policies that the manual teaches for them.

use serde_json::json;

use super::feature::{Action, Setting};
use super::intent::TENANTS;
use super::plan::Plan;
use super::wire::Response;

/// The route of the API that names a token's user.
pub(super) const ENDPOINT: &str = "/v1/me";

const PREFIX: &str = "Token of-";
const REFRESHED: &str = ".refreshed";

pub(super) fn token(user: &str, is_refreshed: bool) -> String {
    format!("{PREFIX}{user}{}", if is_refreshed { REFRESHED } else { "" })
}

/// Whether the attempts of one intent can have different tokens.
pub(super) fn are_refreshed(plan: &Plan) -> bool {
    plan.sets(Setting::Rotating) || plan.sets(Setting::ForwardAuth)
}

/// The response of [`ENDPOINT`]. Ann and Bob have the same `id`, and differ in their `kind`.
pub(super) fn describe_user(token: Option<&str>) -> Response {
    let Some(user) = token.and_then(|token| token.strip_prefix(PREFIX)) else {
        return Response::json(401, &json!({ "error": "unknown token" }));
    };
    let user = user.trim_end_matches(REFRESHED);
    Response::json(200, &json!({ "name": user, "id": 7, "kind": kind(user) }))
}

/// The `credential` of a user's records under forward auth.
pub(super) fn caller_name(plan: &Plan, user: &str) -> String {
    if has_caller_list(plan) {
        format!("caller:{}", json!({ "/id": "7", "/kind": kind(user) }))
    } else {
        format!("caller:{user}")
    }
}

pub(super) fn auth_table(plan: &Plan) -> String {
    let tenant = TENANTS[0];
    if plan.sets(Setting::ForwardAuth) {
        let caller =
            if has_caller_list(plan) { "['json:/kind', 'json:/id']" } else { "'json:/name'" };
        return format!(
            "[auth.forward]\ntenant = '{tenant}'\nurl = '{ENDPOINT}'\ncaller = {caller}\n"
        );
    }
    let mode = if plan.sets(Setting::Rotating) { "rotating" } else { "stable" };
    let from = format!("from = ['header:{}']", header(plan));
    format!("[auth.passthrough]\ntenant = '{tenant}'\ncredentials = '{mode}'\n{from}\n")
}

/// The header of the tokens. Rotating passthrough may not read that of other tenants' API keys.
pub(super) fn header(plan: &Plan) -> &'static str {
    let is_rotating = plan.sets(Setting::Rotating) && !plan.sets(Setting::ForwardAuth);
    if is_rotating { "x-token" } else { "authorization" }
}

fn kind(user: &str) -> &'static str {
    if user == "ann" { "person" } else { "service" }
}

/// The previous release reads only one member.
fn has_caller_list(plan: &Plan) -> bool {
    !plan.does(Action::Upgrade)
}
