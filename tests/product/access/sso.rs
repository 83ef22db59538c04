//! Single sign-on against a real OpenID Connect provider.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::access::audit::await_entry;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::{Admin, Scenario};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::proxy::{Kind, Proxy};
use crate::support::sso::{Provider, group};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// Starts a gateway whose API has TLS, with a new certificate in `server.pem` and `server.key`.
async fn gateway_with_tls(cluster: &mut Cluster) -> SocketAddr {
    let index = cluster.add_slot();
    let api = cluster.api(index);
    let folder = cluster.folder.path();
    let key = rcgen::KeyPair::generate().unwrap();
    let names = rcgen::CertificateParams::new([api.ip().to_string()]).unwrap();
    fs::write(folder.join("server.pem"), names.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(folder.join("server.key"), key.serialize_pem()).unwrap();

    let text = fs::read_to_string(folder.join("4.toml")).unwrap();
    let (shared, _) = text.split_once("[node]").unwrap();
    let (_, own) = text.split_once("[api]\n").unwrap();
    let tls = "tls = { cert_file = 'server.pem', key_file = 'server.key' }";
    fs::write(folder.join("4.toml"), format!("{shared}[api]\n{tls}\n{own}region = 'eu-west'\n"))
        .unwrap();

    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["gateway", "--config", "4.toml"]).stdout(Stdio::null()).stderr(Stdio::null());
    cluster.start_command(index, &mut command);
    let listing = format!("records list --api https://{api} --ca-file server.pem");
    until("the gateway has the policy", async || cluster.cli(&listing).await.is_ok()).await;
    api
}

/// Starts nginx before the three nodes. As by default, it does not pass on `Host`.
async fn proxy_with_tls(cluster: &Cluster) -> Proxy {
    let folder = cluster.folder.path().display();
    let nodes = String::from_iter((0..3).map(|node| format!("server {};", cluster.api(node))));
    let configure = |address| {
        vec![format!(
            "pid nginx.pid;
            events {{}}
            http {{
                upstream nodes {{ {nodes} }}
                server {{
                    listen {address} ssl;
                    ssl_certificate {folder}/server.pem;
                    ssl_certificate_key {folder}/server.key;
                    location /console {{ proxy_pass http://nodes; }}
                    location /v1/admin/ {{ proxy_pass http://nodes; }}
                }}
            }}"
        )]
    };
    Kind::Nginx.start(configure).await
}

#[test]
#[ignore = "needs Chromium, nginx and oidc-provider"]
fn users_sign_in_over_tls_through_any_node_and_see_only_their_tenants() {
    let browser = Scenario::find("sso.cjs");
    run(async {
        let provider = Provider::start().await;
        let upstream = Upstream::start().await;
        let admins = [
            admin("ops", "operator"),
            provider.settings(),
            group("platform", "viewer", &[]),
            group("team-a", "operator", &["a"]),
        ];
        let policy = policy(&["a", "b"], &admins.concat());
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        for (tenant, key) in [("a", "-key-of-a"), ("b", "key-of-b")] {
            let order = Order::new(key).tenant(tenant).path("/orders?status=504");
            order.deliver(cluster.gateway(0)).await;
        }
        until("both are queued", || async { ops.get("records").await["records"][1].is_object() })
            .await;

        let token = provider.token("ann", "team-a").await;
        fs::write(cluster.folder.path().join("token"), token).unwrap();
        let access = format!("--api {} --token-file token", cluster.api(1));
        let listed = cluster.cli(&format!("records list {access}")).await.unwrap();
        assert!(listed.contains("key-of-a") && !listed.contains("key-of-b"), "{listed}");
        let found = cluster.cli(&format!("records list --key -key-of-a {access}")).await.unwrap();
        assert_eq!(found, listed);
        let refusal = cluster.cli(&format!("policy show {access}")).await.unwrap_err();
        assert!(refusal.contains("limited to tenants"), "{refusal}");

        let gateway = gateway_with_tls(&mut cluster).await;
        let proxy = proxy_with_tls(&cluster).await;
        browser.run(&[provider.address(), gateway, proxy.address]).await;
    });
}

#[test]
#[ignore = "needs oidc-provider"]
fn audit_entries_have_the_providers_user_id() {
    run(async {
        let provider = Provider::start().await;
        let upstream = Upstream::start().await;
        let admins = [admin("ops", "operator"), provider.settings(), group("all", "operator", &[])];
        let text = policy(&["a"], &admins.concat());
        let cluster = Setup::single(text.clone(), upstream.address).start().await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        let ann = Admin(provider.token("ann", "all").await.leak(), cluster.api(0));
        let response = json!({ "status": 201 });
        let import =
            json!({ "tenant": "a", "operation": "POST /orders", "key": "k", "response": response });
        for (route, body, action) in [
            ("records/import", import, "record.import"),
            ("records/erase", json!({ "tenant": "a", "reason": "asked" }), "record.erase"),
            ("policy", json!({ "policy": text + "# changed" }), "policy.apply"),
        ] {
            let response = ann.post(route, &body).await;
            assert!(response.status.is_success(), "{response:?}");
            let query = format!("action={action}&by=sso:ann@example.com");
            assert_eq!(await_entry(ops, &query, "succeeded").await["details"]["user_id"], "ann");
        }
    });
}
