//! Replays and errors follow the decisions of FastAPI's own CORS middleware.

use ::http::Method;

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::policy::{api_key, policy};
use crate::support::run;

#[test]
#[ignore = "needs FastAPI"]
fn only_origins_that_the_api_allows_can_read_replays_and_errors() {
    run(async {
        let app = App::fastapi().await;
        let cluster = Setup::single(policy(&["a"], ""), app.address).start().await;
        let authorization = format!("Bearer {}", api_key("a"));
        for (origin, body, status, is_allowed) in [
            ("https://shop.test", "1", 201, true),
            ("https://shop.test", "1", 201, true),
            ("https://admin.test", "1", 201, true),
            ("https://other.test", "1", 201, false),
            ("https://shop.test", "2", 422, true),
            ("https://other.test", "2", 422, false),
        ] {
            let headers =
                [("authorization", &*authorization), ("idempotency-key", "k"), ("origin", origin)];
            let response =
                send(cluster.gateway(0), Method::POST, "/orders", &headers, body).await.unwrap();
            let cors = |name| response.header(&format!("access-control-{name}"));
            assert_eq!(response.status, status);
            assert_eq!(cors("allow-origin"), is_allowed.then_some(origin), "{response:?}");
            assert_eq!(cors("allow-credentials"), is_allowed.then_some("true"));
            assert_eq!(response.header("vary"), Some("Origin"));
            let exposed = cors("expose-headers").unwrap_or_default();
            assert_eq!(exposed.contains("idempotent-replayed"), is_allowed);
            if status == 201 {
                assert_eq!(response.json()["execution"], 1);
                assert_eq!(response.header("cache-control"), Some("no-store"));
                assert!(exposed.contains("X-Execution"));
            }
        }
    });
}
