//! The advice for two jobs that have one key.

use serde_json::json;

use super::{LIVE, block, first_policy, post, start, with_admin};
use crate::configuration::namings::{apply, call};
use crate::support::cluster::Cluster;
use crate::support::console::Admin;
use crate::support::policy::policy;
use crate::support::run;

/// Runs a job if its claim is granted, and returns the claim's status.
async fn work(cluster: &Cluster, operation: &str, key: &str) -> u16 {
    let claim = json!({ "operation": operation, "key": key, "attempt": "a", "payload": operation });
    let claimed = call(cluster, "", &claim).await;
    if claimed.status == 201 {
        let grant = claimed.json();
        let result = json!({
            "operation": operation, "key": key, "json": {},
            "fence": grant["fence"], "token": grant["token"],
        });
        assert_eq!(call(cluster, "/complete", &result).await.status, 200);
    }
    claimed.status.as_u16()
}

#[test]
fn job_gets_keys_of_its_own_and_requests_keep_theirs() {
    run(async {
        let text = first_policy("") + &policy(&["a"], "").replace("\"gateway\", ", "");
        let (_api, cluster) = start(&text).await;
        let admin = Admin("ops", cluster.api(0));
        admin.features_active().await;
        assert_eq!(work(&cluster, "ship", "order-0").await, 201);
        assert_eq!(work(&cluster, "mail", "order-1").await, 201);
        assert_eq!(work(&cluster, "ship", "order-1").await, 422);

        let report = admin.get("policy/advice").await;
        let (route, advice) = (&report["routes"][0], &report["advice"][0]);
        assert!(route["route"] == "ship" && route["needs_attention"] == true, "{report:#}");
        assert_eq!(route["refusals"], json!({ "operation-mismatch": 1 }));
        assert_eq!(report["routes"][1]["usual_status"], 200);
        assert_eq!(advice["code"], "key-collision");
        assert!(advice["lines"].is_null(), "{advice:#}");

        let example = block(include_str!("../../../../docs/guides/workers.md"), "/jobs/ship");
        apply(&cluster, &with_admin(&(text + example))).await;
        assert_eq!(admin.get("policy/advice").await["advice"], json!([]));
        for (operation, key, status) in [
            ("ship", "order-0", 200),
            ("mail", "order-1", 200),
            ("ship", "order-1", 422),
            ("mail", "order-2", 201),
            ("ship", "order-2", 201),
            ("ship", "order-2", 200),
        ] {
            assert_eq!(work(&cluster, operation, key).await, status, "{operation} {key}");
        }

        assert!(post(&cluster, "/comments", "k", &[LIVE]).await.status.is_success());
        assert_eq!(post(&cluster, "/v2/comments", "k", &[LIVE]).await.status, 422);
    });
}
