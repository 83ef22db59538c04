//! Runs the continuous backup on its own thread, so that hashing and encoding delay no request.

use std::{io, thread};

use cluster::Client;
use cluster::backup::run_continuously;
use metrics::gauge;
use tokio::runtime::Builder;

use crate::config::RuntimeSettings;
use crate::net::object_storage::{Location, ObjectStorage, Retries};
use crate::net::shutdown::Stop;
use crate::telemetry::metrics::process::BACKUP_UNENCRYPTED;

/// The threads that read local shards and write a directory. The allocator keeps free memory for
/// each, so a small process has few.
const THREADS_MIN: u64 = 4;
const THREADS_MAX: u64 = 16;
const MEMORY_PER_THREAD: u64 = 32 << 20;

/// Backs up until `stop`. Nothing waits for the thread: an interrupted round leaves the previous
/// backup intact, and a call to a lost mount may never return.
pub(super) fn start(client: Client, cluster: String, settings: &RuntimeSettings, stop: Stop) {
    let is_unencrypted = settings.backup.is_some() && !settings.encrypts();
    gauge!(BACKUP_UNENCRYPTED).set(u8::from(is_unencrypted));
    if is_unencrypted {
        tracing::warn!(
            "the backup holds responses in clear; see \
             docs/operations/encryption.md#enable-encryption"
        );
    }

    let Some(location) = settings.backup.clone() else { return };
    let failed = |error: io::Error| tracing::error!(%error, "cannot start the continuous backup");
    let work = move || run(&client, &cluster, location, stop).unwrap_or_else(failed);
    thread::Builder::new().name("backup".to_owned()).spawn(work).map_or_else(failed, drop);
}

fn run(client: &Client, cluster: &str, location: Location, mut stop: Stop) -> io::Result<()> {
    let threads = cluster::total_memory() / MEMORY_PER_THREAD;
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(threads.clamp(THREADS_MIN, THREADS_MAX) as usize)
        .thread_name("backup-io")
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let store = ObjectStorage::new(location, Retries::Few);
        tokio::select! {
            _ = run_continuously(client, cluster, &store) => {}
            () = stop.requested() => {}
        }
    });
    runtime.shutdown_background();
    Ok(())
}
