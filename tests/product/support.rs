//! Test support: clusters of the real binary, a stub upstream and a small HTTP client.

pub(crate) mod app;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod http;
pub(crate) mod links;
pub(crate) mod policy;
pub(crate) mod proxy;
pub(crate) mod s3;
pub(crate) mod seaweedfs;
#[path = "../keys/signer.rs"]
pub(crate) mod signer;
pub(crate) mod sso;
pub(crate) mod tools;
pub(crate) mod upstream;
pub(crate) mod verdicts;

use std::future::Future;
use std::time::{Duration, Instant};

/// Runs a test on its own runtime, with a timeout.
pub(crate) fn run<F: Future<Output = ()>>(test: F) {
    run_within(Duration::from_secs(180), test);
}

pub(crate) fn run_within<F: Future<Output = ()>>(bound: Duration, test: F) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        // Borrowed, so that its clusters are dropped by the panic and print their logs.
        let test = std::pin::pin!(test);
        tokio::time::timeout(bound, test).await.expect("the test ends within its bound");
    });
}

/// Polls `condition` every few milliseconds until it holds.
pub(crate) async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let begin = Instant::now();
    while !condition().await {
        assert!(begin.elapsed() < Duration::from_secs(60), "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// How often a test repeats itself: `usual` times, or `exhaustive` times with `EXHAUSTIVE=1`.
pub(crate) fn repetitions(usual: usize, exhaustive: usize) -> usize {
    if is_exhaustive() { exhaustive } else { usual }
}

pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("EXHAUSTIVE").is_some_and(|value| value == "1")
}

/// A key that no other test uses.
pub(crate) fn fresh_key() -> String {
    format!("key-{:032x}", rand::random::<u128>())
}

/// Letters and digits, which compression shortens by only a quarter.
pub(crate) fn random_text(bytes: usize) -> String {
    rand::distr::SampleString::sample_string(&rand::distr::Alphanumeric, &mut rand::rng(), bytes)
}
