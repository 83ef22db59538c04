//! The official MCP SDKs, with the policy of the guide. The assertions are in `tests/apps/mcp`.

use std::process::Command;

use crate::integrations::grpc::assert_passes;
use crate::support::cluster::{Node, Setup};
use crate::support::policy::{admin, api_key, policy};
use crate::support::{run, tools};

async fn assert_sdk_passes(mut script: Command) {
    let guide = include_str!("../../../docs/guides/agents.md");
    let operation = guide.split("```").find_map(|block| block.strip_prefix("toml")).unwrap();
    let policy = policy(&["a"], &(admin("ops", "operator") + operation));
    let upstream = Node::reserve().gateway;
    let cluster = Setup::single(policy, upstream).start().await;
    script.args([cluster.gateway(0), upstream, cluster.api(0)].map(|it| it.to_string()));
    script.arg(api_key("a"));
    assert_passes(script).await;
}

#[test]
#[ignore = "needs the MCP SDKs"]
fn typescript_tool_calls_run_once() {
    let mut script = Command::new(tools::program("node"));
    script.arg(tools::app("mcp").join("typescript_sdk.cjs")).env("NODE_PATH", tools::node("mcp"));
    run(assert_sdk_passes(script));
}

#[test]
#[ignore = "needs the MCP SDKs"]
fn python_tool_calls_run_once() {
    let mut script = Command::new(tools::python("mcp"));
    script.arg(tools::app("mcp").join("python_sdk.py"));
    run(assert_sdk_passes(script));
}
