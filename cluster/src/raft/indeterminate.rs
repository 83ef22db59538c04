//! Collects the records that become indeterminate, for the node's log and counter.

use protocol::cause::Cause;
use protocol::{Fence, Record, RecordName};

/// How many records are kept between two reports. The rest are only counted.
const SAMPLES_MAX: usize = 10;

/// Records that became indeterminate.
#[derive(Debug, Default)]
pub(crate) struct Transitions {
    pub(crate) count: u64,
    pub(crate) samples: Vec<Transition>,
}

#[derive(Debug)]
pub(crate) struct Transition {
    pub(crate) name: RecordName,
    /// The operation, if it is not part of the name.
    pub(crate) operation: Option<String>,
    pub(crate) fence: Fence,
    pub(crate) cause: Cause,
}

impl Transitions {
    /// Adds the change from `before` to `after` if it makes the record indeterminate.
    pub(super) fn observe(
        &mut self,
        name: &RecordName,
        before: Option<&Record>,
        after: Option<&Record>,
    ) {
        let since = |record: Option<&Record>| record.and_then(Record::indeterminate_since);
        if let (None, Some(_), Some(Record::Live(generation))) =
            (since(before), since(after), after)
        {
            self.count += 1;
            if self.samples.len() < SAMPLES_MAX {
                let (fence, cause) = (generation.fence, generation.cause());
                let operation = generation.operation.clone();
                self.samples.push(Transition { name: name.clone(), operation, fence, cause });
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.samples.extend(other.samples);
        self.samples.truncate(SAMPLES_MAX);
    }
}
