//! Requests with a journal, whose resends race with retries and with an operator.

use std::time::Duration;

use protocol::Fence;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::checks::Violation;
use super::history::{Event, Name, Seen, Verdict, What};
use super::workload::Users;
use super::world::NODES;

/// Each attempt counts as an execution, so the checks treat such a key as one with takeover.
const KIND: &str = "takeover-resumed";

/// Whether the requests for a key have a journal.
pub(crate) fn is_resumed(key: &str) -> bool {
    key.starts_with(KIND)
}

impl Users {
    /// Sends a request, and interferes while its gateway pauses between two attempts.
    pub(super) async fn resumed(&self, random: &mut StdRng) {
        let (name, node) = (self.new_name(KIND, ""), random.random_range(0..NODES));
        if self.world.process(node).is_none() {
            return;
        }
        let request = self.send_request(node, name.clone(), 0, random.random());
        tokio::join!(request, self.interfere(random, &name));
    }

    async fn interfere(&self, random: &mut StdRng, name: &Name) {
        sleep(Duration::from_millis(random.random_range(200..900))).await;
        let node = random.random_range(0..NODES);
        if random.random_ratio(1, 3) {
            self.send_request(node, name.clone(), 0, random.random()).await;
        } else if let Seen::Held { fence, .. } = self.read(random, name).await {
            let release = self.decision(name, Fence::from_number(fence), Verdict::Released, true);
            self.tell(random, release).await;
        }
    }
}

/// Once an operator has released a request that was sent, only its client's retry sends it again.
pub(crate) fn violations(events: &[Event]) -> impl Iterator<Item = Violation> {
    events.iter().filter_map(move |event| {
        let What::Resolved { name: key, fence: ended, .. } = &event.what else { return None };
        let (mut requests, mut before, mut after) = (0, false, false);
        for event in events {
            match &event.what {
                What::Requested { name, .. } if name == key => requests += 1,
                What::Sent { name, fence, .. } if name == key && fence > ended => after = true,
                What::Sent { name, .. } if name == key => before = true,
                _ => {}
            }
        }
        let what = format!("{key} was sent after the release of fence {ended}");
        let violation = Violation { check: "a resend starts no request", what };
        (is_resumed(&key.key) && requests == 1 && before && after).then_some(violation)
    })
}
