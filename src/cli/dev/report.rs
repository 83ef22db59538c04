//! Prints a route's block of the advice whenever that route has a new finding.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::advice::ledger::Ledger;
use crate::api::responses::AdviceList;
use crate::cli::policy::advice::text::{self, Block};
use crate::server::runtime::LoadedPolicy;

/// The report waits for a pause of this length, so that a burst of requests is printed once.
const PAUSE: Duration = Duration::from_secs(1);

/// How long steady traffic can delay it.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Runs for as long as the process does.
pub(super) async fn follow(policy: LoadedPolicy) {
    let mut printed = BTreeSet::new();
    let mut printed_at = Instant::now();
    let mut requests_before = 0;
    loop {
        sleep(PAUSE).await;
        let Some(list) = read(&policy) else { continue };
        let requests: u64 = list.routes.iter().flatten().map(|route| route.requests).sum();
        let is_quiet = requests == requests_before;
        requests_before = requests;

        // Every money route is idle at first, so only the final report names those.
        let mut news = text::blocks(&list);
        news.retain(|block| !block.is_idle() && !findings(block).is_subset(&printed));
        if news.is_empty() {
            printed_at = Instant::now();
        } else if is_quiet || printed_at.elapsed() >= DELAY_MAX {
            eprintln!("{}", text::in_full(&news));
            printed.extend(news.iter().flat_map(findings));
        }
    }
}

/// Prints the whole report, because its counts end with the process.
pub(super) fn finish(policy: &LoadedPolicy) {
    if let Some(list) = read(policy).filter(|list| list.routes.iter().flatten().next().is_some()) {
        eprintln!("\n{}", text::report(&list));
    }
}

fn read(policy: &LoadedPolicy) -> Option<AdviceList> {
    let policy = policy.borrow().clone()?;
    Some(AdviceList::new(&Ledger::local(), &policy))
}

/// The route of a block, paired with each of its codes.
fn findings(block: &Block<'_>) -> BTreeSet<(String, String)> {
    block.codes().into_iter().map(|code| (block.route.to_owned(), code.to_owned())).collect()
}
