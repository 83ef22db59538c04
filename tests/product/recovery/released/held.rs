//! A node holds the feature version of the previous release. `w6` also goes back to that release.

use std::time::Duration;

use ::cluster::features::SUPPORTED;
use serde_json::{Value, json};

use super::{admin_get, replay, unpack};
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

const HOLD: &str = "ONCEGATE_HOLD_FEATURE_VERSION";

/// Starts this binary on the data of 0.13.0, and holds that release's version.
pub(crate) async fn start_held(upstream: &Upstream) -> Cluster {
    let mut cluster = unpack("1ca9b2ef", upstream);
    cluster.environment.push((HOLD, "21"));
    cluster.start_under(None, 0, &[]);
    cluster.ready().await;
    cluster
}

async fn version(cluster: &Cluster) -> Value {
    admin_get(cluster, "/v1/admin/cluster").await["feature_version"].take()
}

#[test]
fn version_rises_only_after_a_restart_without_the_variable() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start_held(&upstream).await;
        assert!(replay(&cluster, |_| true).await > 0);
        // Longer than the cluster waits before it raises the version.
        tokio::time::sleep(Duration::from_secs(7)).await;
        let held = version(&cluster).await;
        assert_eq!((&held["active"], &held["held_by"]), (&json!(21), &json!([1])));
        let status = cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await;
        assert!(status.unwrap().contains("SAFETY FIXES ARE WAITING"));

        for variable in ["", "21"] {
            cluster.kill(0);
            cluster.environment = vec![(HOLD, variable)];
            cluster.start_under(None, 0, &[]);
            cluster.ready().await;
            Admin("ops", cluster.api(0)).features_active().await;
            assert!(version(&cluster).await["held_by"].is_null());
        }
    });
}

#[test]
fn new_cluster_ignores_the_variable_but_refuses_a_value_that_holds_nothing() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).prepare();
        for mistake in ["true", "20", "22"] {
            cluster.environment = vec![(HOLD, mistake)];
            cluster.start(0, &[]);
            assert!(!cluster.ended(0).await.success());
            assert!(cluster.log(0).contains(&format!("but it is \"{mistake}\"")));
        }

        cluster.environment = vec![(HOLD, "21")];
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        assert_eq!(version(&cluster).await["active"], SUPPORTED);
    });
}
