//! Real proxies that authorize by path refuse the same callers with and without `journal`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use protocol::journal::{PREFIX, parameter};

use super::required::{ALWAYS, REQUIRED, entry};
use super::*;
use crate::support::proxy::Kind;

const GUIDE: &str = include_str!("../../../../docs/guides/proxies.md");
const PATH: &str = "/api/orders";

/// The guide's rule for the prefix.
fn documented(language: &str) -> &'static str {
    let section = GUIDE.split_once("## Rules by path").unwrap().1;
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

/// Admits the role `payer` as the user `ann`. Without `knows_prefix`, that is the usual rule.
fn configuration(kind: Kind, address: SocketAddr, api: SocketAddr, knows_prefix: bool) -> String {
    if kind == Kind::Haproxy {
        let rule = documented("haproxy");
        let rule = if knows_prefix { rule.to_owned() } else { rule.replace("oncegate", "other") };
        return format!(
            "defaults\n mode http\n retries 0\n timeout connect 30s\n timeout client 60s\n\
             timeout server 60s\nfrontend in\n bind {address}\n{rule}\n default_backend api\n\
             backend api\n server one {api}\n"
        );
    }
    let (rule, others) = match knows_prefix {
        true => (documented("nginx").to_owned(), "location ~ /\\. { deny all; }"),
        false => (documented("nginx").replace("oncegate", "other"), ""),
    };
    format!(
        "pid pid; events {{}}\nhttp {{\nupstream api {{ server {api}; }}\n\
         server {{ listen {address};\n{rule}\n{others}\nlocation / {{ proxy_pass http://api; }}\n\
         location = /auth {{ proxy_pass http://{address}/check; proxy_pass_request_body off;\n\
         proxy_set_header Content-Length \"\"; }}\nlocation = /check {{ add_header X-User ann;\n\
         if ($http_x_role = payer) {{ return 204; }}\nif ($http_x_role = down) {{ return 500; }}\n\
         return 403; }} }} }}\n"
    )
}

/// Serves a journal whose first attempt for the key `crashes` dies after it has begun. Returns the
/// keys that have a journal.
fn serve_journals(api: &Upstream) -> Arc<Mutex<BTreeSet<String>>> {
    let begun = Arc::new(Mutex::new(BTreeSet::new()));
    for path in [PATH.to_owned(), format!("{PREFIX}{PATH}")] {
        let begun = begun.clone();
        api.on(&path, move |_, attempt| {
            let header = attempt.headers[JOURNAL].to_str().unwrap();
            let mut begun = begun.lock().unwrap();
            let (status, marker) = match parameter(header, "database") {
                Some("") => (503, "wrong-database; database=\"a\""),
                _ if entry(header) == "existing" && !begun.contains(&attempt.key) => {
                    (503, "missing; database=\"a\"")
                }
                _ if begun.insert(attempt.key.clone()) && attempt.key == "crashes" => (502, "none"),
                _ => (201, "complete; database=\"a\""),
            };
            Response::builder().status(status).header(JOURNAL, marker).body(whole("")).unwrap()
        });
    }
    begun
}

async fn check(kind: Kind, setting: &str, knows_prefix: bool) {
    let api = Upstream::start().await;
    let begun = serve_journals(&api);
    let proxy = kind.start(|address| vec![configuration(kind, address, api.address, knows_prefix)]);
    let proxy = proxy.await;
    let policy = rules(&format!("{setting}lease = '3s'\nmax_execution = '3s'"));
    let policy = policy.replace("POST /orders", &format!("POST {PATH}"));
    let cluster = Setup::single(policy, proxy.address).start().await;
    let token = format!("Bearer {}", api_key("a"));
    let post = async |key, role| {
        let headers = [("authorization", &*token), ("idempotency-key", key), ("x-role", role)];
        send(cluster.gateway(0), Method::POST, PATH, &headers, "").await.unwrap().status
    };

    let case = format!("{kind:?} with {setting:?}");
    assert_eq!(post("paid", "payer").await, 201, "{case}");
    assert_eq!(post("refused", "guest").await, 403, "{case}");
    assert_eq!(post("crashes", "payer").await, 201, "{case}");
    if kind == Kind::Nginx && knows_prefix {
        assert_eq!(api.ledger().pop().unwrap().headers["x-user"], "ann", "{case}");
    }
    // The check itself fails, so the gateway cannot know that nothing ran.
    assert!(!post("unchecked", "down").await.is_success(), "{case}");
    assert!(!post("unchecked", "guest").await.is_success(), "{case}");
    assert_eq!(Vec::from_iter(begun.lock().unwrap().iter()), ["crashes", "paid"], "{case}");
    if knows_prefix {
        assert_eq!(api.executions("unchecked"), 0, "{case}");
    }
}

async fn check_every_setting(kind: Kind) {
    for (setting, knows_prefix) in
        [("", false), (ALWAYS, false), (REQUIRED, false), (REQUIRED, true)]
    {
        check(kind, setting, knows_prefix).await;
    }
}

#[test]
#[ignore = "needs nginx"]
fn nginx_refuses_the_same_callers_under_every_setting() {
    run(check_every_setting(Kind::Nginx));
}

#[test]
#[ignore = "needs haproxy"]
fn haproxy_refuses_the_same_callers_under_every_setting() {
    run(check_every_setting(Kind::Haproxy));
}
