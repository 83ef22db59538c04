//! Starts the `--run` command, kills it and starts it again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use super::server::Server;
use super::{VerifyArgs, failed, processes};
use crate::cli::CliError;

const POLL: Duration = Duration::from_millis(25);

/// How long killed processes may take to close their sockets.
const DEATH_WAIT: Duration = Duration::from_secs(10);

/// A proxy without an application answers at once.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of the application's output explains a failure.
const TAIL_BYTES: u64 = 1500;

/// Without `--run`, its methods do nothing. Dropping it kills what it has started.
pub(super) struct Application<'a> {
    args: &'a VerifyArgs,
    server: Server,
    group: Option<ProcessGroup>,
    /// Whether a proxy listens at `--upstream`, so that an open port proves nothing.
    pub(super) has_proxy: bool,
    /// A request without an effect, which such a proxy would pass on.
    probe: Request<Bytes>,
}

impl<'a> Application<'a> {
    /// Returns once the application listens, whoever has started it.
    pub(super) async fn start(
        args: &'a VerifyArgs,
        server: Server,
        probe: Request<Bytes>,
    ) -> Result<Self, CliError> {
        let mut application = Self { args, server, group: None, has_proxy: false, probe };
        if args.run.is_none() {
            application.server.wait_until_reachable().await?;
        } else if application.is_served().await {
            return Err(failed(
                "something already listens at --upstream, and no kill would reach it. Stop it, or \
                 give the application in --run a port of its own. If it is a proxy that does not \
                 answer 502 or 503 without the application, start it in --run too",
            ));
        }
        application.keep_running().await?;
        Ok(application)
    }

    pub(super) fn kill(&mut self) {
        self.group = None;
    }

    /// Starts the application if it has been killed or has crashed, as a supervisor would.
    pub(super) async fn keep_running(&mut self) -> Result<(), CliError> {
        let Some(command) = &self.args.run else { return Ok(()) };
        if self.group.as_mut().is_some_and(|group| group.failure().is_none()) {
            return Ok(());
        }
        self.stop().await?;

        let group = ProcessGroup::spawn(command);
        let mut group = group.map_err(|error| failed(format!("cannot start --run: {error}")))?;
        let deadline = Instant::now() + self.args.timeout;
        while !self.has_started().await {
            if let Some(status) = group.failure() {
                return Err(group.error(&format!("failed ({status})")));
            }
            if Instant::now() > deadline {
                return Err(group.error("did not listen at --upstream within --timeout"));
            }
            sleep(POLL).await;
        }
        self.group = Some(group);
        Ok(())
    }

    /// Waits until the port is closed or only a proxy answers, which proves that the kill has
    /// reached the server.
    pub(super) async fn stop(&mut self) -> Result<(), CliError> {
        self.kill();
        let deadline = Instant::now() + DEATH_WAIT.min(self.args.timeout);
        while self.args.run.is_some() && self.is_served().await {
            if Instant::now() > deadline {
                return Err(failed(
                    "the server at --upstream has survived the kill, and is still running. --run \
                     must keep it in the command's process group, not in a daemon or a container. \
                     For a server that leaves its group, as php-fpm does, begin with `exec`",
                ));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Starts over after a proxy's error, because that proxy may only have listened sooner than
    /// its application. Returns `false` if that cannot be the reason.
    pub(super) fn restart_behind_proxy(&mut self) -> bool {
        if self.args.run.is_none() || self.has_proxy {
            return false;
        }
        self.has_proxy = true;
        self.kill();
        true
    }

    /// The command's processes, apart from those that listen at `--upstream`.
    pub(super) fn behind_listener(&self) -> Vec<Pid> {
        let Some(group) = &self.group else { return Vec::new() };
        let watchdog = group.watchdog.as_ref().map(|child| child.id().cast_signed());
        let mut members = processes::not_listening(group.id(), self.server.port());
        members.retain(|member| Some(member.as_raw()) != watchdog);
        members
    }

    async fn has_started(&mut self) -> bool {
        if self.has_proxy { self.is_served().await } else { self.server.is_listening().await }
    }

    /// Whether anything listens, other than a proxy that has no application behind it.
    async fn is_served(&mut self) -> bool {
        match timeout(PROBE_TIMEOUT, self.server.send(self.probe.clone())).await {
            Ok(Ok(Some(response))) if is_proxy_error(response.status().as_u16()) => {
                self.has_proxy = true;
                false
            }
            Ok(result) => result.is_ok(),
            Err(_) => self.server.is_listening().await,
        }
    }
}

pub(super) fn is_proxy_error(status: u16) -> bool {
    matches!(status, 502..=504)
}

/// Dropping it sends SIGKILL to the command and to all its descendants in the group.
struct ProcessGroup {
    leader: Child,
    /// Kills the group when its input ends, which happens even if this process is killed. As a
    /// member, it also keeps the group's ID from being reused after the leader has exited.
    watchdog: Option<Child>,
    output: File,
}

impl ProcessGroup {
    fn spawn(command: &str) -> io::Result<Self> {
        let output = tempfile::tempfile()?;
        let leader = Command::new("sh")
            .args(["-c", command])
            .env("ONCEGATE_VERIFY", "1")
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?)
            .spawn()?;
        let mut group = Self { leader, watchdog: None, output };
        let watchdog = Command::new("sh")
            .args(["-c", "read -r _; kill -s KILL 0"])
            .process_group(group.id().as_raw())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        group.watchdog = Some(watchdog);
        Ok(group)
    }

    fn id(&self) -> Pid {
        Pid::from_raw(self.leader.id().cast_signed())
    }

    /// A command that succeeds may have left its server running in the background.
    fn failure(&mut self) -> Option<ExitStatus> {
        self.leader.try_wait().ok().flatten().filter(|status| !status.success())
    }

    /// The message leaves out the command, which may hold a password.
    fn error(&self, problem: &str) -> CliError {
        let size = self.output.metadata().map_or(0, |metadata| metadata.len());
        let mut tail = [0; TAIL_BYTES as usize];
        let length = self.output.read_at(&mut tail, size.saturating_sub(TAIL_BYTES)).unwrap_or(0);
        let tail = String::from_utf8_lossy(&tail[..length]);
        failed(format!("the --run command {problem}\n{tail}").trim_end())
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if killpg(self.id(), Signal::SIGKILL).is_err() {
            return;
        }
        for child in self.watchdog.iter_mut().chain([&mut self.leader]) {
            // Waiting would never end for a child that we may not signal, such as sudo.
            if child.kill().is_ok() {
                drop(child.wait());
            }
        }
    }
}
