//! The API on a custom backend, which implements only the released traits.

use super::*;

#[tokio::test]
async fn custom_backend_claims_lists_and_resolves() {
    let (policy, _) = Policy::parse(Path::new("policy.toml"), &policy()).unwrap();
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    let (backend, memory) = (MemoryBackend::default(), BodyMemory::new(BodyMemory::DEFAULT));
    let router = crate::api::router(backend.clone(), Arc::new(policy), metrics, memory);
    let served = Served { backend, router };

    let (paid, unpaid) = (served.lose("A", "paid").await, served.lose("A", "unpaid").await);
    assert_eq!(served.list("").await["records"].as_array().unwrap().len(), 2);
    served.backend.advance(Millis::from_secs(3600));
    for verdict in [completed(&paid, "A"), released(&unpaid, "A")] {
        assert_eq!(served.resolve("ops", verdict).await.0, 200);
    }
    assert_eq!(served.claim("A", "paid", "retry").await.1["state"], "completed");
    assert_eq!(served.claim("A", "unpaid", "retry").await.0, 201);
    assert_eq!(served.send("GET", "/v1/admin/cluster", "eye", Value::Null).await.0, 200);
}
