//! `Expect: 100-continue` is handled from the headers alone.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, parse};
use crate::support::policy::{SHORT_LEASES, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

const BODY: &[u8] = &[b'x'; 500_000];

struct Exchange {
    /// Whether `100 Continue` came before the body was sent.
    continued: bool,
    response: HttpResponse,
}

/// Sends headers with `Expect: 100-continue`, then the body. Waits for the `100` if `patient` is
/// set.
async fn send_request(cluster: &Cluster, lines: &str, length: usize, patient: bool) -> Exchange {
    let mut stream = TcpStream::connect(cluster.gateway(0)).await.unwrap();
    let head = format!(
        "POST /orders HTTP/1.1\r\nhost: api\r\nexpect: 100-continue\r\nconnection: close\r\n\
         content-type: application/octet-stream\r\ncontent-length: {length}\r\n{lines}\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut received = vec![0; 4096];
    let mut continued = false;
    let mut count = 0;
    if patient {
        let read = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut received));
        count = read.await.expect("an answer to the head").unwrap();
        continued = received[..count].starts_with(b"HTTP/1.1 100 ");
    }
    if continued || !patient {
        // The server may reject the request during this write.
        drop(stream.write_all(&BODY[..length.min(BODY.len())]).await);
    }
    received.truncate(count);
    drop(stream.read_to_end(&mut received).await);
    Exchange { continued, response: parse(&received) }
}

#[test]
fn head_decides_whether_the_body_is_wanted() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy(&["a"], SHORT_LEASES), upstream.address).start().await;
        let key = fresh_key();
        let bearer = format!("authorization: Bearer {}\r\n", api_key("a"));
        let keyed = format!("{bearer}idempotency-key: {key}\r\n");
        for (index, patient) in [true, true, false].into_iter().enumerate() {
            let exchange = send_request(&cluster, &keyed, BODY.len(), patient).await;
            assert_eq!(exchange.continued, patient, "the body decides whether it is the same");
            assert_eq!(
                (exchange.response.status.as_u16(), exchange.response.is_replay()),
                (201, index > 0)
            );
        }
        assert_eq!(upstream.executions(&key), 1);

        let refused = [
            ("idempotency-key: k\r\n".to_owned(), BODY.len(), 401, "unauthenticated"),
            (format!("{bearer}idempotency-key: a b\r\n"), BODY.len(), 400, "key-malformed"),
            (format!("{bearer}idempotency-key:\r\n"), BODY.len(), 400, "key-malformed"),
            (format!("{bearer}idempotency-key: k\r\n"), 17 << 20, 413, "body-too-large"),
        ];
        for (lines, length, status, code) in refused {
            let exchange = send_request(&cluster, &lines, length, true).await;
            assert!(!exchange.continued, "{code} is decided by the head");
            let said = (exchange.response.status.as_u16(), exchange.response.code());
            assert_eq!((said.0, said.1.as_str()), (status, code));
        }
        // A request without a key is forwarded with its body.
        assert_eq!(send_request(&cluster, "", BODY.len(), true).await.response.status, 201);
        assert_eq!(upstream.ledger().len(), 2);
    });
}
