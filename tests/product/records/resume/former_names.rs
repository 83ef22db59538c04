//! What a cluster knows about an operation's journals outlasts a rename.

use serde_json::json;

use super::repairs::start_at;
use super::required::{REQUIRED, STALLS, SUCCEEDS, library, post};
use super::stored::{STORED, abandon, completed, failing};
use super::*;
use crate::configuration::namings::apply;
use crate::support::console::Admin;

fn renamed(settings: &str) -> String {
    rules(settings).replace("name = 'orders'", "name = 'purchases'\nformer_names = ['orders']")
}

#[test]
fn acceptance_of_a_database_covers_the_requests_of_a_former_name() {
    for is_accepted_first in [true, false] {
        run(async {
            let upstream = Upstream::start().await;
            let (cluster, ops) = start_at(upstream.address, REQUIRED).await;
            for key in ["waiting", "late"] {
                library(&upstream, "a", STALLS);
                assert_eq!(post(&cluster, key).await.code(), "outcome-unknown");
            }
            library(&upstream, "b", SUCCEEDS);
            assert_eq!(post(&cluster, "waiting").await.code(), "outcome-indeterminate");

            if !is_accepted_first {
                apply(&cluster, &renamed(REQUIRED)).await;
            }
            let body = json!({ "operation": "orders", "reason": "promoted" });
            assert_eq!(ops.post("records/accept-database", &body).await.json()["requests"], 1);
            if is_accepted_first {
                apply(&cluster, &renamed(REQUIRED)).await;
            }

            for key in ["waiting", "late"] {
                let response = post(&cluster, key).await;
                assert_eq!(response.status, 201, "{key} {is_accepted_first}: {response:?}");
            }
        });
    }
}

#[test]
fn stored_request_of_a_former_name_is_finished() {
    run(async {
        let (cluster, upstream) = failing(STORED).await;
        abandon(&cluster, Order::new("k")).await;
        apply(&cluster, &renamed(STORED)).await;

        script(&upstream, SUCCEEDS);
        completed(&cluster, "k").await;
        let journals = journals(&upstream, "k");
        assert_eq!(journals.first(), journals.last());
    });
}

#[test]
fn resuming_stays_suspended_until_the_renamed_operation_shows_a_marker() {
    run(async {
        let (cluster, upstream) = start("").await;
        Admin("ops", cluster.api(0)).features_active().await;
        script(&upstream, &[(201, ""), (502, ""), (201, "complete"), (502, ""), (201, "complete")]);
        assert_eq!(post(&cluster, "unmarked").await.status, 201);
        apply(&cluster, &renamed("")).await;

        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-unknown");
        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-indeterminate");
        assert_eq!(upstream.executions("crashed"), 1);

        assert_eq!(post(&cluster, "marked").await.status, 201);
        assert_eq!(post(&cluster, "resumed").await.status, 201);
    });
}

#[test]
fn resuming_stays_suspended_after_renames_without_former_names() {
    run(async {
        let (cluster, upstream) = start("").await;
        Admin("ops", cluster.api(0)).features_active().await;
        script(&upstream, &[(201, ""), (502, ""), (201, "complete"), (502, ""), (201, "complete")]);
        assert_eq!(post(&cluster, "unmarked").await.status, 201);
        let named = |name: &str| rules("").replace("'orders'", &format!("'{name}'"));
        for name in ["purchases", "sales"] {
            apply(&cluster, &named(name)).await;
        }

        let crashed = post(&cluster, "crashed").await;
        assert_eq!(upstream.executions("crashed"), 1);
        assert_eq!(crashed.code(), "outcome-unknown");
        assert_eq!(post(&cluster, "crashed").await.code(), "outcome-indeterminate");

        assert_eq!(post(&cluster, "marked").await.status, 201);
        assert_eq!(post(&cluster, "resumed").await.status, 201);
    });
}
