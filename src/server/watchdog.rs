//! Ends the process when a graceful shutdown takes too long or a second signal arrives.
//!
//! The watchdog has its own thread and runtime, because every other thread can block on storage.
//! Exiting is as safe as a crash: everything that was acknowledged is already durable.

use std::io;
use std::thread;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::net::shutdown::{Signals, Stop};
use crate::telemetry::logs;

/// How long the last log lines may take: the log may be on the disk that hangs.
const LOG_TIMEOUT: Duration = Duration::from_millis(500);

/// The running watchdog. Dropping it leaves it armed.
pub(super) struct Watchdog(oneshot::Sender<()>);

impl Watchdog {
    pub(super) fn disarm(self) {
        // An error means that the process is already exiting.
        let _ = self.0.send(());
    }
}

/// Starts the watchdog. `limit` counts from the first signal, or from `stop` if that comes first.
pub(super) fn start(mut stop: Stop, limit: Duration) -> io::Result<Watchdog> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (mut first, mut second) = {
        let _context = runtime.enter();
        (Signals::install()?, Signals::install()?)
    };
    let expired = async move {
        tokio::select! {
            () = first.next() => {}
            () = stop.requested() => {}
        }
        sleep(limit).await;
        let seconds = limit.as_secs();
        tracing::error!(seconds, "graceful shutdown timed out, exiting; check the disk");
    };
    let repeated = async move {
        second.next().await;
        second.next().await;
    };
    let (disarm, disarmed) = oneshot::channel();
    thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                () = expired => {}
                () = repeated => {}
                Ok(()) = disarmed => return,
            }
            logs::finish(LOG_TIMEOUT);
            std::process::exit(1);
        });
    })?;
    Ok(Watchdog(disarm))
}
