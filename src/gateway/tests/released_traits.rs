//! A gateway on a custom backend, which implements only the released traits.

use super::client::Served;
use super::stub::Stub;
use crate::service::backend::tests::{Kind, MemoryBackend};

const RESUMED: &str =
    "[[operation]]\nmatch = 'POST /pay'\non_unknown = 'resume'\njournal = 'always'\n";

async fn serve(backend: MemoryBackend, status: u16) -> (Stub, Served) {
    let headers = "idempotency-journal: complete\r\ncontent-length: 0";
    let stub = Stub::responding(&format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n")).await;
    let served = Served::requesting(backend, stub.address, RESUMED).await;
    (stub, served)
}

#[tokio::test]
async fn custom_backend_stores_releases_and_fails_closed() {
    for (status, end, retry, runs) in
        [(201, Kind::Complete, 201, 1), (429, Kind::Release, 429, 2), (504, Kind::Unknown, 409, 1)]
    {
        let (stub, served) = serve(MemoryBackend::released(), status).await;
        served.keyed("POST /orders", "k", "{}").await;
        served.backend.until(end, 1).await;
        assert_eq!(served.keyed("POST /orders", "k", "{}").await.status(), retry);
        assert_eq!(stub.seen().len(), runs);
    }
}

#[tokio::test]
async fn only_the_current_cluster_runs_a_request_with_a_journal() {
    for (backend, status, runs) in
        [(MemoryBackend::released(), 503, 0), (MemoryBackend::running(), 201, 1)]
    {
        let (stub, served) = serve(backend, 201).await;
        assert_eq!(served.keyed("POST /pay", "k", "{}").await.status(), status);
        assert_eq!(stub.seen().len(), runs);
    }
}
