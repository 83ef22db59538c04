//! The recipe for an API that already deduplicates by a header of its own.

use std::fs;

use http::Response;
use tempfile::TempDir;

use super::findings::{AS_LIVE, line, verify};
use super::*;
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

fn recipe() -> String {
    first_policy(block(include_str!("../../../../docs/guides/own-keys.md"), "takeover"))
}

/// Each order is a file. It is named by the API's own key, if the request has one.
async fn shop() -> (Upstream, TempDir) {
    let api = Upstream::start().await;
    let orders = TempDir::new().unwrap();
    let folder = orders.path().to_owned();
    api.on("/v1/orders", move |number, request| {
        let key = request.headers.get("x-idempotency-key").map(|key| key.to_str().unwrap());
        let name = key.map_or_else(|| number.to_string(), str::to_owned);
        let is_new = fs::File::create_new(folder.join(&name)).is_ok();
        let status = if is_new && name == "lost" { 502 } else { 201 };
        Response::builder().status(status).body(whole(name)).unwrap()
    });
    (api, orders)
}

#[test]
fn retries_span_the_cutover_in_both_directions() {
    run(async {
        let (api, orders) = shop().await;
        let cluster = Setup::single(recipe(), api.address).start().await;
        let gateway = cluster.gateway(0);
        let order = async |address, key| {
            let headers = [LIVE, ("x-idempotency-key", key)];
            send(address, Method::POST, "/v1/orders", &headers, "{}").await.unwrap().text()
        };

        assert_eq!(order(api.address, "before").await, order(gateway, "before").await);
        assert_eq!(order(gateway, "after").await, order(api.address, "after").await);
        until("a retry takes over", async || order(gateway, "lost").await == "lost").await;
        assert_eq!(post(&cluster, "/v1/orders", "k", &[LIVE]).await.code(), "key-missing");
        assert_eq!(fs::read_dir(&orders).unwrap().count(), 3);
    });
}

#[test]
fn verify_finds_the_header_that_the_api_does_not_read() {
    run(async {
        let (api, orders) = shop().await;
        let policy = recipe().replace(r#"-Key"]"#, r#"-Key", "Idempotency-Key"]"#);
        let count = format!("--count=ls {} | wc -l", orders.path().display());
        let report = verify(api.address, &policy, "/v1/orders", &[AS_LIVE, &count]).await;

        line(&report, "key in x-idempotency-key", "ran once");
        let cure = line(&report, "key in idempotency-key", "ran twice")["cure"].as_str().unwrap();
        assert!(cure.ends_with("headers = [\"x-idempotency-key\"]\nrequired = true"), "{cure}");
        assert_eq!(report["passed"], false);
    });
}
