//! grpcio and connect-es clients and servers. The assertions are in `tests/apps/grpc`.

use std::fs;
use std::process::Command;

use http::Method;

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::app::App;
use crate::support::cluster::{Node, Setup};
use crate::support::http::send;
use crate::support::policy::{api_key, policy};
use crate::support::{run, tools};

const OPERATIONS: &str = "[defaults]\nlease = '5s'\n\
    [[operation]]\nmatch = 'POST /shop.Payments/Statement'\nstream = true\n";

pub(crate) async fn assert_passes(mut client: Command) {
    let output = tokio::task::spawn_blocking(move || client.output().unwrap()).await.unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_calls_are_protected_without_configuration() {
    run(grpcio(false));
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_calls_are_protected_with_tls_and_encryption_at_rest() {
    run(grpcio(true));
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_retries_repeat_neither_an_aborted_call_nor_one_with_an_unreadable_key() {
    run(async {
        let refund = "[[operation]]\nmatch = 'POST /shop.Payments/Refund'\nmoney = true\n\
            key_from = ['/request_id']\n\
            [[operation]]\nmatch = 'POST /shop.Payments/Payout'\nmoney = true\n";
        let upstream = Node::reserve().gateway;
        let cluster = Setup::single(policy(&["a"], refund), upstream).start().await;
        let mut script = Command::new(tools::python("grpc"));
        script.arg(tools::app("grpc").join("grpcio_retries.py"));
        script.args([cluster.gateway(0).to_string(), upstream.to_string(), api_key("a")]);
        assert_passes(script).await;
    });
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_supports_message_keys_journals_and_many_streams() {
    run(async {
        let rules = "[[operation]]\nmatch = 'POST /shop.Payments/Chat'\nkey_from = ['proto:3']\n\
            [[operation]]\nmatch = 'POST /shop.Payments/Order'\non_unknown = 'resume'\n\
            journal = 'always'\n";
        let upstream = Node::reserve().gateway;
        let cluster = Setup::single(policy(&["a"], rules), upstream).start().await;
        let mut script = Command::new(tools::python("grpc"));
        script.arg(tools::app("grpc").join("grpcio_messages.py"));
        script.args([cluster.gateway(0).to_string(), upstream.to_string(), api_key("a")]);
        assert_passes(script).await;
    });
}

async fn grpcio(is_encrypted: bool) {
    let python = tools::python("grpc");
    let script = |name| {
        let mut command = Command::new(&python);
        command.arg(tools::app("grpc").join(name));
        command
    };
    let folder = tempfile::tempdir().unwrap();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let app = App::start(|address| {
        let mut server = script("grpcio_server.py");
        server.arg(address.to_string());
        if is_encrypted {
            let issued = rcgen::generate_simple_self_signed([address.ip().to_string()]).unwrap();
            fs::write(&cert, issued.cert.pem()).unwrap();
            fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
            server.args([&cert, &key]);
        }
        server
    });
    let app = app.await;
    let mut setup = Setup::single(policy(&["a"], OPERATIONS), app.address);
    setup.gateway = "client_body_timeout = '6s'\n\
        health_check = { path = '/grpc.health.v1.Health/Check', timeout = '30s' }\n"
        .to_owned();
    let mut upstream = format!("upstream = 'http://{}'", app.address);
    if is_encrypted {
        setup.gateway += ENCRYPTION;
        upstream = format!("upstream = 'https://{}'\nupstream_ca_file = {cert:?}", app.address);
    }
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start_with_upstreams(0, &upstream);
    cluster.ready().await;
    let mut client = script("grpcio_client.py");
    client.args([cluster.gateway(0).to_string(), api_key("a")]);
    assert_passes(client).await;
    assert!(!cluster.log(0).contains("upstream is unhealthy"), "{}", cluster.log(0));
    drop(app);
    let headers = [("content-type", "application/grpc-web")];
    let down = send(cluster.gateway(0), Method::POST, "/a.B/C", &headers, "").await.unwrap();
    assert_eq!((down.status.as_u16(), down.header("grpc-status")), (200, Some("14")));
}

#[test]
#[ignore = "needs connect-es"]
fn connect_es_calls_are_protected_in_every_protocol() {
    run(async {
        let modules = tools::node("grpc");
        let script = |name| {
            let mut command = Command::new("node");
            command.env("NODE_PATH", &modules).arg(tools::app("grpc").join(name));
            command
        };
        for transport in ["http", "http2"] {
            let app = App::start(|address| {
                let mut server = script("connect_server.cjs");
                server.args([&address.ip().to_string(), &address.port().to_string(), transport]);
                server
            });
            let app = app.await;
            let operations = OPERATIONS.replace("lease", "compress = true\nlease");
            let cluster = Setup::single(policy(&["a"], &operations), app.address).start().await;
            let mut client = script("connect_client.cjs");
            client.args([&format!("http://{}", cluster.gateway(0)), &api_key("a"), transport]);
            assert_passes(client).await;
        }
    });
}
