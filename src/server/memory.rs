//! Fits the defaults of a node or a gateway to its memory limit, or else to its machine.
//!
//! The kernel kills a process that exceeds the limit, and every request that it was running then
//! has an unknown outcome. A refused request only has to be sent again.

use bytesize::ByteSize;

use super::cgroup;
use crate::admission::{BodyMemory, CODE_BYTES, Headroom, Meter, usage};
use crate::config::process::{KEYED_BODY, least_body_memory};
use crate::config::{GatewaySettings, RuntimeSettings};
use crate::net::listener::CONNECTIONS_MAX;
use crate::net::{offload, read_buffers};

/// The smallest limit that the defaults can follow.
const LIMIT_MIN: ByteSize = ByteSize::mib(128);

/// The part of the limit for each client. Its connection, its request and that request's
/// connection to the API take about two thirds of this.
const BYTES_PER_CONNECTION: u64 = 112 << 10;

/// The same for each execution slot, of which there are therefore fewer than connections.
const BYTES_PER_EXECUTION: u64 = 128 << 10;

/// The budget must hold this many of the largest bodies, so that a few uploads can run at once in
/// the part of it that they may use.
const LARGEST_BODIES: u64 = 8;

/// Parsing a body takes up to five times its size, outside the budget, and may use a quarter of
/// the memory.
const MEMORY_PER_PARSED_BYTE: u64 = 5 * 4;

/// What the edge of a process may use.
#[derive(Clone)]
pub(crate) struct MemoryPlan {
    pub(super) bodies: BodyMemory,
    /// The most connections of each listener.
    pub(super) connections: usize,
    pub(super) executions: usize,
    /// The largest body that the process can hold and parse.
    pub(super) largest_body: ByteSize,
    /// How many bytes of large bodies it can parse at once.
    parsed_bytes: u64,
}

impl MemoryPlan {
    /// Reads the limit, applies it to the buffers of the whole process, and logs the result.
    pub(crate) fn apply(
        gateway: Option<&GatewaySettings>,
        block_cache: Option<ByteSize>,
        runtime: &RuntimeSettings,
    ) -> Self {
        let demands = Demands::of(gateway, block_cache, runtime);
        let limits = [cgroup::memory_limit(), runtime.resources.memory_limit];
        let plan = match limits.into_iter().flatten().min() {
            Some(limit) => Self::under_limit(limit, &demands),
            None => Self::on_machine(ByteSize::b(cluster::total_memory()), &demands),
        };

        if let Some(gateway) = gateway {
            let limit = gateway.clone().fitted_to(plan.largest_body).max_keyed_body;
            offload::allow_large_bodies(plan.parsed_bytes / limit.as_u64().max(1));
            if limit < gateway.max_keyed_body {
                tracing::info!(%limit, "lowered the default of max_request_body to fit the memory");
            }
        }

        let bodies = plan.bodies.clone();
        usage::publish(move || bodies.usage());
        plan
    }

    /// The largest body that the settings allow for, whatever machine they will run on.
    pub(crate) fn largest_body_by_settings(
        block_cache: Option<ByteSize>,
        runtime: &RuntimeSettings,
    ) -> ByteSize {
        let demands = Demands::of(None, block_cache, runtime);
        match runtime.resources.memory_limit {
            Some(limit) => largest_body(demands.bodies_within(limit), demands.parsed_bytes(limit)),
            None => demands.bodies.map_or(KEYED_BODY, |bodies| largest_body(bodies, u64::MAX)),
        }
    }

    /// Other programs may need the machine too, so the process plans for half of it. The measured
    /// memory only paces responses.
    fn on_machine(memory: ByteSize, demands: &Demands) -> Self {
        let bodies = demands.bodies.unwrap_or(generous_budget(memory));
        let headroom = Headroom::new(memory.as_u64(), false, Meter::new(None));
        let half = memory.as_u64() / 2;
        let parsed_bytes = demands.parsed_bytes(ByteSize::b(half));
        Self {
            bodies: BodyMemory::new(bodies).within(headroom),
            connections: CONNECTIONS_MAX.max((half / BYTES_PER_CONNECTION) as usize),
            executions: (half / BYTES_PER_EXECUTION) as usize,
            largest_body: largest_body(bodies, parsed_bytes),
            parsed_bytes,
        }
    }

    fn under_limit(limit: ByteSize, demands: &Demands) -> Self {
        cluster::set_memory_limit(limit.as_u64());
        read_buffers::fit_to(limit.as_u64());

        let bodies = demands.bodies_within(limit);
        tracing::info!(%limit, %bodies, "memory limit");
        if let Some(setting) = demands.excess(limit) {
            tracing::warn!(
                "the memory limit of {limit} is too low for {setting}. Under load, the kernel may \
                 kill this process, and its running requests become indeterminate; raise the limit"
            );
        }

        let meter = Meter::new(cgroup::memory_stats());
        let headroom = Headroom::new(limit.as_u64(), demands.bodies.is_none(), meter);
        let parsed_bytes = demands.parsed_bytes(limit);
        Self {
            bodies: BodyMemory::new(bodies).within(headroom),
            connections: (limit.as_u64() / BYTES_PER_CONNECTION) as usize,
            executions: (limit.as_u64() / BYTES_PER_EXECUTION) as usize,
            largest_body: largest_body(bodies, parsed_bytes),
            parsed_bytes,
        }
    }
}

/// Each request reserves its whole `max_snapshot`, so that its response always fits, but few use
/// much of it. If all do, the bodies and their copies take half of the memory.
fn generous_budget(memory: ByteSize) -> ByteSize {
    BodyMemory::DEFAULT.max(ByteSize::b(memory.as_u64() / 4))
}

/// Whole mebibytes, because clients are told this limit.
fn largest_body(budget: ByteSize, parsed_bytes: u64) -> ByteSize {
    let bytes = parsed_bytes.min(budget.as_u64() / LARGEST_BODIES);
    ByteSize::mib(bytes / bytesize::MIB)
}

/// The settings that take precedence over the limit.
#[derive(Default)]
struct Demands {
    bodies: Option<ByteSize>,
    block_cache: Option<ByteSize>,
    max_request_body: Option<ByteSize>,
}

impl Demands {
    fn of(
        gateway: Option<&GatewaySettings>,
        block_cache: Option<ByteSize>,
        runtime: &RuntimeSettings,
    ) -> Self {
        Self {
            bodies: runtime.resources.body_memory,
            block_cache,
            max_request_body: gateway.map(|gateway| gateway.max_request_body),
        }
    }

    /// What `limit` leaves beside the code and a configured cache.
    fn available(&self, limit: ByteSize) -> u64 {
        limit.as_u64().saturating_sub(CODE_BYTES + self.block_cache.unwrap_or_default().as_u64())
    }

    fn parsed_bytes(&self, limit: ByteSize) -> u64 {
        self.available(limit) / MEMORY_PER_PARSED_BYTE
    }

    fn bodies_within(&self, limit: ByteSize) -> ByteSize {
        // Small requests use little of what they reserve. The budget can be generous to them,
        // because the gateway also checks what the process really holds.
        let fitting = ByteSize::b(self.available(limit) / 8 * 5).min(generous_budget(limit));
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
        for (limit, bodies) in [(128, 60), (256, 140), (512, 256), (4096, 1024)] {
            assert_eq!(demands.bodies_within(ByteSize::mib(limit)), ByteSize::mib(bodies));
            assert_eq!(demands.excess(ByteSize::mib(limit)), None);
        }
        assert!(demands.excess(ByteSize::mib(20)).is_some());
    }

    #[test]
    fn budget_follows_the_machine_unless_it_is_written() {
        let running = |gibibytes, bodies| {
            let demands = Demands { bodies, ..Demands::default() };
            let plan = MemoryPlan::on_machine(ByteSize::gib(gibibytes), &demands);
            let mut reserved = plan.bodies.for_unidentified().for_new_work();
            (0..).take_while(|_| reserved.grow(1 << 20).is_ok()).count()
        };
        assert_eq!([1, 8].map(|gibibytes| running(gibibytes, None)), [179, 1433]);
        assert_eq!(running(8, Some(BodyMemory::DEFAULT)), 179);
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
