//! Explains a data directory that the process's user may not use.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use rustix::process::{getegid, geteuid};

use super::CliError;

/// Adds the users and the remedy to an error that the permissions of `data_dir` have caused.
pub(super) fn explain(error: CliError, data_dir: &Path) -> CliError {
    // The storage engine and a failed node pass their causes on only as text.
    let message = error.to_string();
    let is_denied = ["Permission denied", "Operation not permitted"]
        .iter()
        .any(|words| message.contains(words));
    match is_denied.then(|| diagnosis(data_dir)).flatten() {
        Some(diagnosis) => CliError::Message(format!("{message}; {diagnosis}")),
        None => error,
    }
}

fn diagnosis(data_dir: &Path) -> Option<String> {
    let data_dir = std::path::absolute(data_dir).ok()?;
    let visible = data_dir.ancestors().find(|folder| folder.exists())?;
    let obstacle = if visible == data_dir {
        first_denied(visible)?
    } else {
        is_denied(visible).then(|| visible.to_owned())?
    };
    let metadata = obstacle.metadata().ok()?;

    // Numbers mean the same on the host as in a container, whose user may have no name.
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    let target = quoted(&data_dir);
    let chown = format!("chown -R {user}:{group} {target}");
    let remedy = if visible == data_dir {
        if metadata.uid() == user { format!("chmod -R u+rwX {target}") } else { chown }
    } else if access(visible, AccessFlags::X_OK).is_ok() {
        format!("mkdir -p {target} && {chown}")
    } else {
        format!("chmod a+x {} && mkdir -p {target} && {chown}", quoted(visible))
    };

    Some(format!(
        "this process runs as user {user} and group {group}, and {} is owned by user {} and group \
         {} with mode {:o}. As root, run `{remedy}`",
        obstacle.display(),
        metadata.uid(),
        metadata.gid(),
        metadata.mode() & 0o7777
    ))
}

/// The first file or folder, from `path` down, that this process cannot both read and write.
fn first_denied(path: &Path) -> Option<PathBuf> {
    if is_denied(path) {
        return Some(path.to_owned());
    }

    // The root of a volume has a `lost+found` that is rightly closed.
    let entries = fs::read_dir(path).ok()?.flatten().map(|entry| entry.path());
    let mut own = entries.filter(|entry| !entry.is_symlink() && !entry.ends_with("lost+found"));
    own.find_map(|entry| first_denied(&entry))
}

fn is_denied(path: &Path) -> bool {
    let mut needed = AccessFlags::R_OK | AccessFlags::W_OK;
    needed.set(AccessFlags::X_OK, path.is_dir());
    access(path, needed) == Err(Errno::EACCES)
}

/// The path as one word of a shell.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter)) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
