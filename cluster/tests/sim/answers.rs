//! Scripts in which a follower answers before its leader knows that the entry is committed.
//!
//! Random faults rarely hit that moment. Each script returns whether a promise was broken, which
//! must happen with its injected bug and only then.
//!
//! - `commitment` has the conditions under which a follower may treat an entry as committed.
//! - `matching` checks that each command gets its own result.
//! - `consequences` covers the code that would otherwise assume that the leader knows first.
//! - `forgotten` has a follower lose the entry in a rollback that nobody can prove.

mod commitment;
mod consequences;
mod forgotten;
mod matching;
mod stage;

use cluster::failpoint::{Bug, plant};

use self::stage::Stage;
use super::run::on_simulated_time;

fn assert_found(bug: Bug, script: impl AsyncFn(Stage) -> bool) {
    for planted in [None, Some(bug)] {
        plant(planted);
        let is_broken = on_simulated_time(async { script(Stage::new().await).await });
        plant(None);
        assert_eq!(is_broken, planted.is_some(), "with {planted:?}");
    }
}
