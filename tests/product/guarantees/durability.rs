//! A response waits for a majority of the disks. A kill cannot show that, because it spares the
//! page cache.

use std::time::Duration;

use tokio::time::timeout;

use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

#[test]
fn response_is_withheld_until_a_second_disk_has_it() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], ""), upstream.address).start().await;
        let gateway = cluster.gateway(0);
        let post = async move || Order::new("k").path("/orders?gated").post(gateway).await;
        let mut client = tokio::spawn(async move { post().await });
        until("the request has run", async || upstream.executions("k") == 1).await;

        let hung_logs = [1, 2].map(|node| cluster.hang_log(node));
        upstream.release();
        let early = timeout(Duration::from_secs(1), &mut client).await;
        assert!(early.is_err(), "only one disk has the response: {early:?}");

        drop(hung_logs);
        let response = client.await.unwrap();
        assert_eq!(response.status, 201);
        assert_eq!(post().await.body, response.body);
    });
}
