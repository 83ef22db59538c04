//! A real S3 server on the loopback interface, killed when the test ends.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command};

use ::http::Method;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

use super::{http, tools, until};

/// Every process that gets an `s3://` URL needs these, or it would ask for cloud metadata.
pub(crate) const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];

/// Each has an HTTP and a gRPC port, in this order.
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

pub(crate) struct SeaweedFs {
    process: Child,
    folder: TempDir,
    first_port: u16,
}

impl SeaweedFs {
    /// Starts a server with the bucket "backups".
    pub(crate) async fn start() -> Self {
        let mut command = Command::new(tools::program("weed"));
        let folder = tempfile::tempdir().unwrap();
        let credentials = json!([{ "accessKey": CREDENTIALS[0].1, "secretKey": CREDENTIALS[1].1 }]);
        let identity = json!({ "name": "test", "credentials": credentials, "actions": ["Admin"] });
        let config = json!({ "identities": [identity] }).to_string();
        fs::write(folder.path().join("s3.json"), config).unwrap();
        let options = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
            -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 \
            -filer.localSocket=filer.sock -s3 -s3.config=s3.json -s3.port.iceberg=0 \
            -s3.localSocket=s3.sock";
        command.args(options.split(' ')).env_clear().env("HOME", folder.path());
        let first_port = free_ports();
        for (service, port) in SERVICES.iter().zip((first_port..).step_by(2)) {
            command.arg(format!("-{service}.port={port}"));
            command.arg(format!("-{service}.port.grpc={}", port + 1));
        }
        let log = File::create(folder.path().join("log")).unwrap();
        command.current_dir(&folder).stdout(log.try_clone().unwrap()).stderr(log);
        let server = Self { process: command.spawn().unwrap(), folder, first_port };
        for (service, method, path) in
            [("filer", Method::POST, "/buckets/backups/"), ("s3", Method::GET, "/status")]
        {
            until(&format!("SeaweedFS serves {path}"), || async {
                let response = http::send(server.address(service), method.clone(), path, &[], "");
                response.await.is_ok_and(|response| response.status.is_success())
            })
            .await;
        }
        server
    }

    pub(crate) fn url(&self, prefix: &str) -> String {
        format!("s3://backups/{prefix}?endpoint=http://{}&region=test", self.address("s3"))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), signal).unwrap();
    }

    fn address(&self, service: &str) -> SocketAddr {
        let index = SERVICES.iter().position(|it| *it == service).unwrap();
        ([127, 0, 0, 1], self.first_port + 2 * index as u16).into()
    }
}

/// The first of eight free ports. They are below the ephemeral range, so they stay free.
fn free_ports() -> u16 {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut candidates = std::iter::repeat_with(|| rand::random_range(20_000..30_000_u16));
    candidates.find(|first| (*first..first + 8).all(is_free)).unwrap()
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        for service in SERVICES {
            let port = self.address(service).port() + 1;
            drop(fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock")));
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            let lines = Vec::from_iter(log.lines());
            eprintln!("-- SeaweedFS\n{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
