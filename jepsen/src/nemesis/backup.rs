//! Takes backups under load. [`crate::restored`] verifies the last one at the end of the run.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::history::{EventKind, Installation, Recorder};
use crate::layout::VISITOR;
use crate::nemesis::Context;
use crate::operator::Operator;
use crate::tool;

/// Timeout for one backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(40);

/// The backup directory of a cluster.
pub fn folder(cluster: &Cluster) -> PathBuf {
    cluster.folder.with_extension("backup")
}

/// Takes a backup. One that overlaps a reshard may fail, and is then taken again.
pub(super) async fn inject(context: &mut Context) -> Result<Installation, Installation> {
    let end = Instant::now() + BACKUP_TIMEOUT;
    loop {
        let overlaps = context.operator.as_ref().is_some_and(Operator::is_resharding);
        match take(&context.cluster, &context.recorder).await {
            Ok(output) => return Ok(Installation::Installed(output)),
            Err(error) if overlaps && Instant::now() < end => {
                context.recorder.record(0, 0, EventKind::Note(error));
                context.pursue(end).await.map_err(Installation::Indeterminate)?;
            }
            Err(error) => return Err(Installation::Indeterminate(error)),
        }
    }
}

/// Takes a backup and records when it began. Returns the command's output.
pub(crate) async fn take(cluster: &Cluster, recorder: &Recorder) -> Result<String, String> {
    let start = recorder.now();
    let (to, config) = (folder(cluster).display().to_string(), cluster.config(VISITOR));
    let args = ["cluster", "backup", &to, "--config", &config];
    let output = tool::succeed(cluster, &args, BACKUP_TIMEOUT).await?;
    recorder.record(0, 0, EventKind::BackedUp(start));
    Ok(output)
}
