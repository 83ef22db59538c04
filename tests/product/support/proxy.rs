//! Runs a third-party reverse proxy until it is dropped.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use ::http::Method;
use tempfile::TempDir;

use super::app::App;
use super::http::send;
use super::{tools, until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Nginx,
    Haproxy,
    Envoy,
    Caddy,
    Traefik,
}

pub(crate) struct Proxy {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    _process: App,
    folder: TempDir,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Nginx, Self::Haproxy, Self::Envoy, Self::Caddy, Self::Traefik];

    /// The names of its configuration files, the main one first.
    pub(crate) fn files(self) -> &'static [&'static str] {
        match self {
            Self::Nginx => &["nginx.conf"],
            Self::Haproxy => &["haproxy.cfg"],
            Self::Envoy => &["envoy.yaml"],
            Self::Caddy => &["Caddyfile"],
            Self::Traefik => &["traefik.yaml", "traefik-routes.yaml"],
        }
    }

    fn program(self) -> PathBuf {
        match self {
            Self::Envoy => tools::envoy(),
            _ => tools::program(&format!("{self:?}").to_lowercase()),
        }
    }

    /// The arguments that precede the configuration file.
    fn arguments(self) -> &'static [&'static str] {
        const NGINX: &str = "daemon off; master_process off; error_log stderr;";
        match self {
            Self::Nginx => &["-p", ".", "-g", NGINX, "-c"],
            Self::Haproxy => &["-db", "-f"],
            Self::Envoy => &["--disable-hot-restart", "--concurrency", "1", "-c"],
            Self::Caddy => &["run", "--config"],
            Self::Traefik => &["--configFile"],
        }
    }

    /// Starts the proxy with the [`Self::files`] that `configure` builds for its address.
    pub(crate) async fn start(self, configure: impl FnOnce(SocketAddr) -> Vec<String>) -> Proxy {
        let (mut command, folder) = (Command::new(self.program()), tempfile::tempdir().unwrap());
        let log = fs::File::create(folder.path().join("log")).unwrap();
        command.args(self.arguments()).arg(self.files()[0]).stdout(log.try_clone().unwrap());
        command.stderr(log).current_dir(&folder).env_clear().env("HOME", folder.path());
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths.map(|what| format!("{what}_temp_path {what};")).concat();
        let process = App::start(|address| {
            for (name, mut text) in self.files().iter().zip(configure(address)) {
                if self == Self::Nginx {
                    text = text.replacen("http {", &format!("http {{ access_log off; {paths}"), 1);
                }
                fs::write(folder.path().join(name), text).unwrap();
            }
            command
        });
        let process = process.await;
        let proxy = Proxy { kind: self, address: process.address, _process: process, folder };
        // Traefik listens before it has loaded its routes.
        until("the proxy has routes", async || {
            send(proxy.address, Method::GET, "/", &[], "").await.is_ok_and(|it| it.status != 404)
        })
        .await;
        proxy
    }
}

impl Proxy {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("-- {:?}\n{}", self.kind, lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}
