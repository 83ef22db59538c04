//! An API that fails, crashes or freezes, and a gateway that dies.

use std::net::SocketAddr;
use std::process::Command;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::replication::standalone_gateways::Gateway;
use crate::support::tools;

#[test]
fn long_retry_after_ends_the_resends_and_reaches_the_client() {
    run(async {
        let (cluster, upstream) = start("").await;
        upstream.on("/orders", |_, _| {
            let response = Response::builder().status(503).header(JOURNAL, "incomplete");
            response.header("retry-after", 120).body(whole("")).unwrap()
        });
        let response = Order::new("k").post(cluster.gateway(0)).await;
        assert_eq!(response.code(), "outcome-unknown");
        assert!(response.header("retry-after").unwrap().parse::<u32>().unwrap() > 60);
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn crashing_request_waits_for_an_operator_whichever_gateway_retries_it() {
    run(async {
        let (cluster, upstream) = start("answer_within = '1s'").await;
        show_marker(&cluster, &upstream).await;
        let other = Gateway::start(&cluster, &upstream, "gateway").await;
        let order = Order::new("k").path("/orders?drop=after");
        until("the request is stopped", async || {
            order.post(other.listen).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            order.post(cluster.gateway(0)).await.code() == "outcome-indeterminate"
        })
        .await;
        assert_eq!(upstream.executions("k"), 5);
        let listed = cluster.cli(&format!("records list --api {}", cluster.api(0))).await.unwrap();
        assert!(listed.contains("crashing"), "{listed}");
    });
}

#[test]
fn missing_journal_is_known_to_other_processes_and_after_a_restart() {
    run(async {
        let (mut cluster, upstream) = start("").await;
        let other = Gateway::start(&cluster, &upstream, "gateway").await;
        // A request that begins while resuming is suspended is not resumable.
        let is_suspended = async |cluster: &Cluster, gateway| {
            let key = crate::support::fresh_key();
            script(&upstream, &[(500, ""), (403, "")]);
            Order::new(&key).post(gateway).await;
            record(cluster, &key).await["state"] == "indeterminate"
        };
        assert!(!is_suspended(&cluster, cluster.gateway(0)).await);
        script(&upstream, &[(201, "")]);
        assert_eq!(Order::new("unmarked").post(other.listen).await.status, 201);
        until("the node knows", || is_suspended(&cluster, cluster.gateway(0))).await;

        drop(other);
        cluster.kill(0);
        cluster.start(0, &[]);
        cluster.ready().await;
        assert!(is_suspended(&cluster, cluster.gateway(0)).await);
        let other = Gateway::start(&cluster, &upstream, "gateway").await;
        assert!(is_suspended(&cluster, other.listen).await);
        show_marker(&cluster, &upstream).await;
        until("the gateway resumes", async || !is_suspended(&cluster, other.listen).await).await;
    });
}

/// Connects each client to the first of `targets` that accepts, and passes nothing on while
/// `is_frozen`.
async fn relay(
    address: impl tokio::net::ToSocketAddrs,
    targets: Vec<SocketAddr>,
    is_frozen: impl Fn() -> bool + Clone + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&targets[..]).await.unwrap();
            let is_frozen = is_frozen.clone();
            tokio::spawn(async move {
                let mut copy =
                    std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
                std::future::poll_fn(|cx| match is_frozen() {
                    true => std::task::Poll::Pending,
                    false => copy.as_mut().poll(cx),
                })
                .await
            });
        }
    });
    address
}

#[test]
fn request_leaves_a_frozen_replica() {
    run(async {
        let (frozen, working) = (Upstream::start().await, Upstream::start().await);
        script(&working, &[(201, "complete")]);
        let watched = frozen.clone();
        let address =
            relay("127.0.0.1:0", vec![frozen.address], move || !watched.ledger().is_empty()).await;
        let urls = [address, working.address].map(|it| format!("http://{it}"));
        let mut cluster = Setup::single(rules(""), address).prepare();
        cluster.start_with_upstreams(0, &format!("upstream = {urls:?}\nhealth_check.path = '/'"));
        cluster.ready().await;
        // A request that stayed would get `outcome-pending`.
        until("a request has met the frozen replica", async || {
            let order = Order::new(&crate::support::fresh_key()).path("/orders?hold=50");
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            !frozen.ledger().is_empty()
        })
        .await;
    });
}

#[test]
fn new_request_waits_for_a_restarting_api() {
    run(async {
        let upstream = Upstream::start().await;
        let address = crate::support::cluster::Node::reserve().api;
        let (cluster, order) = (Setup::single(rules(""), address).start().await, Order::new("k"));
        let (response, _) = tokio::join!(order.post(cluster.gateway(0)), async {
            until("a refusal", async || cluster.log(0).contains("request not sent")).await;
            relay(address, vec![upstream.address], || false).await
        });
        assert_eq!((response.status.as_u16(), upstream.executions("k")), (201, 1));
    });
}

#[test]
fn outage_behind_a_tcp_proxy_is_not_blamed_on_the_request() {
    run(async {
        let upstream = Upstream::start().await;
        script(&upstream, &[(201, "complete")]);
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rules = rules("answer_within = '60s'");
        let cluster = Setup::single(rules, proxy.local_addr().unwrap()).start().await;
        let api = upstream.address;
        tokio::spawn(async move {
            for number in 0.. {
                let (mut client, _) = proxy.accept().await.unwrap();
                if number == 0 {
                    assert!(client.read(&mut [0; 4096]).await.unwrap() > 0);
                    let head = format!("HTTP/1.1 500 No\r\n{JOURNAL}: incomplete\r\n\r\n");
                    client.write_all(head.as_bytes()).await.unwrap();
                    client.shutdown().await.unwrap();
                    drop(client.read_to_end(&mut Vec::new()).await);
                } else if number <= 6 {
                    tokio::time::sleep(Duration::from_millis(30)).await;
                } else {
                    let mut server = TcpStream::connect(api).await.unwrap();
                    drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
                }
            }
        });
        let response = Order::new("k").post(cluster.gateway(0)).await;
        assert_eq!(response.status, 201, "{response:?}");
    });
}

#[test]
fn duplicate_does_not_wait_for_a_live_gateway() {
    run(async {
        let (cluster, upstream) = start("").await;
        let (order, gateway) = (Order::new("k").path("/orders?hold=15000"), cluster.gateway(0));
        order.post_and_leave(gateway, Duration::from_secs(2)).await;
        until("the request runs", async || upstream.executions("k") == 1).await;
        assert_eq!(order.post(gateway).await.code(), "key-in-progress");
    });
}

#[test]
#[ignore = "needs Stripe's Python library"]
fn default_retries_of_stripe_outlast_a_killed_gateway() {
    run(async {
        let upstream = Upstream::start().await;
        let looked_up = format!(
            "[[operation]]\nmatch = 'POST /charges'\n[operation.reconcile]\n\
             url = 'http://{}/paid?key={{upstream_key}}'\nnot_found_status = [404]\n\
             found.'/paid' = true\nresponse.status = 201\n",
            lookup_api().await
        );
        let cluster = Setup::single(rules(&looked_up), upstream.address).start().await;
        script(&upstream, &[(201, "complete")]);
        let mut outputs = Vec::new();
        for name in ["charges", "orders"] {
            let doomed = Gateway::start(&cluster, &upstream, name).await;
            let balancer =
                relay("127.0.0.1:0", vec![doomed.listen, cluster.gateway(0)], || false).await;
            let (mut client, before) =
                (Command::new(tools::python("stripe")), upstream.ledger().len());
            client.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/stripe_charge.py"));
            client.args([format!("http://{balancer}"), api_key("a"), format!("/{name}?hold=2000")]);
            let output = tokio::task::spawn_blocking(move || client.output().unwrap());
            until("the request runs", async || upstream.ledger().len() > before).await;
            drop(doomed);
            outputs.push(output);
        }
        for output in outputs {
            let output = output.await.unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        let has_journal = upstream.ledger().into_iter().map(|it| it.headers.contains_key(JOURNAL));
        assert_eq!(Vec::from_iter(has_journal), [false, true, true]);
    });
}

/// Finds every payment.
async fn lookup_api() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let paid = async |_| Response::builder().body(whole(r#"{"paid":true}"#));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (stream, service) =
                (hyper_util::rt::TokioIo::new(stream), hyper::service::service_fn(paid));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(stream, service),
            );
        }
    });
    address
}
