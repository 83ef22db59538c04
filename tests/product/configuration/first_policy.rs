//! The first policy and its variants, before an API whose credentials are more than a user's ID.

mod advice;
mod advised_lines;
mod api;
mod findings;
mod jobs;
mod own_keys;
mod recipes;
mod report;
mod signs;

use http::Method;

use self::api::Api;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::{admin, initial_policy};

type Header<'a> = (&'a str, &'a str);

const LIVE: Header<'_> = ("authorization", "Bearer live");
const TEST: Header<'_> = ("authorization", "Bearer test");
const REFRESHED: Header<'_> = ("authorization", "Bearer refreshed");

/// Names callers by their ID alone, which does not fit this API.
const BY_ID: &str = "[auth.forward]\nurl = '/v1/me'\ncaller = 'json:/id'\ntenant = 'app'\n\
    from = ['header:Authorization', 'cookie:sessionid']\ncache = '0s'\ntimeout = '30s'\n\
    [defaults]\nscope = 'account'\non_unknown = 'expire'\n";

/// The first TOML block that contains `text`, on the page that adapts the policy.
fn taught(text: &str) -> &'static str {
    block(include_str!("../../../docs/guides/first-policy.md"), text)
}

fn block(page: &'static str, text: &str) -> &'static str {
    let starts = page.split("```toml\n").skip(1);
    let mut blocks = starts.map(|rest| rest.split_once("```").unwrap().0);
    blocks.find(|block| block.contains(text)).unwrap()
}

/// The policy of `policy init`, reordered to end in `[defaults]`, followed by `more`.
fn first_policy(more: &str) -> String {
    let policy = initial_policy(&["--money", "POST /v1/payments", "--reference", "/order_id"]);
    let (defaults, payments) = policy.split_at(policy.find("[[operation]]").unwrap());
    [payments, defaults, more.trim_start_matches("[defaults]")].concat()
}

/// An API key of the policy, beside which an unlisted one gets 401.
fn listed_api_key() -> String {
    crate::support::policy::policy(&["app"], "")
}

fn with_admin(policy: &str) -> String {
    admin("ops", "operator") + policy
}

async fn start(policy: &str) -> (Api, Cluster) {
    let api = Api::start().await;
    let cluster = Setup::single(with_admin(policy), api.address).start().await;
    (api, cluster)
}

async fn post(cluster: &Cluster, target: &str, key: &str, headers: &[Header<'_>]) -> HttpResponse {
    let headers = [headers, &[("idempotency-key", key)]].concat();
    send(cluster.gateway(0), Method::POST, target, &headers, "{}").await.unwrap()
}
