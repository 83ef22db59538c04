//! OTLP export, decoded from the wire.

use std::process::Command;

use super::*;
use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

// Field numbers of the OTLP `Span` message. The first two are also those of its `Link`.
const TRACE_ID: u64 = 1;
const SPAN_ID: u64 = 2;
const PARENT_ID: u64 = 4;
const NAME: u64 = 5;
const ATTRIBUTES: u64 = 9;
const LINKS: u64 = 13;

fn varint(bytes: &mut Bytes) -> u64 {
    let length = bytes.iter().position(|byte| *byte < 0x80).unwrap() + 1;
    bytes.split_to(length).iter().rev().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f))
}

/// The values of a length-delimited protobuf field.
fn field(message: &Bytes, number: u64) -> Vec<Bytes> {
    let (mut rest, mut values) = (message.clone(), Vec::new());
    while !rest.is_empty() {
        let tag = varint(&mut rest);
        let length = match tag & 7 {
            0 => {
                varint(&mut rest);
                continue;
            }
            1 => 8,
            2 => varint(&mut rest) as usize,
            _ => 4,
        };
        values.extend(Some(rest.split_to(length)).filter(|_| tag >> 3 == number));
    }
    values
}

fn id(message: &Bytes, number: u64) -> String {
    field(message, number).concat().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Waits for a span that satisfies `wanted`.
async fn span(collector: &Receiver, what: &str, wanted: impl Fn(&Bytes) -> bool) -> Bytes {
    let find = || {
        let resources = collector.requests().into_iter().flat_map(|(_, body)| field(&body, 1));
        resources.flat_map(|it| field(&it, 2)).flat_map(|it| field(&it, 2)).find(&wanted)
    };
    until(what, async || find().is_some()).await;
    find().unwrap()
}

fn traceparent(digit: &str) -> String {
    format!("00-{}-{}-01", digit.repeat(32), digit.repeat(16))
}

#[test]
fn replay_links_to_the_first_execution_in_another_process() {
    run(async {
        let (upstream, collector) = (Upstream::start().await, Receiver::start("/v1/traces").await);
        let orders = "[[operation]]\nname = \"orders\"\nmatch = \"POST /orders\"\n";
        let policy = policy(&["a"], orders);
        let mut cluster = Setup::single(policy, upstream.address).prepare();
        let endpoint = format!("http://{}", collector.address);
        cluster.start(0, &["--otlp-endpoint", &endpoint]);
        cluster.ready().await;
        post_order(cluster.gateway(0), ("traceparent", &traceparent("1"))).await;
        // Shutdown flushes the spans.
        assert_eq!(cluster.stop(0).await, Some(0));

        let mut first = span(&collector, "upstream", |it| field(it, NAME) == ["upstream"]).await;
        let forwarded = format!("00-{}-{}-01", "1".repeat(32), id(&first, SPAN_ID));
        assert_eq!(upstream.ledger()[0].headers["traceparent"], forwarded);
        for name in ["protect", "POST /orders"] {
            first = span(&collector, name, |it| id(it, SPAN_ID) == id(&first, PARENT_ID)).await;
            assert_eq!(field(&first, NAME), [name]);
        }
        assert_eq!(id(&first, PARENT_ID), "1".repeat(16));

        let mut serve = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        serve.args(["serve", "--config=1.toml", "--log-level=error"]);
        serve.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint).env("OTEL_BSP_SCHEDULE_DELAY", "50");
        cluster.start_command(0, &mut serve);
        cluster.ready().await;
        post_order(cluster.gateway(0), ("traceparent", &traceparent("2"))).await;
        let replay = span(&collector, "a link", |it| !field(it, LINKS).is_empty()).await;
        assert_eq!(id(&replay, PARENT_ID), "2".repeat(16));
        for number in [TRACE_ID, SPAN_ID] {
            assert_eq!(id(&field(&replay, LINKS)[0], number), id(&first, number));
        }
        for (_, body) in collector.requests() {
            assert_nothing_confidential(&String::from_utf8_lossy(&body));
        }
    });
}

#[test]
fn failing_collector_affects_neither_requests_nor_shutdown() {
    run(async {
        let (upstream, collector) = (Upstream::start().await, Receiver::start("/v1/traces").await);
        collector.status.store(503, Ordering::SeqCst);
        let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).prepare();
        cluster.start(0, &["--otlp-endpoint", &format!("http://{}/", collector.address)]);
        cluster.ready().await;
        post_order(cluster.gateway(0), ("traceparent", "invalid")).await;
        let warnings = |cluster: &Cluster| cluster.log(0).matches("cannot export traces").count();
        until("the failure is logged", async || warnings(&cluster) > 0).await;
        assert!(post_order(cluster.gateway(0), ("accept", "*/*")).await.is_replay());
        assert_eq!(cluster.stop(0).await, Some(0));
        assert_eq!(warnings(&cluster), 1);
    });
}

#[test]
fn links_and_log_ids_use_the_stored_name_under_key_digests() {
    run(async {
        let (upstream, collector) = (Upstream::start().await, Receiver::start("/v1/traces").await);
        let rest = admin("ops", "operator")
            + "[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\n"
            + &format!("[encryption]\ndigest_key = '{KEY_ID}'\n");
        let setup = Setup::single(policy(&["a"], &rest), upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["ab"]);
        let endpoint = format!("http://{}", collector.address);
        cluster.start(0, &["--access-log", "--otlp-endpoint", &endpoint]);
        cluster.ready().await;
        let order = Order::new("k").path("/orders");
        until("a replay", async || order.post(cluster.gateway(0)).await.is_replay()).await;

        let record = records(&cluster, "get --tenant a --operation orders --key k").await;
        let record: serde_json::Value = record.unwrap().parse().unwrap();
        let log_id = record["log_id"].as_str().unwrap();
        until("the access log names the record", async || cluster.log(0).contains(log_id)).await;
        let replay = span(&collector, "a link", |it| !field(it, LINKS).is_empty()).await;
        assert_eq!(record["trace_id"], id(&field(&replay, LINKS)[0], TRACE_ID));
    });
}

/// Starts a node with environment variables.
async fn start_with_env(upstream: &Upstream, variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).prepare();
    let log = std::fs::File::create(cluster.folder.path().join("1.log")).unwrap();
    let mut serve = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    serve.args(["serve", "--config=1.toml", "--policy=policy.toml"]).stderr(log);
    cluster.start_command(0, serve.envs(variables.iter().copied()));
    cluster.ready().await;
    cluster
}

#[test]
fn grpc_style_endpoint_from_the_platform_is_a_warning() {
    run(async {
        let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", "localhost:4317")];
        let cluster = start_with_env(&Upstream::start().await, &variables).await;
        assert!(cluster.log(0).contains("traces are off: OTEL_EXPORTER_OTLP_ENDPOINT"));
    });
}

#[test]
fn trace_context_is_propagated_as_w3c_specifies() {
    run(async {
        let (upstream, collector) = (Upstream::start().await, Receiver::start("/v1/traces").await);
        let endpoint = format!("http://{}", collector.address);
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_BSP_SCHEDULE_DELAY", "50"),
        ];
        let cluster = start_with_env(&upstream, &variables).await;
        let (valid, authorization) =
            (traceparent("a").replace("-01", "-03"), format!("Bearer {}", api_key("a")));
        for (parents, is_continued) in
            [(vec![&valid[..]], true), (vec![&valid, &valid], false), (vec![&valid[1..]], false)]
        {
            for key in [Some(fresh_key()), None] {
                let mut headers = vec![("authorization", &authorization[..])];
                headers.extend([("tracestate", "a=1"), ("tracestate", "b=2")]);
                headers.extend(parents.iter().map(|it| ("traceparent", *it)));
                headers.extend(key.as_deref().map(|it| ("idempotency-key", it)));
                let post = || send(cluster.gateway(0), Method::POST, "/orders", &headers, "");
                until("it executes", async || post().await.unwrap().status == 201).await;
                let received = upstream.ledger().pop().unwrap().headers;
                let parent: Vec<_> = received["traceparent"].to_str().unwrap().split('-').collect();
                let states = received.get_all("tracestate").iter().count();
                let expected = if is_continued { (true, "03", 2) } else { (false, "01", 0) };
                assert_eq!((parent[1] == "a".repeat(32), parent[3], states), expected);
            }
        }
        let attribute = |span: &Bytes, name: &str| {
            field(span, ATTRIBUTES).iter().any(|it| field(it, 1) == [name])
        };
        let client = span(&collector, "upstream", |it| field(it, NAME) == ["upstream"]).await;
        assert!(attribute(&client, "http.response.status_code"));
        span(&collector, "a server span", |it| attribute(it, "url.scheme")).await;
    });
}
