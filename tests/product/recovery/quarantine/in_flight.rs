//! Requests that were in flight when the backup was taken.

use super::*;
use crate::support::console::Admin;

#[test]
fn import_resolves_only_the_same_request() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::single(rules, upstream.address).start().await;
        let order = Order::new("k").path("/orders?hold=170000").body("{}");
        let backup = async {
            until("it runs", async || upstream.executions("k") == 1).await;
            cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        };
        tokio::select! {
            response = order.post(cluster.gateway(0)) => panic!("{response:?}"),
            () = backup => {}
        }
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();

        for (target, status) in [("/orders?other", 409), (&order.path, 200), (&order.path, 200)] {
            let row = json!({
                "tenant": "a", "operation": "POST /orders", "key": "k",
                "request": {
                    "method": "POST", "target": target,
                    "content_type": "application/json", "body_base64": "e30=",
                },
                "response": { "status": 201, "json": 7 },
            });
            let response = Admin("ops", cluster.api(0)).post("records/import", &row).await;
            assert_eq!(response.status, status, "{response:?}");
        }
        assert_eq!(order.deliver(cluster.gateway(0)).await.text(), "7");
        assert_eq!(upstream.executions("k"), 1);
    });
}
