//! Fault injection for real processes: crash points, a simulated full disk and injected bugs.
//! Requires the `testing` feature, which release builds do not enable.

#[cfg(feature = "testing")]
mod injected_bugs;

use std::path::Path;

#[cfg(feature = "testing")]
pub use self::injected_bugs::{Bug, is_planted, plant};

/// Arms the failpoint `name` to abort or panic after it has been passed `passes` times. If `name`
/// is an injected bug, activates it instead. Returns `false` in a build without failpoints.
#[cfg(not(feature = "testing"))]
pub fn arm(_name: &str, _passes: u32) -> bool {
    false
}

/// Whether `name` is armed, for bugs injected outside this crate. Always `false` in this build.
#[cfg(not(feature = "testing"))]
pub fn is_armed(_name: &str) -> bool {
    false
}

/// Aborts the process if the failpoint `name` is armed.
#[cfg(not(feature = "testing"))]
pub(crate) fn hit(_name: &str) {}

/// Like [`hit`], but panics to simulate an internal error.
#[cfg(not(feature = "testing"))]
pub(crate) fn defect(_name: &str) {}

/// A test's override of the free disk space. Always `None` in this build.
#[cfg(not(feature = "testing"))]
pub(crate) fn pretended_free_bytes(_data_dir: &Path) -> Option<u64> {
    None
}

/// A test's override of the free disk space, read from the file `free-bytes` in `data_dir`.
#[cfg(feature = "testing")]
pub(crate) fn pretended_free_bytes(data_dir: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(data_dir.join("free-bytes")).ok()?;
    Some(text.trim().parse().expect("the test wrote a number"))
}

/// Simulates a hung disk: blocks while a test holds the lock on `hang-log` in the data directory
/// that contains this log segment.
#[cfg(feature = "testing")]
pub(crate) fn hang_log(segment: &Path) {
    wait_for_lock(&segment.with_file_name("../hang-log"));
}

/// Simulates a slow read: blocks while a test holds the lock on `hang-reads` in the data directory
/// that contains this record store.
#[cfg(feature = "testing")]
pub(crate) fn hang_reads(store: &Path) {
    wait_for_lock(&store.with_file_name("hang-reads"));
}

#[cfg(feature = "testing")]
fn wait_for_lock(path: &Path) {
    if let Ok(file) = std::fs::File::open(path) {
        file.lock_shared().expect("the test's file can be locked");
    }
}

#[cfg(feature = "testing")]
pub use armed::{arm, is_armed};
#[cfg(feature = "testing")]
pub(crate) use armed::{defect, hit};

#[cfg(feature = "testing")]
mod armed {
    use std::sync::Mutex;

    /// The armed failpoint and the number of passes left before it triggers.
    static ARMED: Mutex<Option<(String, u32)>> = Mutex::new(None);

    /// Arms the failpoint `name` to abort or panic after it has been passed `passes` times. If
    /// `name` is an injected bug, activates it instead. Returns `false` in a build without
    /// failpoints.
    pub fn arm(name: &str, passes: u32) -> bool {
        if super::injected_bugs::plant_everywhere(name) {
            return true;
        }
        *ARMED.lock().expect("no holder panics") = Some((name.to_owned(), passes));
        true
    }

    /// Whether `name` is armed, for bugs injected outside this crate.
    pub fn is_armed(name: &str) -> bool {
        ARMED.lock().expect("no holder panics").as_ref().is_some_and(|(point, _)| point == name)
    }

    /// Aborts the process if the failpoint `name` is armed.
    pub(crate) fn hit(name: &str) {
        if is_due(name) {
            std::process::abort();
        }
    }

    /// Like [`hit`], but panics to simulate an internal error.
    pub(crate) fn defect(name: &str) {
        assert!(!is_due(name), "failpoint triggered an injected panic");
    }

    fn is_due(name: &str) -> bool {
        let mut armed = ARMED.lock().expect("no holder panics");
        let Some((_, passes)) = armed.as_mut().filter(|(point, _)| point == name) else {
            return false;
        };
        if *passes == 0 {
            *armed = None;
            return true;
        }
        *passes -= 1;
        false
    }
}
