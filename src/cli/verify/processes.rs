//! Finds out from `/proc` which processes of the `--run` command serve a port.

use std::fs;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// The members of a process group that do not listen on `port`.
pub(super) fn not_listening(group: Pid, port: u16) -> Vec<Pid> {
    let sockets = listening_sockets(port);
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let members = ids.map(Pid::from_raw).filter(|process| getpgid(Some(*process)) == Ok(group));
    members.filter(|process| !may_hold(*process, &sockets)).collect()
}

pub(super) fn signal(processes: &[Pid], signal: Signal) {
    for process in processes {
        // It may have ended by itself.
        let _ = kill(*process, signal);
    }
}

/// The sockets, named as the links in `/proc/PID/fd` name them.
fn listening_sockets(port: u16) -> Vec<PathBuf> {
    let suffix = format!(":{port:04X}");
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let socket = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, address, _, LISTEN, _, _, _, _, _, inode, ..] if address.ends_with(&suffix) => {
            Some(PathBuf::from(format!("socket:[{inode}]")))
        }
        _ => None,
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket).collect()
}

fn may_hold(process: Pid, sockets: &[PathBuf]) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else { return true };
    let mut files = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    files.any(|file| sockets.contains(&file))
}
