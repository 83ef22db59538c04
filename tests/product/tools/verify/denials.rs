//! A handler pays and then sends mail, whose provider answers 401, 403, 429 or 503.

use std::net::SocketAddr;

use axum::response::Response;
use http::Method;

use super::*;
use crate::support::cluster::Node;

const DENIED: [&str; 3] =
    ["401 from POST /messages", "403 from POST /messages", "429 from POST /messages"];

/// Words in the body select when it pays, and what it does with its provider's error.
async fn pay_and_mail(file: PathBuf, provider: SocketAddr, head: Parts, body: String) -> Response {
    let pay = || handle(State(file.clone()), head.clone(), body.clone());
    let pays_first = !body.contains("mails first");
    if pays_first {
        drop(pay().await);
    }
    let Ok(reply) = send(provider, Method::POST, "/messages", &[], "{}").await else {
        return StatusCode::BAD_GATEWAY.into_response();
    };
    match reply.status.as_u16() {
        200 if pays_first => StatusCode::CREATED.into_response(),
        200 => pay().await.into_response(),
        _ if body.contains("passes on") => (reply.status, [("retry-after", "0")]).into_response(),
        _ => StatusCode::BAD_GATEWAY.into_response(),
    }
}

async fn serve(router: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

async fn verify(settings: &str, manner: &str) -> Report {
    let (shop, relay) = (Shop::start(&[AUTH, PAY, settings]).await, Node::reserve().api);
    let relay = SocketAddr::from(([127, 0, 0, 1], relay.port()));
    let mail = serve(Router::new().fallback(async |_: String| "{}")).await;
    let file = shop.file("effects");
    // The handler gives up on a withheld reply, as one with a timeout does.
    let handler = async move |head: Parts, body: String| {
        let work =
            tokio::time::timeout(Duration::from_secs(1), pay_and_mail(file, relay, head, body));
        work.await.unwrap_or_else(|_| StatusCode::BAD_GATEWAY.into_response())
    };
    let shop = Shop { address: serve(Router::new().fallback(handler)).await, ..shop };
    let provider = format!("{}=http://{mail}", relay.port());
    let body = format!(r#"{{"order":"{{id}}","manner":"{manner}"}}"#);
    shop.verify(&["--provider", &provider, "--body", &body]).await
}

#[test]
fn status_that_is_passed_on_after_an_effect_fails() {
    run(async {
        let (ordinary, money, deduplicated) = tokio::join!(
            verify("", "passes on"),
            verify("money = true", "passes on"),
            verify("", "passes on, deduplicated"),
        );
        for name in DENIED {
            ordinary.passed(false).has(name, "ran twice", "answer 502");
            deduplicated.passed(false).has(name, "lost an effect", "answer 502");
        }
        ordinary.has("503 from POST /messages", "ran twice", "");
        ordinary.has("503 after POST /messages", "ran twice", "");

        // A payment's key is released only by a prompt 401 or 403.
        for name in &DENIED[..2] {
            money.passed(false).has(name, "ran twice", "answer 502");
        }
        money.has("429 from POST /messages", WAITS, "");
        money.has("503 from POST /messages", WAITS, "");
    });
}

#[test]
fn status_that_is_hidden_or_precedes_every_effect_passes() {
    run(async {
        let (hidden, early) =
            tokio::join!(verify("money = true", "502"), verify("", "mails first, passes on"));
        for name in DENIED {
            hidden.passed(true).has(name, WAITS, "");
            assert!(!early.passed(true).0.to_string().contains(name));
        }
    });
}
