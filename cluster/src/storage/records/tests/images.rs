//! Builds post-crash disk images from a store's files.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Copies `dir` to `records` in a temporary directory, keeping preallocated space sparse.
pub(super) fn image(dir: &Path) -> TempDir {
    let folder = TempDir::new().unwrap();
    copy(dir, &folder.path().join("records"));
    folder
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (from, name) = (entry.as_ref().unwrap().path(), entry.unwrap().file_name());
        let to = to.join(name);
        if from.is_dir() {
            copy(&from, &to);
        } else {
            let (bytes, len) = content(&from);
            write(&to, &bytes, len);
        }
    }
}

/// Returns a file's written bytes and its length, without reading all of the preallocated tail.
pub(super) fn content(path: &Path) -> (Vec<u8>, usize) {
    const PIECE: u64 = 1 << 20;
    let mut file = File::open(path).unwrap();
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        Read::by_ref(&mut file).take(PIECE).read_to_end(&mut bytes).unwrap();
        if bytes[before..].iter().all(|byte| *byte == 0) {
            let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            bytes.truncate(used);
            return (bytes, file.metadata().unwrap().len() as usize);
        }
    }
}

/// Bytes written to the newest journal in `dir`.
pub(super) fn journal_bytes(dir: &Path) -> usize {
    content(&journal(dir)).0.len()
}

/// Creates a sparse file of `len` bytes that starts with `bytes`.
pub(super) fn write(path: &Path, bytes: &[u8], len: usize) {
    let mut file = File::create(path).unwrap();
    file.write_all(bytes).unwrap();
    file.set_len(len as u64).unwrap();
}

/// The newest journal in `dir`.
pub(super) fn journal(dir: &Path) -> PathBuf {
    super::shared_keyspace::journal::list(dir).unwrap().pop().unwrap().1
}

/// The ways in which a crash can corrupt unsynced data.
#[derive(Clone, Copy, Debug)]
pub(super) enum Tear {
    /// Everything from this offset on is zero.
    Zeros(usize),
    /// The file ends at this offset.
    End(usize),
    /// One page is lost, but later pages were written.
    Hole(usize),
    /// One byte is corrupt.
    Flip(usize),
}

const PAGE: usize = 4096;

impl Tear {
    /// Where the damage begins.
    pub(super) fn at(self) -> usize {
        match self {
            Self::Zeros(at) | Self::End(at) | Self::Flip(at) => at,
            Self::Hole(at) => at / PAGE * PAGE,
        }
    }

    /// Tears the newest journal in `dir`.
    pub(super) fn apply(self, dir: &Path) {
        let path = journal(dir);
        let (mut bytes, mut len) = content(&path);
        let at = self.at();
        match self {
            Self::Zeros(_) => bytes.truncate(at),
            Self::End(_) => {
                bytes.truncate(at);
                len = at;
            }
            Self::Hole(_) => {
                let end = bytes.len().min(at + PAGE);
                bytes[at..end].fill(0);
            }
            Self::Flip(_) => bytes[at] ^= 0x10,
        }
        write(&path, &bytes, len);
    }
}
