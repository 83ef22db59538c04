//! Large policies work in every command, and every command enforces the same limits.

use std::fs;
use std::path::Path;

use ::http::Method;
use cluster::meta::POLICY_BYTES_MAX;
use oncegate::config::Policy;
use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::http::{self, Order};
use crate::support::policy::{admin, api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const HOMES: &str = "homes = [{ name = \"eu\", shards = 2, prefer = \"eu-west\" }]\n";

/// Tenants with a home and a quota, five lines each.
fn tenants(count: usize) -> String {
    let settings = "home = \"eu\"\nquota = { keys = 1000 }\n";
    (0..count).map(|number| policy(&[&format!("t{number}")], settings)).collect()
}

#[test]
fn a_policy_of_50000_tenants_is_started_changed_backed_up_and_restored() {
    // A debug build needs seconds each time that it parses this policy.
    crate::support::run_within(std::time::Duration::from_secs(600), async {
        let upstream = Upstream::start().await;
        let small = HOMES.to_owned() + &admin("ops", "operator");
        let large = small.clone() + &tenants(50_000);
        let mut cluster = Setup::single(large.clone(), upstream.address).start().await;
        let (kept, revoked) = (Order::new("k").tenant("t49999"), Order::new("r").tenant("t25000"));
        let gateway = cluster.gateway(0);
        for order in [&kept, &revoked] {
            until("the key works", || async { order.post(gateway).await.status == 201 }).await;
        }

        let next = large.replace(&digest(&api_key("t25000")), &digest(&fresh_key()));
        fs::write(cluster.folder.path().join("next.toml"), &next).unwrap();
        let api = cluster.api(0);
        let applied = cluster.cli(&format!("policy apply next.toml --api {api}")).await.unwrap();
        assert!(applied.lines().count() == 2 && applied.contains("t25000"), "{applied}");
        until("the key is revoked", || async { revoked.post(gateway).await.status == 401 }).await;
        assert!(cluster.cli(&format!("policy show --api {api}")).await.unwrap().ends_with(&next));

        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        cluster.kill(0);
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        fs::write(cluster.folder.path().join("policy.toml"), small).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        until("the key replays", || async { kept.post(gateway).await.is_replay() }).await;
        assert_eq!(revoked.post(gateway).await.status, 401);
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn files_and_the_admin_api_enforce_the_same_limits() {
    run(async {
        let upstream = Upstream::start().await;
        let small = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(small.clone(), upstream.address).start().await;
        let (folder, api) = (cluster.folder.path(), cluster.api(0));
        let oversized = "#".repeat(POLICY_BYTES_MAX - small.len()) + "\n" + &small;
        fs::write(folder.join("big.toml"), &oversized).unwrap();
        for command in [
            "config check big.toml",
            "policy check big.toml --offline",
            "serve --config 1.toml --policy big.toml",
            "policy apply big.toml --config 1.toml",
            &format!("policy apply big.toml --api {api}"),
        ] {
            let error = cluster.cli(command).await.unwrap_err();
            assert!(error.contains("error[too-large]"), "{command}: {error}");
        }
        assert!(cluster.apply(0, &oversized, false).await.text().contains("error[too-large]"));

        let process = fs::read_to_string(folder.join("1.toml")).unwrap();
        for (id, region, setting) in [(1_u64 << 63, "eu", "id"), (2, &"r".repeat(1025), "region")] {
            let text = process.replace("id = 1", &format!("id = {id}")).replace("eu-west", region);
            fs::write(folder.join("bad.toml"), text).unwrap();
            let expected = format!("\"{setting}\" must be");
            assert!(cluster.cli("config check bad.toml").await.unwrap_err().contains(&expected));
            let body = json!({"id": id, "addr": cluster.gateway(0), "region": region}).to_string();
            let (path, headers) = ("/v1/admin/cluster/add-node", [("authorization", "Bearer ops")]);
            let response = http::send(api, Method::POST, path, &headers, body).await.unwrap();
            assert!(response.json()["detail"].as_str().unwrap().contains(&expected));
        }
    });
}

#[test]
fn a_mistake_in_every_tenant_gives_a_bounded_report() {
    let error = Policy::parse(Path::new("p"), &tenants(1500)).unwrap_err();
    assert_eq!(error.findings.len(), 1001);
    assert_eq!((error.findings[999].line, error.findings[999].column), (Some(4999), Some(8)));
    assert!(error.findings[1000].message.starts_with("500 more"));
}

#[test]
fn every_toml_spelling_of_tenants_gives_the_same_policy() {
    let parse = |text: &str| Policy::parse(Path::new("p"), text).map(|(it, _)| it.tenants);
    let plain = policy(&["a", "b"], "quota = { keys = 5 }\n");
    let expected = parse(&plain).unwrap();
    for text in [
        plain.replace('\n', "\r\n  "),
        format!("\u{feff}{plain}"),
        plain.replacen("[[tenant]]", "[[ \"tenant\" ]]", 1),
        policy(&["a", "b"], "[tenant.quota]\nkeys = 5"),
        policy(&["a", "b"], "[defaults]\n[tenant.quota]\nkeys = 5"),
    ] {
        assert_eq!(parse(&text).unwrap(), expected, "{text}");
    }
    assert!(parse(&policy(&["a", "a"], "")).is_err());
    assert!(parse(&format!("tenant = []\n{plain}")).is_err());
}
