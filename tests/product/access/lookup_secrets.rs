//! Warnings about reconciler secrets that a node cannot read.

use std::fs;

use crate::support::cluster::Setup;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

const LOOKUP: &str = r#"
[[operation]]
match = "POST /orders"
forward = { key = "derived" }
[operation.reconcile]
url = "http://127.0.0.1:9/orders?key={upstream_key}"
headers = { Authorization = "Bearer {secret:lookup-token}" }
found = { "/state" = "paid" }
"#;

#[test]
fn checking_or_applying_a_policy_names_the_secret_that_a_node_lacks() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &(admin("ops", "operator") + LOOKUP));
        let mut setup = Setup::single(policy, upstream.address);
        "[reconciler]\nsecrets_dir = \"secrets\"\n".clone_into(&mut setup.gateway);
        let mut cluster = setup.prepare();
        let secrets = cluster.folder.path().join("secrets");
        fs::create_dir(&secrets).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        let api = cluster.api(0);
        for is_missing in [true, false] {
            for command in [
                "config check 1.toml policy.toml".to_owned(),
                format!("policy check policy.toml --api {api}"),
                format!("policy apply policy.toml --api {api}"),
                "policy apply policy.toml --config 1.toml".to_owned(),
            ] {
                let output = cluster.cli(&format!("{command} --json")).await.unwrap();
                let warns = output.contains(r#"node 1 cannot read the secret \"lookup-token\""#);
                assert_eq!(warns, is_missing, "{command}: {output}");
            }
            fs::write(secrets.join("lookup-token"), "token").unwrap();
        }
    });
}
