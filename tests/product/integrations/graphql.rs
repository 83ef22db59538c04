//! `profile = "graphql"` in a real process, also with Apollo Client and Apollo Server.

use std::process::Command;

use http::Method;

use crate::support::cluster::{Node, Setup};
use crate::support::http::send;
use crate::support::policy::{api_key, policy};
use crate::support::{run, tools};

const OPERATION: &str = "[[operation]]\nmatch = 'POST /graphql'\nprofile = 'graphql'\n\
                         key_from = ['/variables/key']\nwait = '30s'\n";

#[test]
#[ignore = "needs Apollo Server"]
fn apollo_mutations_run_exactly_once() {
    run(async {
        let (node, modules) = (tools::program("node"), tools::node("graphql"));
        let upstream = Node::reserve().gateway;
        let cluster = Setup::single(policy(&["a"], OPERATION), upstream).start().await;
        let mut command = Command::new(node);
        command.arg(tools::app("graphql").join("apollo.cjs")).env("NODE_PATH", modules);
        command.args([cluster.gateway(0), upstream].map(|it| it.to_string()));
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    });
}

#[test]
fn batch_takes_a_small_multiple_of_its_size_in_memory() {
    run(async {
        let mut setup = Setup::single(policy(&["a"], OPERATION), Node::reserve().gateway);
        setup.gateway = "max_request_body = '4MiB'\n".to_owned();
        let cluster = setup.start().await;
        let peak_bytes = || {
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid()));
            let status = status.unwrap();
            let kibibytes = status.split_whitespace().skip_while(|it| *it != "VmHWM:").nth(1);
            kibibytes.unwrap().parse::<usize>().unwrap() << 10
        };
        let (before, credential) = (peak_bytes(), format!("Bearer {}", api_key("a")));
        let headers = [("authorization", &*credential), ("idempotency-key", "k")];
        let batch = format!("[{}{{}}]", r#"{"a":1},"#.repeat(3 << 17));
        let limit = 20 * batch.len();
        let response = send(cluster.gateway(0), Method::POST, "/graphql", &headers, batch).await;
        assert_eq!(response.unwrap().code(), "upstream-unreachable");
        assert!(peak_bytes() < before + limit, "from {before} to {} bytes", peak_bytes());
    });
}

#[test]
fn unreadable_key_is_counted() {
    run(async {
        let setup = Setup::single(policy(&["a"], OPERATION), Node::reserve().gateway);
        let cluster = setup.start().await;
        for body in [r#"{"variables":"{\"key\":1}"}"#, r#"{"variables":{}}"#] {
            send(cluster.gateway(0), Method::POST, "/graphql", &[], body).await.unwrap();
        }
        let metrics = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text();
        let series = r#"unprotected_keys_total{operation="POST /graphql",reason="unreadable"} 1"#;
        assert!(metrics.contains(series), "{metrics}");
    });
}
