//! Prints who acts next on one request, or on the many that a command has changed.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use crate::api::responses::NextView;
use crate::telemetry::text::printable;

/// The actor, the reason and any time, as in `gateway (resend) at 2026-12-29T10:15:30.000Z`.
pub(super) fn headline(NextView { actor, reason, at, .. }: &NextView) -> String {
    let time = at.as_ref().map(|at| format!(" at {at}")).unwrap_or_default();
    printable(&format!("{actor} ({reason}){time}")).into_owned()
}

pub(super) fn print(next: &NextView) {
    println!("next: {}. {}", headline(next), printable(&next.advice));
}

/// Counts requests by actor and advice. Its JSON form has one count for each actor.
#[derive(Default)]
pub(super) struct NextCounts(BTreeMap<(String, String), usize>);

impl NextCounts {
    pub(super) fn add(&mut self, next: Option<NextView>) {
        if let Some(NextView { actor, advice, .. }) = next {
            *self.0.entry((actor, advice)).or_default() += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn print(&self) {
        for ((actor, advice), count) in &self.0 {
            println!("next for {count}: {}. {}", printable(actor), printable(advice));
        }
    }
}

impl Serialize for NextCounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut actors = BTreeMap::<&str, usize>::new();
        for ((actor, _), count) in &self.0 {
            *actors.entry(actor).or_default() += count;
        }
        actors.serialize(serializer)
    }
}
