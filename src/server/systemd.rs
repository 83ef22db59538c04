//! Tells systemd how the process is doing, as `sd_notify(3)` describes. Without a unit of
//! `Type=notify`, nothing is sent.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::sync::LazyLock;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use cluster::Readiness;
use socket2::{Domain, SockAddr, Socket, Type};

use super::ServerError;
use crate::net::shutdown::Stop;
use crate::telemetry::text::printable;

/// How often a starting process asks for more time, and how much it asks for.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
const EXTENSION: Duration = Duration::from_secs(90);

/// A start that takes longer probably hangs, and is left to the unit's own timeout.
const START_MAX: Duration = Duration::from_secs(3600);

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// systemd ignores a message of over 4,096 bytes, and a character has up to four.
const STATUS_CHARS_MAX: usize = 1000;

/// How long a message waits for room in the queue of a busy systemd.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

static MANAGER: LazyLock<Option<SockAddr>> = LazyLock::new(|| {
    let mut name = env::var_os("NOTIFY_SOCKET")?.into_vec();
    if *name.first()? == b'@' {
        // The name is in the abstract namespace.
        name[0] = 0;
    }
    SockAddr::unix(OsString::from_vec(name)).ok()
});

/// A start in progress. It extends systemd's timeout until it is dropped, because a recovery that
/// is killed would begin again.
pub(crate) struct Startup {
    completed: SyncSender<()>,
}

impl Startup {
    pub(crate) fn begin() -> Result<Self, ServerError> {
        let (completed, completion) = mpsc::sync_channel(1);
        if MANAGER.is_some() {
            set_status("starting");
            thread::Builder::new()
                .name("systemd".to_owned())
                .spawn(move || report_start(&completion))
                .map_err(|error| ServerError::Message(format!("cannot start a thread: {error}")))?;
        }
        Ok(Self { completed })
    }

    /// Reports that the store is open and the ports are bound. This must not wait for a quorum,
    /// which the first node of three cannot have.
    pub(crate) fn complete(self) {
        // Without systemd, nothing receives this.
        let _ = self.completed.send(());
    }
}

fn report_start(completion: &mpsc::Receiver<()>) {
    let deadline = Instant::now() + START_MAX;
    loop {
        if Instant::now() < deadline {
            // The next extension makes up for one that is lost.
            drop(send(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros())));
        }
        match completion.recv_timeout(EXTENSION_INTERVAL) {
            Ok(()) => break,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }

    while let Err(error) = send("READY=1") {
        if error.kind() != io::ErrorKind::WouldBlock || Instant::now() >= deadline {
            tracing::warn!(%error, "cannot tell systemd that the process has started");
            return;
        }
    }
}

/// Sets the line that `systemctl status` shows, and returns whether it was sent.
pub(crate) fn set_status(text: &str) -> bool {
    let line: String = printable(text).chars().take(STATUS_CHARS_MAX).collect();
    send(&format!("STATUS={line}")).is_ok()
}

/// Keeps the status line up to date until the process begins to stop.
pub(super) async fn report_status(readiness: impl Fn() -> Readiness, mut stop: Stop) {
    if MANAGER.is_none() {
        return;
    }
    let show = |status: String| tokio::task::spawn_blocking(move || set_status(&status));

    let mut shown = String::new();
    while !stop.is_requested() {
        let status = match readiness() {
            Readiness::Ready => "ready".to_owned(),
            Readiness::NotReady(reason) => format!("not ready: {reason}"),
        };
        if status != shown && show(status.clone()).await.unwrap_or(false) {
            shown = status;
        }
        if tokio::time::timeout(STATUS_INTERVAL, stop.requested()).await.is_ok() {
            break;
        }
    }

    // After `STOPPING=1`, systemd would kill a gateway that restarts under the same process ID.
    drop(show("stopping".to_owned()).await);
}

fn send(message: &str) -> io::Result<()> {
    let Some(manager) = &*MANAGER else { return Ok(()) };
    let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to(message.as_bytes(), manager).map(drop)
}
