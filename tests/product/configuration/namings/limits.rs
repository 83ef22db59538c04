//! Which changes use up the previous key schemes.

use super::{apply, listed, start};
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

#[test]
fn renames_warn_before_their_limit_and_routes_are_listed_beyond_it() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &listed("name-0", ""), &upstream).await;
        let mut sent = Vec::new();
        let mut send = async |path: &str| {
            let order = Order::new(&fresh_key()).path(path);
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            sent.push(order);
        };

        for number in 1..=16 {
            send("/orders").await;
            let applied = apply(&cluster, &listed(&format!("name-{number}"), "")).await;
            let warns = applied.to_string().contains(&format!("{number} of the 16 former"));
            assert_eq!(warns, number >= 12, "{applied}");
        }

        let mut policy = listed("name-16", "");
        for number in 1..=3 {
            send(&format!("/route-{number}/7")).await;
            policy += &format!("[[operation]]\nmatch = 'POST /route-{number}/{{id}}'\n");
            let applied = apply(&cluster, &policy).await;
            assert!(!applied.to_string().contains("former-namings-low"), "{applied}");
        }

        let refused = cluster.apply(0, &policy.replace("name-16", "name-17"), false).await;
        assert!(refused.text().contains("15, 16 in `oncegate cluster status`"), "{refused:?}");

        for order in &sent {
            assert!(order.post(cluster.gateway(0)).await.is_replay());
        }
        assert_eq!(upstream.ledger().len(), sent.len());
    });
}
