//! Stored requests, from their claims to their background attempts.
//!
//! What a process knows about an operation is global, so each test has one of its own.

use std::sync::Arc;

use protocol::record::State;
use protocol::steps::Steering;
use protocol::stored::Obstacle;
use protocol::{Command, Record};
use tokio::sync::{Notify, watch};

use super::client::Served;
use super::policy;
use super::stub::{Step, Stub};
use crate::config::encryption::EncryptionSettings;
use crate::gateway::background;
use crate::net::shutdown;
use crate::store::encryption::Encryption;
use crate::store::tests::MemoryBackend;

fn operation(name: &str) -> String {
    format!(
        "[[operation]]\nname = '{name}'\nmatch = 'POST /orders'\non_unknown = 'resume'\n\
         journal = 'always'\nresume_for = '1h'\n"
    )
}

/// A failure's `Retry-After` makes the client leave at once.
fn response(status: u16, marker: &str) -> Step {
    let marker = format!("{marker}; database=\"\"");
    let head = format!("HTTP/1.1 {status} \r\nidempotency-journal: {marker}\r\nretry-after: 600");
    Step::Write(format!("{head}\r\ncontent-length: 0\r\n\r\n").into_bytes())
}

async fn serve(stub: &Stub, operations: &str) -> Served {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "ab".repeat(32)).unwrap();
    let settings = EncryptionSettings { key_file: file.path().to_owned(), decrypt_only: false };
    let keys = Encryption::start(Some(&settings)).unwrap();

    let backend = MemoryBackend::running();
    backend.with_shard(|shard| shard.request_keys = Some(keys));
    Served::requesting(backend, stub.address, operations).await
}

fn steer(backend: &MemoryBackend, action: Steering) {
    let fence = backend.record().unwrap().generation().unwrap().fence;
    backend.decide(Command::Steer { name: backend.name().unwrap(), fence, action });
}

/// Sends a request, and returns whether its client is told that it will be finished.
async fn is_promised(served: &Served) -> bool {
    let got = served.keyed("POST /orders", "k", "card").await;
    serde_json::from_slice::<serde_json::Value>(&got.body).unwrap()["resume_for_ms"].is_u64()
}

/// Leaves a request unfinished, and makes background attempts with these further settings until its
/// record is as `wanted`.
async fn resend(name: &str, settings: &str, wanted: impl Fn(&Record) -> bool) -> Stub {
    let responses = [response(503, "incomplete"), response(201, "complete")];
    let stub = Stub::scripted(responses.map(|response| vec![response])).await;
    let served = serve(&stub, &operation(name)).await;
    assert!(is_promised(&served).await);

    run_background(&served, &(operation(name) + settings), wanted).await;
    stub
}

async fn run_background(served: &Served, operations: &str, wanted: impl Fn(&Record) -> bool) {
    let has_pause = |record: &Record| {
        record.generation().unwrap().stored.iter().any(|stored| stored.retry_at.is_some())
    };
    served.backend.until_record(has_pause).await;
    steer(&served.backend, Steering::Resume);

    let policy = Arc::new(policy(operations));
    let gateway = served.gateway.under(Arc::clone(&policy), policy.authenticator());
    let (_sender, active) = watch::channel(Some((gateway, 1)));
    let (_stopper, stop) = shutdown::channel();
    tokio::spawn(background::run(active, stop));
    served.backend.until_record(wanted).await;
}

fn is_done(record: &Record) -> bool {
    matches!(record.generation().unwrap().state, State::Done { .. })
}

#[tokio::test]
async fn stored_request_is_finished_without_its_client() {
    let sent = resend("finished", "", is_done).await.seen();
    assert_eq!(sent.len(), 2);
    assert_eq!(sent[1].body, b"card");
    assert_eq!(sent[1].one("idempotency-key"), sent[0].one("idempotency-key"));
}

#[tokio::test]
async fn stored_request_is_finished_whether_or_not_its_claim_compared_cookie_pieces() {
    let policy = |name: &str, from: &str| {
        let auth = "[auth.passthrough]\ntenant = 'acme'\ncredentials = 'rotating'";
        format!("{auth}\nfrom = ['cookie:{from}']\n{}tenant = 'acme'\n", operation(name))
    };
    for (name, first_from) in [("compared", "sid"), ("uncompared", "other")] {
        let responses = [response(503, "incomplete"), response(201, "complete")];
        let stub = Stub::scripted(responses.map(|response| vec![response])).await;
        let served = serve(&stub, &policy(name, first_from)).await;
        let head = "POST /orders HTTP/1.1\r\nidempotency-key: k\r\ncookie: sid.0=a; sid.1=b";
        served.send_request(head, "card").await;

        run_background(&served, &policy(name, "sid"), is_done).await;
        assert_eq!(stub.seen().len(), 2, "{name}");
    }
}

#[tokio::test]
async fn stored_request_that_the_edge_would_reject_is_not_sent() {
    let is_rerouted = |record: &Record| {
        let mut stored = record.generation().unwrap().stored.iter();
        stored.any(|stored| stored.obstacle == Some(Obstacle::Rerouted))
    };
    let stub = resend("rejected", "profile = 'json-rpc'", is_rerouted).await;
    assert_eq!(stub.seen().len(), 1);
}

#[tokio::test]
async fn client_of_a_paused_request_is_not_told_that_it_will_be_finished() {
    let paused = Arc::new(Notify::new());
    let stub = Stub::always(vec![Step::Wait(paused.clone()), response(503, "incomplete")]).await;
    let served = serve(&stub, &operation("paused")).await;
    let pause = async {
        stub.requests(1).await;
        steer(&served.backend, Steering::Pause("ann".into()));
        paused.notify_one();
    };
    assert!(!tokio::join!(is_promised(&served), pause).0);
}
