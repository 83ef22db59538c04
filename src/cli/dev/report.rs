//! Prints advice as its symptom occurs, and the report by route whenever that has news.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::api::responses::AdviceList;
use crate::cli::policy::advice::text;
use crate::server::runtime::LoadedPolicy;
use crate::service::advice::ledger::{Advice, Ledger};
use crate::telemetry::text::printable;

/// The report waits for a pause of this length, so that a burst of requests gets one table.
const PAUSE: Duration = Duration::from_secs(1);

/// How long steady traffic can delay it.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The explanations that have been printed. They name no route, so there are only a few dozen.
static EXPLAINED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) fn announce(Advice { site, symptom, entry, .. }: &Advice) {
    let heading = format!("Advice for {site}: {}", symptom.code());
    let explanation = if is_new(&[entry.remedy.as_str(), &entry.condition].concat()) {
        entry.paragraph()
    } else {
        format!("{} The remedy and its condition are as above.", entry.symptom)
    };
    eprintln!("{}\n{}{}", printable(&heading), text::paragraph(&explanation), text::to_copy(entry));
}

/// Prints the report each time that a route has another reason for attention.
pub(super) async fn follow(policy: LoadedPolicy) {
    let mut printed = BTreeSet::new();
    let mut printed_at = Instant::now();
    let mut requests_before = 0;
    loop {
        sleep(PAUSE).await;
        let Some(list) = read(&policy) else { continue };
        let routes = list.routes.iter().flatten();
        let requests: u64 = routes.clone().map(|route| route.requests).sum();
        let is_quiet = requests == requests_before;
        requests_before = requests;

        let findings = routes.flat_map(|route| {
            route.findings.iter().map(|finding| (route.route.clone(), finding.code.clone()))
        });
        let advice = list.advice.iter().map(|advice| (advice.route.clone(), advice.code.clone()));
        let reasons = BTreeSet::from_iter(findings.chain(advice));
        if reasons.is_subset(&printed) {
            printed_at = Instant::now();
        } else if is_quiet || printed_at.elapsed() >= DELAY_MAX {
            show(&list);
            printed = reasons;
        }
    }
}

/// Prints the report once more, because its counts end with the process.
pub(super) fn finish(policy: &LoadedPolicy) {
    if let Some(list) = read(policy).filter(|list| list.routes.iter().flatten().next().is_some()) {
        show(&list);
    }
}

fn read(policy: &LoadedPolicy) -> Option<AdviceList> {
    let policy = policy.borrow().clone()?;
    Some(AdviceList::new(&Ledger::local(), &policy))
}

fn show(list: &AdviceList) {
    eprintln!("\n{}{}", text::table(list), text::findings(list, is_new));
}

fn is_new(explanation: &str) -> bool {
    EXPLAINED.lock().unwrap_or_else(PoisonError::into_inner).insert(explanation.to_owned())
}
