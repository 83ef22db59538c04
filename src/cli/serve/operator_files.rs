//! Hands the files that an operator creates in `--data-dir` to the node, which looks for them only
//! in its own directory below.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::cli::CliError;
use crate::cli::data_dir::root_of;

const FILES: [&str; 2] = ["accept-rollback", "accept-divergence"];

/// Exists in the node's directory once a release that watches these files has run there.
const WATCHED: &str = "operator-files";

const POLL: Duration = Duration::from_millis(500);

/// Watches until the process exits. Nothing waits for the thread, because the disk may hang.
///
/// The parent of any other node's directory is left alone, since several nodes may share it.
pub(super) fn watch(node_dir: &Path) -> Result<(), CliError> {
    let Some(root) = root_of(node_dir).map(Path::to_owned) else { return Ok(()) };
    let node_dir = node_dir.to_owned();
    let thread = thread::Builder::new().name("operator-files".to_owned());
    match thread.spawn(move || poll(&root, &node_dir)) {
        Ok(_) => Ok(()),
        Err(error) => Err(CliError::Message(format!("cannot start a thread: {error}"))),
    }
}

fn poll(root: &Path, node_dir: &Path) {
    if let Err(error) = discard_leftovers(root, node_dir) {
        return tracing::warn!(%error, "signal files take effect only in the folder `data`");
    }

    loop {
        for file in FILES.into_iter().filter(|file| root.join(file).exists()) {
            if let Err(error) = hand_over(file, root, node_dir) {
                tracing::warn!(file, %error, "override ignored: the signal file cannot be moved");
            }
        }
        #[expect(clippy::disallowed_methods, reason = "polls a directory")]
        thread::sleep(POLL);
    }
}

/// Earlier releases ignored these files and left them in place. In a snapshot from that time, such
/// a file would accept a rollback that no operator has seen.
fn discard_leftovers(root: &Path, node_dir: &Path) -> io::Result<()> {
    let marker = node_dir.join(WATCHED);
    if marker.exists() {
        return Ok(());
    }

    for file in FILES.into_iter().filter(|file| root.join(file).exists()) {
        fs::remove_file(root.join(file))?;
        File::open(root)?.sync_all()?;
        tracing::warn!(file, "deleted a signal file from before this release; it had no effect");
    }
    File::options().write(true).create_new(true).mode(0o600).open(marker).map(drop)
}

/// The removal is durable first, so that no crash lets one file count twice. A rename would also
/// fail if the node's directory is a mount of its own.
fn hand_over(file: &str, root: &Path, node_dir: &Path) -> io::Result<()> {
    fs::remove_file(root.join(file))?;
    File::open(root)?.sync_all()?;
    match File::create_new(node_dir.join(file)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.map(drop),
    }
}
