//! Log entries that have left the write-ahead log and its memory, but that a follower still needs.
//!
//! The file is unlinked and never synced. The records hold the effects of its entries, so after a
//! restart the follower is sent a snapshot instead.
//!
//! A leader gives the file up and sends a snapshot if the follower is silent for 60 seconds, or if
//! the leader changes. The files of one node share 4 GiB, or half of its free space above the
//! reserve if that is less.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

/// Bounds the index in memory to 16 MiB.
const ENTRIES_MAX: usize = 1 << 20;

/// Consecutive entries of one shard. It has one writer at a time, and any number of readers.
pub(crate) struct LogArchive {
    /// The name that the file has until it is unlinked.
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stored: Option<Stored>,
    /// Whether a write has failed since the last purge.
    has_failed: bool,
}

struct Stored {
    file: Arc<File>,
    first: u64,
    places: Vec<Place>,
}

#[derive(Clone, Copy)]
struct Place {
    offset: u64,
    bytes: u32,
    checksum: u32,
}

impl Stored {
    /// The index after the last entry.
    fn end(&self) -> u64 {
        self.first + self.places.len() as u64
    }

    fn bytes(&self) -> u64 {
        self.places.last().map_or(0, |last| last.offset + u64::from(last.bytes))
    }
}

impl LogArchive {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, state: Mutex::default() }
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.lock().stored.as_ref().map(|stored| stored.end() - 1)
    }

    pub(crate) fn first_index(&self) -> Option<u64> {
        self.lock().stored.as_ref().map(|stored| stored.first)
    }

    pub(crate) fn has(&self, index: u64) -> bool {
        self.lock().stored.as_ref().is_some_and(|it| (it.first..it.end()).contains(&index))
    }

    /// Whether `bytes` more can be added without exceeding `bytes_max`.
    pub(crate) fn has_room(&self, bytes: u64, bytes_max: u64) -> bool {
        let state = self.lock();
        let (used, count) =
            state.stored.as_ref().map_or((0, 0), |it| (it.bytes(), it.places.len()));
        !state.has_failed && count < ENTRIES_MAX && used + bytes <= bytes_max
    }

    /// Adds consecutive entries. If they do not follow the stored ones, they replace them. Blocks.
    pub(crate) fn append(&self, entries: &[(u64, Bytes)]) -> io::Result<()> {
        self.write(entries).inspect_err(|_| self.lock().has_failed = true)
    }

    fn write(&self, entries: &[(u64, Bytes)]) -> io::Result<()> {
        let Some(&(first, _)) = entries.first() else { return Ok(()) };
        let continued = {
            let state = self.lock();
            let stored = state.stored.as_ref().filter(|stored| stored.end() == first);
            stored.map(|stored| (stored.file.clone(), stored.bytes()))
        };
        let (file, mut offset) = match continued {
            Some(continued) => continued,
            None => (self.create()?, 0),
        };
        let mut places = Vec::with_capacity(entries.len());
        for (_, data) in entries {
            file.write_all_at(data, offset)?;
            let bytes = u32::try_from(data.len()).map_err(io::Error::other)?;
            places.push(Place { offset, bytes, checksum: crc32fast::hash(data) });
            offset += u64::from(bytes);
        }
        match &mut self.lock().stored {
            Some(stored) if Arc::ptr_eq(&stored.file, &file) => stored.places.extend(places),
            stored => *stored = Some(Stored { file, first, places }),
        }
        Ok(())
    }

    fn create(&self) -> io::Result<Arc<File>> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(true).open(&self.path)?;
        fs::remove_file(&self.path)?;
        Ok(Arc::new(file))
    }

    /// Returns the entries in `from..to`, up to `bytes_max` bytes, but at least the first. Returns
    /// none unless it has the entry at `from`. Blocks.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        let (file, places) = {
            let state = self.lock();
            let stored = state.stored.as_ref().filter(|it| (it.first..it.end()).contains(&from));
            let Some(stored) = stored else { return Ok(Vec::new()) };
            let rest = &stored.places[(from - stored.first) as usize..];
            let limit = rest[0].offset + (bytes_max as u64).max(rest[0].bytes.into());
            let places = rest.iter().zip(from..to).map(|(place, _)| *place);
            let fitting = places.take_while(|place| place.offset + u64::from(place.bytes) <= limit);
            (stored.file.clone(), Vec::from_iter(fitting))
        };
        let mut buffer = vec![0; places.iter().map(|place| place.bytes as usize).sum()];
        file.read_exact_at(&mut buffer, places.first().map_or(0, |place| place.offset))?;
        let mut buffer = Bytes::from(buffer);
        let entry = |place: &Place| {
            let data = buffer.split_to(place.bytes as usize);
            let damaged = || io::Error::other("an archived log entry fails its checksum");
            (crc32fast::hash(&data) == place.checksum).then_some(data).ok_or_else(damaged)
        };
        places.iter().map(entry).collect()
    }

    /// Discards the entries if none is after `upto`. Returns the file, because closing it may take
    /// long.
    pub(crate) fn purge(&self, upto: u64) -> Option<Arc<File>> {
        let mut state = self.lock();
        state.has_failed = false;
        state.stored.take_if(|stored| stored.end() - 1 <= upto).map(|stored| stored.file)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Entries whose size and contents are their index.
    fn entries(indexes: Range<u64>) -> Vec<(u64, Bytes)> {
        indexes.map(|index| (index, vec![index as u8; index as usize].into())).collect()
    }

    fn data(indexes: Range<u64>) -> Vec<Bytes> {
        entries(indexes).into_iter().map(|(_, data)| data).collect()
    }

    #[test]
    fn entries_are_readable_until_the_last_is_purged() {
        let folder = tempfile::tempdir().unwrap();
        let archive = LogArchive::new(folder.path().join("archive"));
        archive.append(&entries(10..13)).unwrap();
        archive.append(&entries(13..15)).unwrap();
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0, "a crash leaves nothing behind");
        assert!(archive.has_room(40, 100) && !archive.has_room(41, 100));
        assert!(archive.purge(13).is_none());
        let read = |from, to, bytes_max| archive.read(from, to, bytes_max).unwrap();
        assert_eq!(read(11, 99, 999), data(11..15));
        assert_eq!((read(11, 13, 999), read(11, 99, 35)), (data(11..13), data(11..13)));
        assert_eq!(read(12, 99, 1), data(12..13));
        assert!(read(9, 99, 999).is_empty() && read(15, 99, 999).is_empty());

        archive.append(&entries(20..22)).unwrap();
        assert!(!archive.has(14) && read(20, 99, 999) == data(20..22), "a gap starts anew");
        assert!(archive.purge(21).is_some() && archive.last_index().is_none());
    }

    #[test]
    fn damage_and_failed_writes_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let archive = LogArchive::new(folder.path().join("archive"));
        archive.append(&entries(10..12)).unwrap();
        archive.lock().stored.as_ref().unwrap().file.write_all_at(b"x", 15).unwrap();
        assert!(archive.read(10, 11, 999).is_ok() && archive.read(10, 12, 999).is_err());

        let unwritable = LogArchive::new(folder.path().join("missing/archive"));
        assert!(unwritable.append(&entries(1..2)).is_err() && !unwritable.has_room(0, 100));
    }
}
