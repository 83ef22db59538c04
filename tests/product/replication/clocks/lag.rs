//! Requests that begin while cluster time lags behind the wall clocks.

use super::*;
use crate::recovery::quarantine::lookup_api;
use crate::support::console::Admin;

const DAY: i64 = 86_400;

fn lookup_of_a_week(api: impl std::fmt::Display) -> String {
    format!(
        "[operation.reconcile]\nurl = 'http://{api}/{{key}}'\n\
         found.'/state' = 'paid'\nnot_found.'/state' = 'none'\nresponse.status = 201\n\
         release_after = '1s'\nconfirmations = 2\nmax_age = '7d'\n"
    )
}

impl Skewed {
    /// Applies the initial policy with an operation for `/orders`.
    async fn configure(&self, settings: &str) {
        Admin("ops", self.cluster.api(0)).features_active().await;
        let rules = fs::read_to_string(self.file("policy.toml")).unwrap()
            + "[[operation]]\nmatch = 'POST /orders'\n"
            + settings;
        let applied = self.cluster.apply(0, &rules, false).await;
        assert_eq!(applied.status, 200, "{applied:?}");
    }

    /// Sends a request whose response is always lost, and returns how often it has run.
    async fn lose(&self, key: &str, node: usize) -> usize {
        Order::new(key).path("/orders?drop=after").deliver(self.cluster.gateway(node)).await;
        self.upstream.executions(key)
    }

    /// Stops all nodes, and starts two of them. Only the first one's clock shows the outage.
    /// Returns once the second node, which has the old date, has noticed that.
    async fn split_clocks(&mut self, offset: i64) {
        self.kill().await;
        self.set_clocks(0..1, offset);
        self.spawn(0..2);
        self.cluster.node_ready(1).await;
        until("the clocks disagree", || async {
            let status = Admin("ops", self.cluster.api(1)).get("cluster").await;
            status["clock"]["step"]["step_ms"].as_i64() > Some(DAY * 1000)
        })
        .await;
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn miss_releases_only_keys_from_after_an_outage_that_outlasts_max_age() {
    run(async {
        let nodes = Skewed::start(1, 0).await;
        let drain = "max_execution = '2s'\nanswer_within = '2s'\n";
        nodes.configure(drain).await;
        assert_eq!(nodes.lose("before", 0).await, 1);

        nodes.set_clocks(0..1, 8 * DAY);
        nodes.expect_step(8 * DAY).await;
        let forgetful = lookup_api(Upstream::start().await).await;
        nodes.configure(&(drain.to_owned() + &lookup_of_a_week(forgetful))).await;
        until("a new key is released", || async { nodes.lose("during", 0).await == 2 }).await;
        until("the old key's miss is unproven", || async {
            nodes.get("/v1/admin/records?key=before").await.text().contains("unproven")
        })
        .await;

        // No retry touches this record after the step, so only the reconciler can correct it.
        assert_eq!(nodes.lose("accepted", 0).await, 1);
        let accept = format!("cluster accept-clock --reason real --api {}", nodes.cluster.api(0));
        nodes.cluster.cli(&accept).await.unwrap();
        until("the key is released after the step", || async {
            !nodes.get("/v1/admin/records").await.text().contains("\"accepted\"")
        })
        .await;
        assert_eq!(nodes.lose("accepted", 0).await, 2);
        assert_eq!(nodes.lose("before", 0).await, 1);
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn miss_releases_no_key_whose_age_a_step_back_has_hidden() {
    run(async {
        let nodes = Skewed::start(1, 8 * DAY).await;
        let drain = "max_execution = '2s'\nanswer_within = '2s'\n";
        nodes.configure(drain).await;
        assert_eq!(nodes.lose("before", 0).await, 1);

        nodes.set_clocks(0..1, 0);
        nodes.expect_step(-8 * DAY).await;
        nodes.expect_step(0).await;
        let forgetful = lookup_api(Upstream::start().await).await;
        nodes.configure(&(drain.to_owned() + &lookup_of_a_week(forgetful))).await;

        until("a new key is released", || async { nodes.lose("after", 0).await == 2 }).await;
        until("the old key's miss is unproven", || async {
            assert_eq!(nodes.lose("before", 0).await, 1);
            nodes.get("/v1/admin/records?key=before").await.text().contains("unproven")
        })
        .await;
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn node_that_has_missed_an_outage_serves_new_payments_and_takes_over_no_old_key() {
    run(async {
        let mut nodes = Skewed::start(3, 0).await;
        let settings = "on_unknown = 'resume'\njournal = 'always'\nretention = '7d'\n\
                        [[operation]]\nmatch = 'POST /charges'\non_unknown = 'takeover'\n\
                        downstream = [{ idempotent = true, retention = '24h' }]\n";
        nodes.configure(settings).await;
        keep_journals(&nodes.upstream, 20 * DAY);
        let charge = Order::new("charge").path("/charges?drop=after");
        charge.deliver(nodes.cluster.gateway(0)).await;
        let attempts = nodes.upstream.executions("charge");

        nodes.split_clocks(20 * DAY).await;
        let paid = Order::new("new").deliver(nodes.cluster.gateway(1)).await;
        assert_eq!(paid.status, 201, "{paid:?}");

        // Its provider has forgotten the key.
        until("the charge waits for an operator", || async {
            let response = charge.deliver(nodes.cluster.gateway(1)).await;
            assert_eq!(nodes.upstream.executions("charge"), attempts);
            response.code() == "outcome-indeterminate"
        })
        .await;
    });
}
