//! Compares this gateway's health checks with those of the others, for `/readyz/traffic?upstream`.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Client, compare_services};

use crate::gateway::Upstreams;
use crate::net::shutdown::Stop;

const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the gateway starts to shut down. `takes_traffic` is the result of the plain check.
pub(super) async fn run(
    client: Client,
    upstreams: Arc<Upstreams>,
    takes_traffic: impl Fn() -> bool,
    mut edge: Stop,
) {
    // A gateway without checks neither withdraws nor counts as the better one.
    if !upstreams.has_health_checks() {
        return;
    }

    let compare = async move {
        loop {
            let mut checks = upstreams.checks();
            // No balancer sends traffic here, so no other gateway may withdraw in its favour.
            if !takes_traffic() {
                checks.passed.values_mut().for_each(|age| *age = None);
            }
            compare_services(&client, checks).await;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        () = compare => {}
        () = edge.requested() => {}
    }
}
