//! Runs storage maintenance at a lower CPU priority than requests.

use std::panic::resume_unwind;
use std::thread;

/// Gives a thread a third of the usual share of a busy core. With much less, a flush on a saturated
/// node could take long enough to count as a stalled disk.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// Runs `work` at a low priority, and blocks until it ends. It gets a thread of its own, because an
/// unprivileged thread cannot raise its priority again.
pub(crate) fn in_background<T: Send>(work: impl Fn() -> T + Sync) -> T {
    thread::scope(|scope| {
        let lowered = || {
            // Other systems would change the whole process. A refusal costs only latency.
            #[cfg(target_os = "linux")]
            let _ = rustix::process::nice(NICENESS);
            work()
        };
        match thread::Builder::new().name("background".into()).spawn_scoped(scope, lowered) {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => work(),
        }
    })
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_work_loses_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        assert_eq!((in_background(niceness), niceness()), ((before + NICENESS).min(19), before));
    }
}
