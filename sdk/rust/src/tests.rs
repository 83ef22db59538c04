//! What the client sends to a scripted server. The shared scenarios are in `sdk/tests`.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use futures_util::FutureExt;
use http::{HeaderMap, Request, Uri};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tower::Service;

use crate::{BoxError, Client, Error, FinalError, Grant, IdempotencyLayer, NothingSent};

const JOURNAL: &str = "idempotency-journal";

fn granted() -> Value {
    json!({
        "state": "claimed", "fence": 1, "lease_ms": 600_000, "lease_expires_in_ms": 600_000,
        "journal": "granted",
    })
}

/// A client whose calls all get `answer`, and the paths and bodies of those calls.
async fn scripted(answer: Value) -> (Client, mpsc::Receiver<(Uri, Value)>) {
    let (sender, calls) = mpsc::channel(8);
    let server = Router::new().fallback(move |uri: Uri, Json(body): Json<Value>| async move {
        sender.send((uri, body)).await.unwrap();
        Json(answer)
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, server).into_future());
    (Client::new([url], "dev").unwrap(), calls)
}

#[tokio::test]
async fn middleware_passes_on_only_the_clusters_journal() {
    let verified = json!({"state": "pass", "journal": "verified"});
    for answer in [granted(), verified, json!({"state": "pass"})] {
        let (client, mut calls) = scripted(answer.clone()).await;
        let (sender, mut received) = mpsc::channel(1);
        let handler = move |headers: HeaderMap| async move { sender.send(headers).await.unwrap() };
        let layer = IdempotencyLayer::new(client, |_| None);
        let mut app: Router = Router::new().route("/orders", post(handler)).layer(layer);
        let request = Request::post("/orders").header(JOURNAL, "forged");
        app.call(request.body(String::new()).unwrap()).await.unwrap();

        let (_, claim) = calls.try_recv().unwrap();
        assert_eq!(claim["headers"], json!([[JOURNAL, "forged"]]));
        let headers = received.try_recv().unwrap();
        assert_eq!(headers.get(JOURNAL).map(|it| it.to_str().unwrap()), answer["journal"].as_str());
    }
}

#[tokio::test]
async fn a_worker_has_an_outcome_only_if_its_journal_is_complete() {
    let declined = || Err(FinalError::new("Declined", "no funds").into());
    let cases: [(_, Result<(), BoxError>, _); 6] = [
        ("complete", Ok(()), "complete"),
        ("complete; report=\"e30\"", Ok(()), "complete"),
        ("complete", declined(), "complete"),
        ("blocked; step=\"mail\"", Ok(()), "unknown"),
        ("incomplete", declined(), "unknown"),
        ("incomplete", Err(NothingSent("refused".into()).into()), "unknown"),
    ];
    for (marker, result, call) in cases {
        let (client, mut calls) = scripted(granted()).await;
        let run = client.run("jobs", "k", 1, |grant| async move {
            assert_eq!(grant.journal(), Some("granted"));
            grant.set_journal_marker(marker);
            result
        });
        assert_eq!(matches!(run.await, Err(Error::Work(_))), call == "unknown");
        let (_claim, (uri, report)) = (calls.try_recv(), calls.try_recv().unwrap());
        assert_eq!(uri.path(), format!("/v1/claims/{call}"));
        assert_eq!(report["journal"], marker);
    }
}

#[tokio::test]
async fn middleware_reports_the_authority_apart_from_the_headers() {
    let (client, mut calls) = scripted(json!({"state": "pass"})).await;
    let mut app: Router = Router::new().layer(IdempotencyLayer::new(client, |_| None));
    let request = Request::post("https://shop.example:8443/orders");
    app.call(request.body(String::new()).unwrap()).await.unwrap();
    let (uri, claim) = calls.try_recv().unwrap();
    assert_eq!((uri.query(), &claim["headers"]), (Some("authority=shop.example"), &json!([])));
}

#[tokio::test]
async fn close_waits_for_a_request_whose_client_has_left() {
    let (client, mut calls) = scripted(granted()).await;
    let started = Arc::new(Notify::new());
    let finish = Arc::new(Notify::new());
    let signals = (Arc::clone(&started), Arc::clone(&finish));
    let handler = move || async move {
        signals.0.notify_one();
        signals.1.notified().await;
    };
    let layer = IdempotencyLayer::new(client.clone(), |_| None);
    let mut app: Router = Router::new().route("/orders", post(handler)).layer(layer);
    tokio::select! {
        _ = app.call(Request::post("/orders").body(String::new()).unwrap()) => panic!("too early"),
        () = started.notified() => {}
    }

    finish.notify_one();
    client.close().await;
    let _claim = calls.try_recv();
    assert_eq!(calls.try_recv().unwrap().0.path(), "/v1/claims/http/complete");
}

#[tokio::test]
async fn close_gives_up_on_work_that_does_not_end() {
    let client = Client::in_memory().request_timeout(Duration::from_millis(10));
    let run = client.run("jobs", "k", 1, |_| pending::<Result<(), BoxError>>());
    tokio::select! {
        biased;
        _ = run => panic!("the work cannot end"),
        () = client.close() => {}
    }
}

#[tokio::test]
async fn a_closed_client_serves_only_nested_runs() {
    let client = Client::in_memory().request_timeout(Duration::from_secs(3600));
    let may_end = Notify::new();
    let work = async |_| {
        may_end.notified().await;
        Ok(client.run("jobs", "nested", 1, |_| async { Ok(()) }).await?)
    };
    let mut earlier = pin!(client.run("jobs", "earlier", 1, work));
    assert!(earlier.as_mut().now_or_never().is_none());

    let mut first = pin!(client.close());
    let mut second = pin!(client.close());
    assert!(first.as_mut().now_or_never().is_none());
    assert!(second.as_mut().now_or_never().is_none());

    let later = client.run("jobs", "later", 1, |_| pending::<Result<(), BoxError>>());
    assert!(matches!(later.await, Err(Error::Unavailable(_))));
    let mut app: Router = Router::new().layer(IdempotencyLayer::new(client.clone(), |_| None));
    let response = app.call(Request::post("/orders").body(String::new()).unwrap()).await;
    assert_eq!(response.unwrap().status(), 503);

    may_end.notify_one();
    earlier.await.unwrap();
    assert!(first.now_or_never().is_some());
    assert!(second.now_or_never().is_some());
}

#[tokio::test]
async fn close_waits_for_the_begun_items_of_a_batch_and_refuses_the_rest() {
    let client = Client::in_memory().request_timeout(Duration::from_secs(3600));
    let (begun, ended) = (Notify::new(), AtomicUsize::new(0));
    let work = async |_, _| {
        begun.notify_one();
        tokio::time::sleep(Duration::from_millis(20)).await;
        Ok(ended.fetch_add(1, Ordering::Relaxed))
    };
    let batch = client.run_batch("jobs", (0..300).map(|it| (it.to_string(), it)), work);
    let close = async {
        begun.notified().await;
        client.close().await;
        ended.load(Ordering::Relaxed)
    };
    let (results, ended) = tokio::join!(batch, close);
    assert_eq!(ended, 256);
    assert!(results[256..].iter().all(|it| matches!(it, Err(Error::Unavailable(_)))));
}

#[tokio::test]
async fn close_inside_the_work_does_not_wait_for_that_work() {
    let client = Client::in_memory().request_timeout(Duration::from_secs(3600));
    let work = async |_| {
        client.close().await;
        Ok(7)
    };
    let run = tokio::time::timeout(Duration::from_secs(60), client.run("jobs", "k", 1, work));
    assert_eq!(run.await.unwrap().unwrap(), 7);

    let client = Client::in_memory().request_timeout(Duration::from_secs(3600));
    let batch = client.run_batch("jobs", [("item", 1)], async |_, _| {
        client.close().await;
        Ok(7)
    });
    let results = tokio::time::timeout(Duration::from_secs(60), batch).await.unwrap();
    assert!(matches!(results[..], [Ok(7)]));
}

/// The README releases a key only before the call, so a refusal after a payment keeps it.
#[tokio::test]
async fn readme_rule_keeps_the_key_of_a_provider_that_pays_and_dies() {
    let readme = include_str!("../README.md");
    let guard = "if grant.is_lease_lost() {\n                return Err(NothingSent(";
    assert!(readme.contains(guard) && readme.matches("NothingSent(").count() == 1);

    let client = Client::in_memory();
    let provider = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = provider.local_addr().unwrap();
    let pay = |grant: Grant| async move {
        if grant.is_lease_lost() {
            return Err(NothingSent("too late to start".into()).into());
        }
        let _paid = TcpStream::connect(address).await?;
        drop(provider);
        TcpStream::connect(address).await?; // A resend, or the target of a redirect.
        Ok(())
    };
    assert!(matches!(client.run("payouts", "k", 1, pay).await, Err(Error::Work(_))));
    let again = client.run("payouts", "k", 1, |_| async { Ok(()) }).await;
    assert!(matches!(again, Err(Error::Indeterminate(_))));
}
