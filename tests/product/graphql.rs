//! Apollo Client and Apollo Server with `profile = "graphql"`.

use std::process::Command;

use crate::support::cluster::{Node, Setup};
use crate::support::policy::policy;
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
