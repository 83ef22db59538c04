//! Server-sent events from FastAPI under uvicorn, with `stream = true`.

use std::net::SocketAddr;

use ::http::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::{Order, parse, send};
use crate::support::policy::{api_key, policy};
use crate::support::{run, until};

const STREAM: &str = "[[operation]]\nmatch = 'POST /events'\nstream = true\nlease = '5s'\n\
                      answer_within = '6s'\n";

/// Sends the order and reads up to the first event.
async fn first_event(gateway: SocketAddr, order: &Order) -> (TcpStream, Vec<u8>) {
    let Order { tenant, key, path, body } = order;
    let (secret, length) = (api_key(tenant), body.len());
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: api\r\nconnection: close\r\nidempotency-key: {key}\r\n\
         authorization: Bearer {secret}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    let mut socket = TcpStream::connect(gateway).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"event 0\n\n") {
        let byte = socket.read_u8().await;
        received.push(byte.unwrap_or_else(|_| panic!("{}", received.escape_ascii())));
    }
    (socket, received)
}

#[test]
#[ignore = "needs FastAPI"]
fn events_that_outlast_the_lease_are_replayed_even_if_the_client_left() {
    run(async {
        let app = App::fastapi().await;
        let cluster = Setup::single(policy(&["a"], STREAM), app.address).start().await;
        let gateway = cluster.gateway(0);
        let orders =
            ["stays", "leaves"].map(|it| Order::new(it).path("/events?count=9&interval=1"));
        let (mut socket, mut received) = first_event(gateway, &orders[0]).await;
        drop(first_event(gateway, &orders[1]).await);
        socket.read_to_end(&mut received).await.unwrap();
        let events =
            |n| (0..9).map(|i| format!("data: execution {n} event {i}\n\n")).collect::<String>();
        assert_eq!(parse(&received).text(), events(1));
        assert!(orders[0].post(gateway).await.is_replay(), "the end of the stream is durable");
        for (order, number) in orders.iter().zip(1..) {
            until("the stream is stored", || async { order.post(gateway).await.is_replay() }).await;
            let replay = order.post(gateway).await;
            assert_eq!(replay.text(), events(number));
            assert_eq!(replay.header("content-type"), Some("text/event-stream; charset=utf-8"));
        }
        let executions = send(app.address, Method::GET, "/executions", &[], "").await.unwrap();
        assert_eq!(executions.json(), json!({ "stays": 1, "leaves": 1 }));
    });
}

#[test]
#[ignore = "needs FastAPI"]
fn the_claim_is_durable_before_the_first_event() {
    run(async {
        let app = App::fastapi().await;
        let mut cluster = Setup::single(policy(&["a"], STREAM), app.address).start().await;
        let (gateway, order) = (cluster.gateway(0), Order::new("k").path("/events?interval=600"));
        let _connection = first_event(gateway, &order).await;
        cluster.kill(0);
        cluster.start(0, &[]);
        cluster.ready().await;
        until("the lease ends", || async {
            order.post(gateway).await.code() == "outcome-indeterminate"
        })
        .await;
        let executions = send(app.address, Method::GET, "/executions", &[], "").await.unwrap();
        assert_eq!(executions.json(), json!({ "k": 1 }));
    });
}
