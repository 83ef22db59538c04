//! Thread counts and the memory of a process.

use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use bytesize::ByteSize;

use super::{BODY_MEMORY_MAX, least_body_memory};
use crate::config::syntax::section::Section;

const THREADS_MAX: u64 = 256;
const CACHE_MAX: ByteSize = ByteSize::tib(1);

/// A smaller `memory.limit` is more likely a wrong unit than a process that could run.
const LIMIT_MIN: ByteSize = ByteSize::mib(64);
const LIMIT_MAX: ByteSize = ByteSize::tib(16);

/// `[http]` and `[memory]`.
///
/// Unset values follow the number of cores, which respects CPU affinity and cgroup quotas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResourceSettings {
    pub(crate) http_threads: Option<NonZeroUsize>,
    /// Unless it is set, the budget follows the process's memory.
    pub(crate) body_memory: Option<ByteSize>,
    /// A limit that the process cannot see in its cgroup.
    pub(crate) memory_limit: Option<ByteSize>,
}

impl ResourceSettings {
    /// Reads `[memory]`. `largest` is the gateway's request body limit.
    pub(super) fn read_memory(&mut self, root: &Section<'_>, largest: Option<ByteSize>) {
        let Some(memory) = root.table("memory") else { return };
        self.body_memory = memory.size("bodies", BODY_MEMORY_MAX).map(|size| size.value);
        self.memory_limit = memory.size("limit", LIMIT_MAX).map(|size| size.value);
        memory.finish();

        let least = least_body_memory(largest);
        if self.body_memory.is_some_and(|bodies| bodies < least) {
            let message = format!("must be at least {least} to hold several maximum-size bodies");
            memory.wrong_value("bodies", &message);
        }
        if self.memory_limit.is_some_and(|limit| limit < LIMIT_MIN) {
            memory.wrong_value("limit", &format!("must be at least {LIMIT_MIN}"));
        }
    }

    pub(super) fn read_http(&mut self, root: &Section<'_>) {
        if let Some(http) = root.table("http") {
            self.http_threads = threads(&http, "threads");
            http.finish();
        }
    }

    /// By default all cores but `reserved`, and at least half.
    pub(crate) fn http_threads(&self, reserved: usize) -> usize {
        let default = cores().saturating_sub(reserved).max(cores().div_ceil(2));
        self.http_threads.map_or(default, NonZeroUsize::get)
    }
}

/// Reads `engine_threads` of `[node]`.
pub(super) fn engine_threads(node: &Section<'_>) -> NonZeroUsize {
    let default = NonZeroUsize::new(cores() / 2).unwrap_or(NonZeroUsize::MIN);
    threads(node, "engine_threads").unwrap_or(default)
}

/// Reads `block_cache` of `[node]`.
pub(super) fn block_cache(node: &Section<'_>) -> Option<ByteSize> {
    node.size("block_cache", CACHE_MAX).map(|size| size.value)
}

fn threads(section: &Section<'_>, name: &'static str) -> Option<NonZeroUsize> {
    NonZeroUsize::new(section.number(name, 1..=THREADS_MAX)?.value as usize)
}

fn cores() -> usize {
    available_parallelism().map_or(1, NonZeroUsize::get)
}
