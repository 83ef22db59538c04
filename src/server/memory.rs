//! Fits the defaults of a node or a gateway to its memory limit.
//!
//! The kernel kills a process that exceeds the limit, and every request that it was running then
//! has an unknown outcome. A refused request only has to be sent again.

use bytesize::ByteSize;

use super::cgroup;
use crate::config::process::least_body_memory;
use crate::config::{Process, ProcessOptions};
use crate::net::body::budget::BodyMemory;
use crate::net::body::headroom::CODE_BYTES;
use crate::net::short_reads;

/// The smallest limit that the defaults can follow.
const LIMIT_MIN: ByteSize = ByteSize::mib(128);

/// From this limit on, every connection can afford a large read buffer.
const LARGE_READS_FROM: ByteSize = ByteSize::gib(4);

/// The part of the limit for each client. Its connection, its request and that request's
/// connection to the API take about two thirds of this.
const BYTES_PER_CONNECTION: u64 = 112 << 10;

/// What the edge of a process may use.
pub(crate) struct MemoryPlan {
    pub(crate) bodies: BodyMemory,
    /// The most connections of each listener.
    pub(crate) connections: usize,
}

impl MemoryPlan {
    /// Reads the limit, applies it to the buffers of the whole process, and logs the result.
    pub(crate) fn apply(process: &Process, options: &ProcessOptions) -> Self {
        let Some(limit) = cgroup::memory_limit() else {
            return Self { bodies: BodyMemory::new(process.body_memory), connections: usize::MAX };
        };
        cluster::internal::set_memory_limit(limit.as_u64());
        if limit < LARGE_READS_FROM {
            short_reads::enable();
        }

        let demands = Demands {
            bodies: options.resources.has_body_memory.then_some(process.body_memory),
            block_cache: options.resources.block_cache,
            max_request_body: process.gateway.as_ref().map(|gateway| gateway.max_request_body),
        };
        let bodies = demands.bodies_within(limit);
        tracing::info!(%limit, %bodies, "memory limit");
        if let Some(setting) = demands.excess(limit) {
            tracing::warn!(
                "the memory limit of {limit} is too low for {setting}. Under load, the kernel may \
                 kill this process, and its running requests become indeterminate; raise the limit"
            );
        }

        Self {
            bodies: BodyMemory::new(bodies).within(limit, demands.bodies.is_none()),
            connections: usize::try_from(limit.as_u64() / BYTES_PER_CONNECTION)
                .unwrap_or(usize::MAX),
        }
    }
}

/// The settings that take precedence over the limit.
#[derive(Default)]
struct Demands {
    bodies: Option<ByteSize>,
    block_cache: Option<ByteSize>,
    max_request_body: Option<ByteSize>,
}

impl Demands {
    /// What `limit` leaves beside the code and a configured cache.
    fn available(&self, limit: ByteSize) -> u64 {
        limit.as_u64().saturating_sub(CODE_BYTES + self.block_cache.unwrap_or_default().as_u64())
    }

    fn bodies_within(&self, limit: ByteSize) -> ByteSize {
        // Small requests use little of what they reserve. The budget can be generous to them,
        // because the gateway also checks what the process really holds.
        let fitting = ByteSize::b(self.available(limit) / 8 * 5).min(BodyMemory::DEFAULT);
        self.bodies.unwrap_or(fitting.max(least_body_memory(self.max_request_body)))
    }

    /// What does not fit into `limit`, if anything.
    fn excess(&self, limit: ByteSize) -> Option<String> {
        // Bodies take about twice their size, with their copies and connections.
        let exceeds = |bodies: ByteSize| 2 * bodies.as_u64() > self.available(limit);
        let is_cramped = self.available(limit) + CODE_BYTES < LIMIT_MIN.as_u64();

        if limit < LIMIT_MIN {
            Some(format!("oncegate, which needs {LIMIT_MIN}"))
        } else if let Some(cache) = self.block_cache.filter(|_| is_cramped) {
            Some(format!("a node.block_cache of {cache}"))
        } else if let Some(bodies) = self.bodies.filter(|bodies| exceeds(*bodies)) {
            Some(format!("a memory.bodies of {bodies}"))
        } else {
            let largest = self.max_request_body?;
            exceeds(least_body_memory(Some(largest)))
                .then(|| format!("a max_request_body of {largest}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_budget_follows_the_limit_as_documented() {
        let demands = Demands { max_request_body: Some(ByteSize::mib(1)), ..Demands::default() };
        for (limit, bodies) in [(128, 60), (256, 140), (512, 256), (65_536, 256)] {
            assert_eq!(demands.bodies_within(ByteSize::mib(limit)), ByteSize::mib(bodies));
            assert_eq!(demands.excess(ByteSize::mib(limit)), None);
        }
        assert!(demands.excess(ByteSize::mib(20)).is_some());
    }

    #[test]
    fn settings_win_and_are_named_if_they_cannot_fit() {
        let mib = |count| Some(ByteSize::mib(count));
        let cases = [
            (Demands { bodies: mib(256), ..Demands::default() }, 256, "memory.bodies"),
            (Demands { max_request_body: mib(64), ..Demands::default() }, 256, "max_request_body"),
            (Demands { block_cache: mib(256), ..Demands::default() }, 16, "node.block_cache"),
        ];
        for (demands, bodies, name) in cases {
            assert_eq!(demands.bodies_within(ByteSize::mib(256)), ByteSize::mib(bodies));
            assert!(demands.excess(ByteSize::mib(256)).unwrap().contains(name));
            assert_eq!(demands.excess(ByteSize::gib(1)), None);
        }
    }
}
