//! A restore of more records than it keeps in flight.

use futures_util::{StreamExt, stream};
use http::Response;

use super::{cluster, fine, start};
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

const KEYS: usize = 120;
const RESPONSE_BYTES: usize = 40_000;

#[test]
fn every_record_of_many_batches_reaches_its_new_shard() {
    run(async {
        let upstream = Upstream::start().await;
        upstream.on("/orders", |_, _| {
            Response::new(whole(rand::random::<[u8; RESPONSE_BYTES]>().to_vec()))
        });
        let policy = policy(&["a"], &admin("ops", "operator"));
        let setup = Setup { shards: Some(2), ..Setup::new(policy, upstream.address) };
        let (old, new) = tokio::join!(start(1, &upstream, ""), setup.start());
        let responses = |gateway| {
            let post = move |key| async move {
                Order::new(&format!("k{key}")).deliver(gateway).await.body
            };
            stream::iter(0..KEYS).map(post).buffered(8).collect::<Vec<_>>()
        };
        let first = responses(old.gateway(0)).await;
        assert!(first.iter().all(|body| body.len() == RESPONSE_BYTES));

        let folder = tempfile::tempdir().unwrap();
        fine(&cluster("backup", folder.path(), &old, 0).await);
        assert_eq!(fine(&cluster("restore", folder.path(), &new, 0).await)["records"], KEYS);
        assert!(responses(new.gateway(1)).await == first, "a response differs");

        until("the status counts each key once", || async {
            let status = new.cli(&format!("cluster status --api {}", new.api(0))).await.unwrap();
            status.contains(&format!("storage of the cluster: about {KEYS} keys"))
        })
        .await;
    });
}
