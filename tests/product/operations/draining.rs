//! Servers that keep listening while they shut down: gunicorn, and uvicorn with several workers.

use std::future::ready;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::{fresh_key, run, tools, until};

/// A pause that is too short for a busy machine only makes the test less strict.
const PAUSE: Duration = Duration::from_millis(500);

async fn server(tool: &str, arguments: &str, effects: &Path) -> App {
    let mut command = Command::new(tools::python(tool));
    command.current_dir(effects).env("HOME", effects).env("PYTHONPATH", tools::app("draining"));
    let app = App::start(|address| {
        let arguments = arguments.replace("HOST", &address.ip().to_string());
        command.arg("-m").args(arguments.replace("PORT", &address.port().to_string()).split(' '));
        command.args(["--workers=2", "--log-level=error"]);
        command
    });
    app.await
}

async fn has_stopped_accepting(address: SocketAddr) -> bool {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.shutdown().await.unwrap();
    timeout(PAUSE, stream.read(&mut [0])).await.is_err()
}

/// Restarts the server with requests in its accept queue, and then kills it during a request.
async fn restart_and_kill(tool: &str, arguments: &str) {
    let effects = tempfile::tempdir().unwrap();
    let effect = |order: &Order| effects.path().join(&order.key);
    let mut app = server(tool, arguments, effects.path()).await;
    let cluster = Setup::single(policy(&["a"], ""), app.address).start().await;
    let (gateway, address, order) = (cluster.gateway(0), app.address, || Order::new(&fresh_key()));
    assert_eq!(order().deliver(gateway).await.status, 201);

    let (slow, queued) = (order().path("/slow"), [order(), order(), order().body("")]);
    let (finished, responses) = tokio::join!(slow.post(gateway), async {
        until("the slow request runs", || ready(effect(&slow).exists())).await;
        let traffic = async {
            until("the server drains", || has_stopped_accepting(address)).await;
            let finish = async {
                sleep(PAUSE).await;
                std::fs::remove_file(effect(&slow)).unwrap();
            };
            tokio::join!(join_all(queued.iter().map(|it| it.post(gateway))), finish).0
        };
        tokio::join!(app.restart(), traffic).1
    });
    assert_eq!(finished.status, 201);
    for (order, response) in queued.iter().zip(responses) {
        if !effect(order).exists() {
            assert_eq!(response.code(), "upstream-unreachable");
        }
        assert_eq!(order.deliver(gateway).await.status, 201);
    }

    let killed = order().path("/slow").body("");
    let (response, ()) = tokio::join!(killed.post(gateway), async {
        until("the last request runs", || ready(effect(&killed).exists())).await;
        drop(app);
    });
    assert_eq!(response.code(), "outcome-unknown");
}

#[test]
#[ignore = "needs gunicorn"]
fn sync_gunicorn_blocks_only_keys_that_reached_a_handler() {
    run(restart_and_kill("django", "gunicorn app:wsgi --bind=HOST:PORT"));
}

#[test]
#[ignore = "needs gunicorn"]
fn threaded_gunicorn_blocks_only_keys_that_reached_a_handler() {
    run(restart_and_kill("django", "gunicorn app:wsgi --bind=HOST:PORT --threads=4"));
}

#[test]
#[ignore = "needs uvicorn"]
fn uvicorn_blocks_only_keys_that_reached_a_handler() {
    run(restart_and_kill("fastapi", "uvicorn app:asgi --host=HOST --port=PORT --lifespan=off"));
}
