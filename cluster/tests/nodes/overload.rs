//! A shard that refuses new claims still finishes the granted ones.

use futures_util::FutureExt;

use super::*;

#[tokio::test]
async fn completion_is_not_crowded_out_by_new_claims() {
    let cluster = Cluster::started(1, 1).await;
    let (node, deadline) = (cluster.node(0), Instant::now() + TIMEOUT);
    let grant = granted(node, "paid").await;
    // The shard runs on this thread, so its queue only grows until the next `await`.
    let refusal = (0..100_000).find_map(|number| {
        node.submit(claim(node, &format!("new-{number}"), "one"), deadline).now_or_never()
    });
    assert_eq!(refusal, Some(Err(SubmitError::Overloaded)));
    let completion = Command::Complete { name: name("paid"), grant, response: response(vec![]) };
    assert_eq!(node.submit(completion, deadline).await.unwrap().outcome, Outcome::Completed);
}
