//! Estimates the size of a response that does not exist yet.

use std::collections::BTreeMap;

/// The most operations that are remembered, and the most callers.
const ENTRIES_MAX: usize = 1024;

/// Recent response sizes. The most specific one counts, so that a caller is not charged for the
/// large responses of another.
#[derive(Default)]
pub(super) struct Sizes {
    by_caller: BTreeMap<u64, usize>,
    by_operation: BTreeMap<u64, usize>,
    overall: Option<usize>,
}

impl Sizes {
    pub(super) fn expected(&self, operation: u64, caller: u64) -> usize {
        let own = self.by_caller.get(&(operation ^ caller));
        let known = own.or_else(|| self.by_operation.get(&operation));
        known.copied().or(self.overall).unwrap_or_default()
    }

    pub(super) fn record(&mut self, operation: u64, caller: u64, size: usize) {
        let average = |recent: &mut usize| *recent = (3 * *recent + size) / 4;
        average(self.overall.get_or_insert(size));

        let tables =
            [(&mut self.by_caller, operation ^ caller), (&mut self.by_operation, operation)];
        for (table, key) in tables {
            if table.len() >= ENTRIES_MAX && !table.contains_key(&key) {
                // A digest's neighbour is a random entry, so none stays for ever.
                let neighbour = table.range(key..).chain(table.range(..key)).next();
                if let Some((&evicted, _)) = neighbour {
                    table.remove(&evicted);
                }
            }
            average(table.entry(key).or_insert(size));
        }
    }
}
