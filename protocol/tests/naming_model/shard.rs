//! A shard replica: the production state machine over a small store.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use protocol::command::ShardCommand;
use protocol::naming::{NameStatus, Qualifier};
use protocol::record::Generation;
use protocol::{
    Batch, Command, Fence, Machine, Outcome, Record, RecordName, RecordStore, Timestamp,
};

use super::config::Name;

/// The index of every log entry. All claims have seen it, so watermarks reject none, and histories
/// that differ only in their number of entries reach the same state.
pub(crate) const INDEX: u64 = 1;

/// A name that no request has, for commands that only carry a qualifier.
const UNUSED: Name = Name::MAX;

/// Who started a generation. Only the invariants read it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    pub(crate) caller: usize,
    pub(crate) policy: usize,
}

/// A stored record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) name: Name,
    pub(crate) record: Record,
    pub(crate) origin: Origin,
}

impl Entry {
    pub(crate) fn generation(&self) -> Option<&Generation> {
        self.record.occupant()
    }
}

/// The applied state of one replica. States share the records and their digest until they change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) machine: Machine,
    /// Sorted by name.
    entries: Arc<Vec<Entry>>,
    digest: u64,
}

impl Hash for Shard {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Machine { epoch, grants, time, naming, quarantine, claimable_from } = self.machine;
        (epoch, grants, time, naming, quarantine, claimable_from, self.digest).hash(state);
    }
}

impl Shard {
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn entry(&self, name: Name) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    pub(crate) fn record(&self, name: Name) -> Option<&Record> {
        self.entry(name).map(|entry| &entry.record)
    }

    pub(crate) fn status(&self, name: Name) -> NameStatus {
        NameStatus::of(self.record(name), self.machine.last_fence())
    }

    /// Applies a command at the shard's time. A generation that it starts gets `origin`.
    pub(crate) fn apply_as(
        &mut self,
        origin: Origin,
        command: Command,
        qualifier: Option<Qualifier>,
    ) -> Outcome {
        let batch = Batch { at: self.machine.time, order: None, commands: vec![command] };
        self.apply_batch(origin, &batch, qualifier).expect("a command has an outcome")
    }

    /// Applies a command that cannot start a generation.
    pub(crate) fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        self.apply_as(Origin::default(), command, qualifier)
    }

    pub(crate) fn order(&mut self, order: ShardCommand) {
        let batch = Batch { at: self.machine.time, order: Some(order), commands: Vec::new() };
        self.apply_batch(Origin::default(), &batch, None);
    }

    pub(crate) fn advance_to(&mut self, at: Timestamp) {
        let batch = Batch { at, order: None, commands: Vec::new() };
        self.apply_batch(Origin::default(), &batch, None);
    }

    pub(crate) fn expire(&mut self, name: Name, qualifier: Option<Qualifier>) {
        self.apply(Command::Expire { name: record_name(name) }, qualifier);
    }

    pub(crate) fn raise_fence(&mut self, floor: Fence) {
        self.expire(UNUSED, Some(Qualifier::FenceFloor(floor)));
    }

    fn apply_batch(
        &mut self,
        origin: Origin,
        batch: &Batch,
        qualifier: Option<Qualifier>,
    ) -> Option<Outcome> {
        let mut machine = self.machine;
        let mut store = Store { shard: self, origin };
        let Ok(mut outputs) = machine.apply_qualified(&mut store, INDEX, batch, &[qualifier]);
        self.machine = machine;
        outputs.pop().map(|output| output.outcome)
    }
}

pub(crate) fn record_name(name: Name) -> RecordName {
    RecordName::from_bytes(vec![name])
}

struct Store<'a> {
    shard: &'a mut Shard,
    origin: Origin,
}

impl RecordStore for Store<'_> {
    type Error = Infallible;

    fn get(&self, name: &RecordName) -> Result<Option<Record>, Infallible> {
        Ok(self.shard.record(name.as_bytes()[0]).cloned())
    }

    fn replace(
        &mut self,
        name: &RecordName,
        _before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<(), Infallible> {
        let name = name.as_bytes()[0];
        let origin = match (self.shard.entry(name), after) {
            (Some(entry), Some(Record::Live(after)))
                if entry.generation().is_some_and(|before| before.id == after.id) =>
            {
                entry.origin
            }
            _ => self.origin,
        };
        let entries = Arc::make_mut(&mut self.shard.entries);
        entries.retain(|entry| entry.name != name);
        entries.extend(after.map(|record| Entry { name, record: record.clone(), origin }));
        entries.sort_by_key(|entry| entry.name);
        let mut hasher = DefaultHasher::new();
        entries.hash(&mut hasher);
        self.shard.digest = if entries.is_empty() { 0 } else { hasher.finish() };
        Ok(())
    }
}
