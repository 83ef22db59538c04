//! An error says truthfully whether the request may have run, and whether to retry it.

use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::run;
use crate::support::upstream::Upstream;

#[test]
fn error_states_its_execution_and_whether_to_retry() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], ""), upstream.address).start().await;
        let gateway = cluster.gateway(0);
        assert_eq!(Order::new("used").post(gateway).await.status, 201);

        let crashing = Order::new("crashes").path("/orders?drop=after");
        let cases = [
            (Order::new("\"unclosed"), "key-malformed", "no", false),
            (Order::new("k").tenant("unknown"), "unauthenticated", "no", false),
            (Order::new("used").body("{}"), "key-reused", "no", false),
            (crashing.clone(), "outcome-unknown", "unknown", true),
            (crashing, "outcome-indeterminate", "unknown", false),
        ];
        for (order, code, executed, is_retryable) in cases {
            let response = order.post(gateway).await;
            assert_eq!(response.code(), code);
            assert_eq!(response.json()["executed"], executed, "{code}");
            assert_eq!(response.json()["retryable"], is_retryable, "{code}");

            let flag = u8::from(is_retryable);
            let header = format!("{code}; retryable=?{flag}; executed={executed}");
            assert_eq!(response.header("idempotency-problem"), Some(header.as_str()));
        }

        let executed = Vec::from_iter(upstream.ledger().into_iter().map(|execution| execution.key));
        assert_eq!(executed, ["used", "crashes"]);
    });
}
