//! Routers that serve, redirect or reject the other spellings of a path.

use futures_util::future::join_all;
use http::{Method, Response};

use super::{claim, complete, deliver, listing, post};
use crate::configuration::namings::start;
use crate::gateway::upstreams::express;
use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::{Order, send};
use crate::support::policy::digest;
use crate::support::run;
use crate::support::upstream::{Upstream, whole};

fn express_page(path: &str) -> String {
    format!("<pre>Cannot POST {path}</pre>")
}

#[test]
fn only_a_routers_answer_gives_way_to_another_spelling() {
    run(async {
        let upstream = Upstream::start().await;
        let routes =
            ["match = 'POST /a/{id}'", "match = 'POST /n/{id}'; natural_key = ['path:id']"];
        let cluster = &start(1, &listing(&routes), &upstream).await;
        let cases = [
            ("/a/1/", 404, ("server", "any"), "/a/1", 201),
            ("/A/2", 405, ("allow", "GET"), "/a/2", 201),
            ("/a/3", 301, ("location", "https://shop.test/a/3/"), "/a/3/", 201),
            ("/n/4/", 301, ("location", "/n/4?a"), "/n/4", 201),
            ("/unlisted", 404, ("server", "any"), "/unlisted/", 201),
            ("/a/5", 404, ("server", "any"), "/a/5/", 404),
            ("/a/6/", 404, ("idempotency-outcome", "final"), "/a/6", 404),
            ("/a/7/", 302, ("location", "/a/7"), "/a/7", 302),
            ("/a/8/", 301, ("location", "/receipts/8"), "/a/8", 301),
        ];
        let checks = cases.map(|(first, status, (name, value), second, expected)| {
            upstream.on(first, move |_, _| {
                let page = whole(express_page(first));
                Response::builder().status(status).header(name, value).body(page).unwrap()
            });
            async move {
                assert_eq!(post(cluster, first, first).await.status, status, "{first}");
                let is_replay = post(cluster, first, first).await.is_replay();
                assert_eq!(is_replay, !first.starts_with("/n"), "{first}");
                let corrected = Order::new(first).path(second).body("{}");
                let corrected = corrected.try_post(cluster.gateway(0)).await.unwrap();
                assert_eq!(corrected.status, expected, "{first}: {corrected:?}");
                let retry = post(cluster, first, first).await;
                assert!(retry.status == expected && retry.is_replay(), "{first}: {retry:?}");
            }
        });
        complete(cluster, &claim(cluster, "k", "", "/a/9/").await, 405).await;
        let (_, corrected) = tokio::join!(join_all(checks), claim(cluster, "k", "", "/a/9"));
        assert_eq!(corrected["state"], "claimed", "{corrected}");
    });
}

#[test]
fn handlers_404_is_replayed_to_every_spelling() {
    run(async {
        let upstream = Upstream::start().await;
        let pay = "match = 'POST /pay'; aliases = ['POST /v1/pay']";
        let cluster = &start(1, &listing(&[pay]), &upstream).await;
        let compressed = zstd::encode_all(&b"no such seat"[..], 1).unwrap();
        for (first, encoding, page, second) in [
            ("/pay/", "identity", br#"{"error":"Shipping route not found"}"#.to_vec(), "/pay"),
            ("/Pay", "zstd", compressed, "/pay"),
            ("/pay//", "identity", br#"{"detail":"Not Found"}"#.to_vec(), "/pay"),
            ("//pay", "identity", b"404 page not found".to_vec(), "/pay"),
            ("/PAY", "identity", Vec::new(), "/pay"),
            ("/pay", "identity", express_page("/pay").into_bytes(), "/v1/pay"),
            ("/unlisted", "identity", br#"{"detail":"Not Found"}"#.to_vec(), "/unlisted/"),
        ] {
            upstream.on(first, move |_, _| {
                let head = Response::builder().status(404).header("content-encoding", encoding);
                head.body(whole(page.clone())).unwrap()
            });
            assert_eq!(post(cluster, first, first).await.status, 404);
            let retry = post(cluster, first, second).await;
            assert!(retry.status == 404 && retry.is_replay(), "{first}: {retry:?}");
        }
    });
}

#[test]
fn path_parameter_does_not_escape_an_operation() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = listing(&[
            "match = 'POST /open/{*rest}'; protect = false",
            "match = 'POST /open/orders'",
            "match = 'POST /open/events'; money = true; natural_key = ['/id']",
            "match = 'POST /accounts'; scope_by = ['header:Account']",
            "match = 'POST /scoped'; isolate = 'credential'; forward.key = 'scoped'",
            "match = 'POST /pay/{id}'; money = true",
            "match = 'POST /carts'",
        ]);
        let cluster = &start(1, &policy, &upstream).await;

        for path in ["/open/orders;jsessionid=1", "/accounts;v=1", "/scoped;v=1"] {
            let refusal = post(cluster, "k", path).await;
            assert_eq!(refusal.json()["code"], "invalid-request", "{path}");
        }
        let keyless = deliver(cluster, "/open/events;v=1", ("accept", "*/*")).await;
        assert_eq!(keyless.json()["code"], "key-missing");
        assert_eq!(upstream.ledger().len(), 0);

        for path in ["/pay;v=1/7", "/pay/7;v=1", "/carts;v=1", "/open/other;v=1", "/unlisted;v=1"] {
            assert_eq!(post(cluster, "k", path).await.status, 201, "{path}");
        }
    });
}

#[test]
fn disguised_slash_does_not_escape_an_operation() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = listing(&[
            "match = 'POST /open/{*rest}'; protect = false",
            "match = 'POST /open/orders/new'",
            "match = 'POST /v1/accounts'; scope_by = ['header:Account']",
            "match = 'POST /v1/pay'; money = true; on_unknown = 'resume'; journal = 'required'",
            "match = 'POST /v1/events'; natural_key = ['/id']",
            "match = 'POST /v1/carts'",
            "match = 'POST /files/{*rest}'; isolate = 'credential'",
            "match = 'POST /files/{name}'; protect = false",
            "match = 'POST /repos/{name}'; isolate = 'credential'",
            "match = 'POST /repos/{name}/forks'; isolate = 'credential'",
        ]);
        let cluster = &start(1, &policy, &upstream).await;

        for path in [
            "/open/orders%2Fnew",
            "/v1%2faccounts",
            "/v1/accounts%2F",
            "/v1\\accounts",
            "/v1%2Fpay",
        ] {
            let refusal = post(cluster, "k", path).await;
            assert_eq!(refusal.json()["code"], "invalid-request", "{path}");
        }
        let keyless = deliver(cluster, "/v1%2Fevents", ("accept", "*/*")).await;
        assert_eq!(keyless.json()["code"], "invalid-request");
        assert_eq!(upstream.ledger().len(), 0);

        // These lose no protection, or have the slash in the value of a parameter.
        for path in ["/v1%2Fcarts", "/open/a%2Fb", "/files/a%2Fb", "/repos/a%2Fforks", "/a%2Fb"] {
            assert_eq!(post(cluster, "k", path).await.status, 201, "{path}");
        }
    });
}

#[test]
fn lookalike_is_served_with_the_precautions_of_the_operation_that_it_may_reach() {
    run(async {
        let upstream = Upstream::start().await;
        let operations = ["/pay", "/pkg/{name}/{version}"].map(|path| {
            format!("[[operation]]\nmatch = 'POST {path}'\nmoney = true\nisolate = 'credential'\n")
        });
        let credentials = ["ann", "bob"].map(|name| {
            format!("{{ name = '{name}', api_key_sha256 = '{}', use = ['gateway'] }}", digest(name))
        });
        let policy = format!(
            "[[tenant]]\nname = 'a'\ncredentials = [{}]\n\
             [[operation]]\nmatch = 'POST /pkg/{{name}}'\n{}",
            credentials.join(", "),
            operations.concat(),
        );
        let cluster = Setup::single(policy, upstream.address).start().await;
        let post = async |caller: &str, key: &str, path: &str| {
            let credential = format!("Bearer {caller}");
            let headers = [("authorization", &*credential), ("idempotency-key", key)];
            send(cluster.gateway(0), Method::POST, path, &headers, "{}").await.unwrap()
        };

        for path in ["/pay;jsessionid=AB12", "/pkg/%40acme%2Fui"] {
            assert_eq!(post("ann", path, path).await.status, 201, "{path}");
            let retry = post("ann", path, path).await;
            assert!(retry.is_replay(), "{path}");
            let expires = retry.headers["idempotency-expires"].to_str().unwrap();
            assert!(expires.parse::<u64>().unwrap() > 6 * 86_400, "{path}");
            assert_eq!(post("bob", path, path).await.code(), "key-reused", "{path}");

            // Without `money`, this would release the key.
            upstream.on(path, |_, _| Response::builder().status(503).body(whole("")).unwrap());
            let key = format!("{path}/2");
            assert_eq!(post("ann", &key, path).await.code(), "outcome-unknown", "{path}");
            assert_eq!(post("ann", &key, path).await.code(), "outcome-indeterminate", "{path}");
            assert_eq!([path, &key].map(|key| upstream.executions(key)), [1, 1], "{path}");
        }
    });
}

#[test]
#[ignore = "needs Express"]
fn express_runs_an_order_once_under_all_its_spellings() {
    run(async {
        let ledger = tempfile::NamedTempFile::new().unwrap();
        let app = express(ledger.path()).await;
        let policy = listing(&["match = 'POST /orders'; money = true"]);
        let cluster = Setup::single(policy, app.address).start().await;
        assert_eq!(post(&cluster, "k", "/%6Frders").await.status, 404);
        for path in ["/orders/", "/ORDERS", "/orders", "/%6Frders"] {
            assert_eq!(post(&cluster, "k", path).await.status, 201, "{path}");
        }
        assert_eq!(std::fs::read_to_string(ledger.path()).unwrap(), "k\n");
    });
}

#[test]
#[ignore = "needs FastAPI"]
fn retry_of_an_order_that_fastapi_redirected_is_replayed() {
    run(async {
        let app = App::fastapi().await;
        for routes in [&["match = 'POST /orders'"][..], &[]] {
            let policy = listing(routes) + "[defaults]\nscope = 'account'\nmoney = true";
            let cluster = Setup::single(policy, app.address).start().await;
            assert_eq!(post(&cluster, "k", "/orders/").await.status, 307);
            let (first, retry) =
                (post(&cluster, "k", "/orders").await, post(&cluster, "k", "/orders/").await);
            assert_eq!((retry.status.as_u16(), retry.body), (201, first.body));
        }
    });
}
