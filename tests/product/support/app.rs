//! Runs a third-party server on a free loopback port until it is dropped.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::net::TcpStream;

use super::cluster::Node;
use super::{tools, until};

pub(crate) struct App {
    pub(crate) address: SocketAddr,
    command: Command,
    process: Child,
}

impl App {
    /// Runs the command that `command` builds for an address, and waits until it listens there.
    pub(crate) async fn start(command: impl FnOnce(SocketAddr) -> Command) -> Self {
        let address = Node::reserve().gateway;
        let mut command = command(address);
        command.env("PYTHONDONTWRITEBYTECODE", "1").stdin(Stdio::null()).process_group(0);
        let process = command.spawn().unwrap();
        let mut app = Self { address, command, process };
        app.listening().await;
        app
    }

    /// Runs `tests/apps/fastapi` under uvicorn.
    pub(crate) async fn fastapi() -> Self {
        let mut command = Command::new(tools::python("fastapi"));
        command.current_dir(tools::app("fastapi"));
        command.args(["-m", "uvicorn", "app:app", "--log-level=warning"]);
        let app = Self::start(|address| {
            command
                .args([format!("--host={}", address.ip()), format!("--port={}", address.port())]);
            command
        });
        app.await
    }

    /// Sends SIGTERM, waits for the exit, and starts the server again on the same address.
    pub(crate) async fn restart(&mut self) {
        kill(self.pid(), Signal::SIGTERM).unwrap();
        until("the app exits", || std::future::ready(self.has_exited())).await;
        self.process = self.command.spawn().unwrap();
        self.listening().await;
    }

    async fn listening(&mut self) {
        let address = self.address;
        until("the app listens", || {
            assert!(!self.has_exited(), "{:?} exited", self.command);
            async move { TcpStream::connect(address).await.is_ok() }
        })
        .await;
    }

    fn has_exited(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id().try_into().unwrap())
    }
}

impl Drop for App {
    fn drop(&mut self) {
        // The process group includes the server's workers.
        if !self.has_exited() && killpg(self.pid(), Signal::SIGKILL).is_ok() {
            drop(self.process.wait());
        }
    }
}
