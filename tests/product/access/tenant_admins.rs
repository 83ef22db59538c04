//! The CLI of an admin who is limited to tenants.

use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

#[test]
fn another_tenants_row_fails_alone() {
    run(async {
        let policy = policy(&["a", "b"], &(admin("ops", "operator") + "tenants = ['a']"));
        let cluster = Setup::single(policy, Upstream::start().await.address).start().await;
        let fails = async |command: &str| {
            cluster.cli(&format!("records {command} --api {}", cluster.api(0))).await.unwrap_err()
        };
        let rows = ["b", "a"].map(|tenant| {
            json!({"tenant": tenant, "operation": "POST /orders", "key": "k",
                "response": {"status": 200}})
            .to_string()
        });
        let file = cluster.folder.path().join("rows");
        std::fs::write(&file, rows.join("\n")).unwrap();
        let output = fails("import rows --parallel 1").await;
        assert!(output.contains("1 imported, 0 already expired, 1 rejected"), "{output}");

        std::fs::write(&file, "tenant,operation,key,fence\nb,x,1,1\nb,x,2,1").unwrap();
        let output = fails("resolve --file rows --released --reason lost").await;
        assert!(output.contains("2 rejected"), "{output}");
        assert!(fails("list --tenant b").await.contains("limited to other tenants"));
    });
}
