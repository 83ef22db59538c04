//! Tells gateways which stored requests to resend.
//!
//! Another region's API may have another database, with no journal of the request. A request is
//! therefore listed for other regions only once the gateways of its own have stopped asking.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::{Record, RecordName};

use crate::raft::SearchPage;

/// A region has no gateway if none has asked for this long.
const SILENCE: Duration = Duration::from_secs(20);

/// Asks for a page of the records that await a background attempt.
#[derive(Clone, Debug)]
pub(crate) struct StoredQuery {
    /// The region of the gateway that asks.
    pub(crate) region: String,
    pub(crate) after: Option<RecordName>,
}

protocol::envelope! { struct StoredQuery { region, after } }

/// The regions whose gateways ask this node.
#[derive(Default)]
pub(super) struct Regions {
    asked_at: BTreeMap<String, Instant>,
    /// Since when gateways have kept asking. Before that, silence shows nothing.
    since: Option<Instant>,
}

impl Regions {
    /// Reduces a page to what a gateway in `region` should schedule.
    pub(super) fn select(&mut self, region: &str, page: &mut SearchPage, now: Instant) {
        self.note(region, now);
        page.records.retain_mut(|(_, record)| {
            let (true, Record::Live(generation)) = (record.awaits_attempt(), record) else {
                return false;
            };
            generation.reduce_to_schedule();
            let mut own = generation.stored.iter().map(|it| &it.region);
            own.any(|own| own == region || self.is_silent(own, now))
        });
    }

    fn note(&mut self, region: &str, now: Instant) {
        self.asked_at.retain(|_, at| now < *at + SILENCE);
        if self.asked_at.is_empty() {
            self.since = Some(now);
        }
        self.asked_at.insert(region.to_owned(), now);
    }

    fn is_silent(&self, region: &str, now: Instant) -> bool {
        !self.asked_at.contains_key(region) && self.since.is_some_and(|it| now >= it + SILENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_silent_only_while_others_keep_asking() {
        let (mut regions, start) = (Regions::default(), Instant::now());
        for (second, region, is_silent) in [
            (0, "us", false),
            (10, "us", false),
            (20, "us", true),
            (21, "eu", false),
            (35, "us", false),
            (41, "us", true),
            (100, "us", false),
        ] {
            let now = start + Duration::from_secs(second);
            regions.note(region, now);
            assert_eq!(regions.is_silent("eu", now), is_silent, "at {second}");
        }
    }
}
