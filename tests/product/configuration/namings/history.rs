//! Earlier policy versions.

use super::{apply, listed, start, with};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

#[test]
fn operator_lists_compares_and_rolls_back_versions() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(3, &policy(&["gone"], &with("")), &upstream).await;
        apply(&cluster, &listed("first", "")).await;
        apply(&cluster, &listed("second", "")).await;
        let order = Order::new(&fresh_key());
        order.post(cluster.gateway(0)).await;
        cluster.kill(1);
        cluster.start(1, &[]);
        cluster.ready().await;
        let policy = async |command| {
            cluster.cli(&format!("policy {command} --api {}", cluster.api(1))).await
        };

        let history = policy("history").await.unwrap();
        assert_eq!(history.lines().filter(|line| line.ends_with(" ops")).count(), 2, "{history}");
        assert!(policy("show 2").await.unwrap().contains("name = 'first'"));
        assert!(policy("show 9").await.unwrap_err().contains("not-found"));
        let difference = policy("diff 2").await.unwrap();
        assert!(difference.contains("first") && difference.contains("second"), "{difference}");

        assert!(policy("rollback 1").await.unwrap_err().contains("--revive-credentials"));
        assert!(policy("rollback 2").await.unwrap().contains("version 4 is active"));
        assert!(order.post(cluster.gateway(1)).await.is_replay());
        assert_eq!(policy("diff 2 4").await.unwrap(), "");
    });
}

#[test]
fn rollback_that_restores_the_default_groups_claim_needs_consent() {
    run(async {
        let upstream = Upstream::start().await;
        let sso = format!("[sso]\nissuer = 'http://{}'\nclient_id = 'c'\n", upstream.address);
        let cluster = start(1, &with(&sso), &upstream).await;
        apply(&cluster, &with(&format!("{sso}groups_claim = 'roles'\n"))).await;
        let rollback = format!("policy rollback 1 --api {}", cluster.api(0));
        assert!(cluster.cli(&rollback).await.unwrap_err().contains("sso.groups_claim"));
        cluster.cli(&format!("{rollback} --revive-credentials")).await.unwrap();
    });
}

#[test]
fn rollback_restores_a_cors_origin_without_consent() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with("[cors]\norigins = ['https://shop.test']\n"), &upstream).await;
        apply(&cluster, &with("")).await;
        let output = cluster.cli(&format!("policy rollback 1 --api {}", cluster.api(0))).await;
        assert!(output.unwrap().contains("version 3 is active"));
    });
}
