//! Runs the manual's recipes for event senders and headers, through the gateway and through the
//! calls that middleware makes.

mod frameworks;

use ::http::{HeaderMap, Method, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, claims, send};
use crate::support::policy::{api_key, policy};
use crate::support::{fresh_key, run};

const PAGES: [&str; 5] = [
    include_str!("../../../docs/guides/agents.md"),
    include_str!("../../../docs/guides/webhooks.md"),
    include_str!("../../../docs/guides/duplicates.md"),
    include_str!("../../../docs/guides/recipes.md"),
    include_str!("../../../docs/concepts/replay.md"),
];

const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

type Lines<'a> = &'a [(&'a str, &'a str)];

/// The application's next response, for which it waits, and the number of its executions.
#[derive(Default)]
struct Handler {
    response: Option<Response<String>>,
    runs: usize,
}

async fn handle(handler: watch::Sender<Handler>) -> Response<String> {
    handler.send_modify(|it| it.runs += 1);
    handler
        .subscribe()
        .wait_for(|it| it.response.is_some())
        .await
        .unwrap()
        .response
        .clone()
        .unwrap()
}

struct App {
    cluster: Cluster,
    handler: watch::Sender<Handler>,
    path: &'static str,
    has_middleware: bool,
}

/// Runs `test` for each entry point, under the recipe for `path`.
fn with_recipe(path: &'static str, test: impl AsyncFn(&App)) {
    let blocks = PAGES.iter().flat_map(|page| page.split("```toml\n").skip(1));
    let mut blocks = blocks.map(|rest| rest.split_once("```").unwrap().0);
    let recipe = blocks.find(|it| it.contains(&format!("POST {path}\""))).unwrap();
    run(async {
        for has_middleware in [false, true] {
            let handler = watch::Sender::new(Handler::default());
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let setup = Setup::single(policy(&["hooks"], recipe), listener.local_addr().unwrap());
            let shared = handler.clone();
            let router = axum::Router::new().fallback(move |_: bytes::Bytes| handle(shared));
            tokio::spawn(axum::serve(listener, router).into_future());
            println!("middleware: {has_middleware}");
            test(&App { cluster: setup.start().await, handler, path, has_middleware }).await;
        }
    });
}

fn header_map(lines: &Value) -> HeaderMap {
    let lines: Vec<(String, String)> = serde_json::from_value(lines.clone()).unwrap();
    lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

impl App {
    fn respond(&self, status: u16, headers: Lines<'_>, body: &str) {
        let mut response = Response::builder().status(status).body(body.to_owned()).unwrap();
        *response.headers_mut() = header_map(&json!(headers));
        self.handler.send_modify(|it| it.response = Some(response));
    }

    fn runs(&self) -> usize {
        self.handler.borrow().runs
    }

    async fn post(&self, headers: Lines<'_>, body: &str) -> HttpResponse {
        self.post_to(self.path, headers, body.as_bytes()).await
    }

    async fn post_to(&self, path: &str, headers: Lines<'_>, body: &[u8]) -> HttpResponse {
        if self.has_middleware {
            return self.post_to_middleware(path, headers, body).await;
        }
        let bearer = format!("Bearer {}", api_key("hooks"));
        let headers = [headers, &[("authorization", &bearer)]].concat();
        send(self.cluster.gateway(0), Method::POST, path, &headers, body.to_owned()).await.unwrap()
    }

    async fn post_to_middleware(
        &self,
        path: &str,
        headers: Lines<'_>,
        body: &[u8],
    ) -> HttpResponse {
        let call = async |path, body: Value| {
            claims(self.cluster.api(0), "hooks", path, &body).await.unwrap().json()
        };
        let claim = json!({"caller": "alice", "attempt": fresh_key(), "method": "POST",
            "target": path, "headers": headers, "body_base64": BASE64_STANDARD.encode(body)});
        let mut decision = call("/v1/claims/http", claim).await;
        if decision["state"] == "claimed" {
            let (head, body) = handle(self.handler.clone()).await.into_parts();
            let lines = head.headers.iter().map(|(name, it)| (name.as_str(), it.to_str().unwrap()));
            let response = json!({"status": head.status.as_u16(), "headers": Vec::from_iter(lines),
                "body_base64": BASE64_STANDARD.encode(&body)});
            let completion = json!({"handle": decision["handle"], "response": response});
            decision = call("/v1/claims/http/complete", completion).await;
            if decision["state"] == "pass" {
                let headers = header_map(&decision["headers"]);
                return HttpResponse { status: head.status, headers, body: body.into() };
            }
        }
        let response = &decision["response"];
        HttpResponse {
            status: response["status"].to_string().parse().unwrap(),
            headers: header_map(&response["headers"]),
            body: BASE64_STANDARD.decode(response["body_base64"].as_str().unwrap()).unwrap().into(),
        }
    }
}

#[test]
fn dapr_event_runs_until_its_handler_stops_asking_for_a_retry() {
    with_recipe("/events/orders", async |app| {
        let deliver = async |source: &str| {
            let event = json!({"id": "1", "source": source, "traceparent": fresh_key()});
            app.post(&[("content-type", "application/cloudevents+json")], &event.to_string()).await
        };
        let beyond_snapshot = "x".repeat(70_000);
        for (status, note) in [("FAILED", ""), ("RETRY", &*beyond_snapshot), ("SUCCESS", "")] {
            app.respond(200, &[], &json!({"status": status, "note": note}).to_string());
            assert_eq!(deliver("shop").await.json()["status"], status);
        }
        assert_eq!((deliver("shop").await.is_replay(), app.runs()), (true, 3));
        app.respond(200, &[], &beyond_snapshot);
        assert_eq!(deliver("other").await.body.len(), beyond_snapshot.len());
        assert_eq!(deliver("other").await.code(), "response-not-replayable");
    });
}

#[test]
fn alipay_notification_runs_until_it_succeeds() {
    with_recipe("/webhooks/alipay", async |app| {
        let failures = ["fail\n", "FAIL", "", "<h1>Error</h1>"].map(|text| (text, text));
        for (text, seen) in [&failures[..], &[("success", "success"), ("fail", "success")]].concat()
        {
            app.respond(200, &[], text);
            let form = format!("notify_id=1&subject=%B2%E2&sign={}", fresh_key());
            assert_eq!(app.post(&[FORM], &form).await.text(), seen);
        }
        assert_eq!(app.runs(), 5);
    });
}

#[test]
fn sns_gets_a_status_that_it_retries_until_the_message_is_handled() {
    with_recipe("/webhooks/sns", async |app| {
        let deliver = async |id| {
            let headers = [("content-type", "text/plain"), ("x-amz-sns-message-id", id)];
            app.post(&headers, &json!({"Signature": fresh_key()}).to_string()).await
        };
        let (first, duplicate) = tokio::join!(deliver("1"), async {
            app.handler.subscribe().wait_for(|it| it.runs == 1).await.unwrap();
            let duplicate = deliver("1").await;
            app.respond(500, &[], "");
            duplicate
        });
        assert_eq!([first.status, duplicate.status], [500, 503]);
        assert_eq!(
            (&*duplicate.code(), &duplicate.json()["status"]),
            ("key-in-progress", &json!(503))
        );
        assert!(duplicate.header("retry-after").is_some());
        app.respond(200, &[], "");
        assert_eq!(deliver("1").await.status, 200);
        assert_eq!((deliver("1").await.is_replay(), app.runs()), (true, 2));

        app.respond(502, &[], "");
        assert_eq!(deliver("2").await.status, 504);
        let blocked = deliver("2").await;
        assert_eq!((blocked.status.as_u16(), &*blocked.code()), (503, "outcome-indeterminate"));
    });
}

#[test]
fn cloudevent_reply_is_replayed_with_its_attributes() {
    with_recipe("/events/binary", async |app| {
        app.respond(200, &[("ce-id", "reply"), ("cell", "7")], "");
        let deliver = async |source| app.post(&[("ce-id", "1"), ("ce-source", source)], "").await;
        let (_, _, replay) = (deliver("a").await, deliver("b").await, deliver("a").await);
        assert_eq!(
            (replay.header("ce-id"), replay.header("cell"), app.runs()),
            (Some("reply"), None, 2)
        );
    });
    with_recipe("/events/structured", async |app| {
        app.respond(200, &[], "");
        for (source, is_replay) in [("a", false), ("b", false), ("a", true)] {
            let event = json!({"id": "1", "source": source, "traceparent": fresh_key()});
            let headers = [("content-type", "application/cloudevents+json")];
            assert_eq!(app.post(&headers, &event.to_string()).await.is_replay(), is_replay);
        }
        assert_eq!(app.runs(), 2);
    });
}

#[test]
fn htmx_form_is_replayed_with_its_redirect() {
    with_recipe("/checkout", async |app| {
        app.respond(200, &[("hx-redirect", "/orders/1")], "");
        app.post(&[FORM], "idempotency_key=k").await;
        let replay = app.post(&[FORM], "idempotency_key=k").await;
        assert_eq!((replay.header("hx-redirect"), app.runs()), (Some("/orders/1"), 1));
    });
}

#[test]
fn pattern_skips_the_headers_of_one_exchange() {
    with_recipe("/shipments", async |app| {
        app.respond(200, &[("x-carrier", "a"), ("x-request-id", "1")], "");
        app.post(&[("idempotency-key", "k")], "").await;
        let replay = app.post(&[("idempotency-key", "k")], "").await;
        assert_eq!([replay.header("x-carrier"), replay.header("x-request-id")], [Some("a"), None]);
    });
}

#[test]
fn open_banking_response_has_the_interaction_id_of_its_own_request() {
    const ID: &str = "x-fapi-interaction-id";
    with_recipe("/domestic-payments", async |app| {
        // An execution, a replay, a reused key, a malformed key and an unknown outcome.
        let cases =
            [("k", "", 201), ("k", "", 201), ("k", "2", 400), (",", "", 400), ("u", "", 504)];
        for (key, body, status) in cases {
            let id = fresh_key();
            app.respond(status, &[(ID, &id), ("x-jws-signature", "s")], "");
            let response = app.post(&[("x-idempotency-key", key), (ID, &id)], body).await;
            assert_eq!(response.status, status);
            assert_eq!(Vec::from_iter(response.headers.get_all(ID)), [&id]);
            let retry = app.post(&[("x-idempotency-key", key)], body).await;
            assert!(retry.header(ID).is_some_and(|it| it.len() == 36 && it != id), "{retry:?}");
            assert_eq!(retry.header("x-jws-signature").is_some(), status == 201);
        }
        assert_eq!(app.runs(), 2);
    });
}
