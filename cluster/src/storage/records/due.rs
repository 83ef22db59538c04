//! A lower bound for scans of the due index.
//!
//! An entry removed from the tree leaves a tombstone until compaction drops it. To avoid skipping
//! the same tombstones repeatedly, each scan starts at the earliest place that may have a live
//! entry. A time alone would not do, because an import can make millions of records due at once.

use std::sync::Mutex;

/// A time in milliseconds, and a name.
pub(super) type Place = (u64, Vec<u8>);

/// The earliest place that may have an entry in a shard's due index.
#[derive(Debug)]
pub(super) struct DueFloor {
    times: Mutex<Times>,
    /// Serializes scans.
    search: Mutex<()>,
}

#[derive(Debug)]
struct Times {
    floor: Place,
    /// The earliest time added since the last scan started. That scan may have missed it.
    added: u64,
}

impl DueFloor {
    pub(super) fn new() -> Self {
        let times = Mutex::new(Times { floor: Place::default(), added: u64::MAX });
        Self { times, search: Mutex::new(()) }
    }

    /// Lowers the bound for a new entry. Call after the commit.
    pub(super) fn add(&self, time_ms: u64) {
        let mut times = self.times.lock().expect("no holder panics");
        if time_ms <= times.floor.0 {
            times.floor = (time_ms, Vec::new());
        }
        times.added = times.added.min(time_ms);
    }

    /// Runs `search` from the lower bound. It returns its result and the new bound: a place before
    /// which it found no entries.
    pub(super) fn search<T, E>(
        &self,
        search: impl FnOnce(Place) -> Result<(T, Place), E>,
    ) -> Result<T, E> {
        let _one = self.search.lock().expect("no search panics");
        let from = {
            let mut times = self.times.lock().expect("no holder panics");
            times.added = u64::MAX;
            times.floor.clone()
        };
        let (found, empty_until) = search(from)?;
        let mut times = self.times.lock().expect("no holder panics");
        times.floor = empty_until.min((times.added, Vec::new()));
        Ok(found)
    }

    /// Resets the bound after the index is replaced.
    pub(super) fn reset(&self) {
        self.add(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn floor(due: &DueFloor) -> u64 {
        due.search(|from| Ok::<_, ()>((from.0, from))).unwrap()
    }

    #[test]
    fn search_resumes_after_the_range_known_to_be_empty() {
        let due = DueFloor::new();
        assert_eq!(floor(&due), 0);
        due.search(|_| Ok::<_, ()>(((), (50, Vec::new())))).unwrap();
        assert_eq!(floor(&due), 50);
        due.add(70);
        assert_eq!(floor(&due), 50);
        due.add(20);
        assert_eq!(floor(&due), 20);
        due.search(|_| Err::<((), Place), _>(())).unwrap_err();
        assert_eq!(floor(&due), 20);
    }

    #[test]
    fn search_resumes_within_a_millisecond_until_that_gets_another_entry() {
        let due = DueFloor::new();
        let reach = |name: &str| due.search(|from| Ok::<_, ()>((from, (50, name.into())))).unwrap();
        reach("k");
        due.add(51);
        assert_eq!(reach("p"), (50, b"k".to_vec()));
        due.add(50);
        assert_eq!(reach("p"), (50, Vec::new()));
    }

    #[test]
    fn an_entry_added_during_a_search_is_not_passed_over() {
        let due = DueFloor::new();
        due.search(|_| {
            due.add(30);
            Ok::<_, ()>(((), (100, Vec::new())))
        })
        .unwrap();
        assert_eq!(floor(&due), 30);
        due.search(|_| {
            due.reset();
            Ok::<_, ()>(((), (100, Vec::new())))
        })
        .unwrap();
        assert_eq!(floor(&due), 0);
    }
}
