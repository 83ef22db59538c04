use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;

/// What a handshake takes on the simulated processor, which so serves 100 a second.
const COST: Duration = Duration::from_millis(10 * TURNS_PER_THREAD as u64);

const SECOND: Duration = Duration::from_secs(1);

/// A client that gives up after `patience`. Returns how long it has waited, if it was served.
fn connect(queue: &Arc<HandshakeQueue>, patience: Duration) -> JoinHandle<Option<Duration>> {
    let queue = Arc::clone(queue);
    tokio::spawn(async move {
        let began = Instant::now();
        let _turn = timeout(patience, queue.turn()).await.ok()??;
        let waited = began.elapsed();
        sleep(COST).await;
        Some(waited)
    })
}

/// Offers five times the capacity for 20 s. Returns the waits of the served clients.
async fn surge(queue: &Arc<HandshakeQueue>, patience: Duration) -> Vec<Duration> {
    let mut clients = Vec::new();
    for _ in 0..10_000 {
        clients.push(connect(queue, patience));
        sleep(Duration::from_millis(2)).await;
    }
    join_all(clients).await.into_iter().filter_map(Result::unwrap).collect()
}

#[tokio::test(start_paused = true)]
async fn bursts_that_fit_are_served_whole() {
    let queue = HandshakeQueue::new(1, 400);
    for _ in 0..3 {
        let clients = join_all((0..400).map(|_| connect(&queue, 10 * SECOND))).await;
        assert!(clients.into_iter().all(|waited| waited.unwrap().is_some()));
    }
    assert_eq!(queue.state().free, TURNS_PER_THREAD);
}

#[tokio::test(start_paused = true)]
async fn surge_is_served_at_capacity_while_its_clients_still_wait() {
    let queue = HandshakeQueue::new(1, 8192);
    let waits = surge(&queue, 10 * SECOND).await;
    assert!(waits.iter().filter(|waited| **waited < 2 * SECOND).count() >= 2000);
    assert_eq!(connect(&queue, SECOND).await.unwrap(), Some(Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn every_health_check_passes_among_the_connections_of_its_load_balancer() {
    let queue = HandshakeQueue::new(1, 8192);
    let checks = async {
        for _ in 0..30 {
            assert!(connect(&queue, 2 * SECOND).await.unwrap().is_some());
            sleep(Duration::from_millis(137)).await;
        }
    };
    let (waits, ()) = tokio::join!(surge(&queue, SECOND), checks);
    assert!(waits.iter().filter(|waited| **waited < SECOND / 10).count() >= 1900);
}

#[tokio::test(start_paused = true)]
async fn standing_queue_leaves_most_connections_free() {
    let queue = HandshakeQueue::new(1, 400);
    let length = async {
        sleep(2 * WAIT_MAX).await;
        queue.state().waiters.len()
    };
    let (waits, length) = tokio::join!(surge(&queue, 10 * SECOND), length);
    assert!(length <= 100 && waits.len() >= 2000, "{length} wait, {} served", waits.len());
}
