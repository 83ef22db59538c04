//! Thread counts and the cache size of a process.

use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use bytesize::ByteSize;

use crate::config::syntax::section::Section;

const THREADS_MAX: u64 = 256;
const CACHE_MAX: ByteSize = ByteSize::tib(1);

/// Unset values follow the number of cores, which respects CPU affinity and cgroup quotas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResourceSettings {
    pub(crate) engine_threads: Option<NonZeroUsize>,
    pub(crate) http_threads: Option<NonZeroUsize>,
    pub(crate) block_cache: Option<ByteSize>,
    /// Whether `memory.bodies` is set, so that it does not follow a memory limit.
    pub(crate) has_body_memory: bool,
}

impl ResourceSettings {
    pub(super) fn read_node(&mut self, node: &Section<'_>) {
        self.engine_threads = threads(node, "engine_threads");
        self.block_cache = node.size("block_cache", CACHE_MAX).map(|size| size.value);
    }

    pub(super) fn read_http(&mut self, root: &Section<'_>) {
        if let Some(http) = root.table("http") {
            self.http_threads = threads(&http, "threads");
            http.finish();
        }
    }

    /// By default half the cores, however few shards there are at first.
    pub(crate) fn engine_threads(&self) -> NonZeroUsize {
        let default = NonZeroUsize::new(cores() / 2);
        self.engine_threads.or(default).unwrap_or(NonZeroUsize::MIN)
    }

    /// By default all cores but `reserved`, and at least half.
    pub(crate) fn http_threads(&self, reserved: usize) -> usize {
        let default = cores().saturating_sub(reserved).max(cores().div_ceil(2));
        self.http_threads.map_or(default, NonZeroUsize::get)
    }
}

fn threads(section: &Section<'_>, name: &'static str) -> Option<NonZeroUsize> {
    NonZeroUsize::new(section.number(name, 1..=THREADS_MAX)?.value as usize)
}

fn cores() -> usize {
    available_parallelism().map_or(1, NonZeroUsize::get)
}
