//! Empties the blob files that hold any garbage.
//!
//! lsm-tree rewrites a blob file only once a fixed share of it is garbage, so a few erased
//! responses would stay for as long as their neighbours. A lower share would make every compaction
//! copy most blobs. Instead, a compaction filter replaces each live value of such a file with
//! itself. The value moves to a new file, and the next compaction deletes the old one.

use std::collections::BTreeSet;
use std::sync::Mutex;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, AnyTree, SeqNo, Table, ValueType};

/// Gives a tree's next compaction its filter.
#[derive(Default)]
pub(super) struct Evacuator(Mutex<Evacuation>);

/// The default moves nothing.
#[derive(Default)]
struct Evacuation {
    files: BTreeSet<u64>,
    /// The last level, in key order. A filter is not told where a value is, so it looks here.
    tables: Vec<Table>,
}

impl Evacuator {
    /// Has the next compaction empty `files`. Only the last level may refer to them.
    pub(super) fn plan(&self, lsm: &AnyTree, files: BTreeSet<u64>) {
        let version = lsm.current_version();
        let last_run = version.iter_levels().last().and_then(|level| level.first_run());
        let tables = last_run.map(|run| run.to_vec()).unwrap_or_default();
        *self.0.lock().expect("no holder panics") = Evacuation { files, tables };
    }
}

impl Factory for Evacuator {
    fn name(&self) -> &'static str {
        "evacuation"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(std::mem::take(&mut *self.0.lock().expect("no holder panics")))
    }
}

impl Evacuation {
    fn includes(&self, key: &[u8]) -> lsm_tree::Result<bool> {
        let position = self.tables.partition_point(|it| &it.metadata.key_range.max()[..] < key);
        let Some(table) = self.tables.get(position) else { return Ok(false) };
        let stored = table.get(key, SeqNo::MAX, Builder::get_hash(key))?;
        let pointer = stored.filter(|item| item.key.value_type == ValueType::Indirection);
        let file = pointer.and_then(|pointer| blob_file_of(&pointer.value));
        Ok(file.is_some_and(|file| self.files.contains(&file)))
    }
}

impl CompactionFilter for Evacuation {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if item.is_indirection() && self.includes(item.key())? {
            return Ok(Verdict::ReplaceValue(item.value()?));
        }
        Ok(Verdict::Keep)
    }
}

/// A pointer begins with an offset and a file ID in LEB128. lsm-tree keeps both fields private.
fn blob_file_of(pointer: &[u8]) -> Option<u64> {
    let digits = pointer.split_inclusive(|byte| byte & 0x80 == 0).nth(1)?;
    Some(digits.iter().rev().fold(0, |id, byte| (id << 7) | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn file_id_is_the_second_number_of_a_pointer() {
        assert_eq!(super::blob_file_of(&[0x80, 0x01, 0xac, 0x02, 9, 9]), Some(300));
        assert_eq!(super::blob_file_of(&[5]), None);
    }
}
