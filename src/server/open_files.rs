//! Divides the process's open-file limit between storage and connections.
//!
//! A connection that cannot be accepted only waits, but a file that storage cannot open stops the
//! node. Storage and peers therefore get a fixed reserve, and HTTP connections share the rest.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::runtime::Handle;

use super::ServerError;
use super::memory::MemoryPlan;
use crate::admission::EXECUTIONS_MIN;
use crate::net::listener::CONNECTIONS_MAX;

/// Standard streams, runtimes, listeners, and certificate and key files while they are reloaded.
const PROCESS_FILES: usize = 32;

/// Per node: 200 cached record files, 64 for compaction, and 16 for the log and two runtimes.
const NODE_FILES: usize = 200 + 64 + 16;

/// Per pinned thread, and per engine thread after the first.
const RUNTIME_FILES: usize = 4;

/// Pinned threads only save CPU time, so they may cost one upstream connection in this many.
const PINNED_PARTS: usize = 50;

/// A node keeps a quarter of its limit above this for full compactions, which open every partly
/// expired blob file of a shard.
const SMALL_LIMIT: usize = 1024;

/// Connections to and from other nodes, in a cluster of up to 17.
const PEER_LINKS: usize = 32;

/// What a peer port accepts besides nodes: 64 gateways and 64 handshakes.
const PEER_PORT_EXTRA: usize = 64 + 64;

/// The fewest HTTP connections, of all kinds together, that a process starts with.
const CONNECTIONS_MIN: usize = 64;

/// The most clients of a gateway. Each may need a connection to one replica of the API, and Linux
/// has about 28,000 ports for those.
const CLIENTS_MAX: usize = 2 * CONNECTIONS_MAX;

/// Soft limits to try: the default maximum of Linux, then that of macOS.
const SOFT_LIMITS: [u64; 2] = [1 << 20, 10_240];

/// What a process runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Workload {
    /// One node, with or without a gateway.
    Node { gateway: bool, engine_threads: usize },
    /// A gateway without a node.
    Gateway,
    /// A whole cluster, a gateway and the sample API.
    Dev { nodes: usize },
}

/// The maximum number of open connections of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// To each API listener.
    pub(crate) api: usize,
    /// From clients to the gateway.
    pub(crate) clients: usize,
    /// From the gateway to the upstream, including idle ones.
    pub(crate) upstream: usize,
    /// How many pinned threads the gateway starts.
    pub(super) pinned_threads: usize,
}

impl ConnectionLimits {
    /// Raises the soft open-file limit as far as the hard limit allows, and divides it. No
    /// listener gets more connections than fit into `memory`.
    pub(crate) fn for_process(
        workload: Workload,
        memory: &MemoryPlan,
    ) -> Result<Self, ServerError> {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| {
            ServerError::Message(format!("cannot read the open-file limit: {error}"))
        })?;
        let raised = SOFT_LIMITS.into_iter().map(|limit| limit.min(hard)).find(|limit| {
            *limit > soft && setrlimit(Resource::RLIMIT_NOFILE, *limit, hard).is_ok()
        });
        let open_files = raised.unwrap_or(soft).min(SOFT_LIMITS[0]) as usize;
        let mut limits = Self::divide(open_files, workload)?;
        limits.api = limits.api.min(memory.connections);
        limits.clients = limits.clients.min(memory.connections);
        if let Ok(shared) = Handle::try_current() {
            limits.reserve_pinned_threads(shared.metrics().num_workers());
        }

        let Self { api, clients, upstream, pinned_threads } = limits;
        let executions = limits.executions(memory);
        tracing::info!(
            open_files,
            api,
            clients,
            upstream,
            executions,
            pinned_threads,
            "connection limits"
        );
        Ok(limits)
    }

    /// The gateway's execution slots. They leave some connections to refusals and to reads.
    pub(super) fn executions(&self, memory: &MemoryPlan) -> usize {
        (self.clients - self.clients / 16).min(memory.executions).max(EXECUTIONS_MIN)
    }

    /// WebSocket tunnels leave a quarter of the client connections to requests.
    pub(super) fn websockets(&self) -> usize {
        self.clients / 4 * 3
    }

    /// Reserves files for all of `threads` or for none, because fewer would leave cores unused.
    /// With a single thread, no request can move anyway.
    fn reserve_pinned_threads(&mut self, threads: usize) {
        let files = threads * RUNTIME_FILES;
        if threads > 1 && files <= self.upstream / PINNED_PARTS {
            self.pinned_threads = threads;
            self.upstream -= files;
            self.clients = self.clients.min(self.upstream);
        }
    }

    fn divide(limit: usize, workload: Workload) -> Result<Self, ServerError> {
        let reserve = PROCESS_FILES
            + match workload {
                Workload::Node { .. } => NODE_FILES + PEER_LINKS + PEER_PORT_EXTRA,
                Workload::Gateway => PEER_LINKS,
                // The peer ports are private to the process.
                Workload::Dev { nodes } => nodes * (NODE_FILES + 2 * nodes),
            };
        let needed = reserve + CONNECTIONS_MIN;
        if limit < needed {
            return Err(ServerError::Message(format!(
                "the open-file limit is {limit}, but this process needs at least {needed}; raise \
                 the hard limit to 65536 (`ulimit -n`, or LimitNOFILE in a systemd unit)"
            )));
        }
        let further = match workload {
            Workload::Node { engine_threads, .. } => {
                limit.saturating_sub(SMALL_LIMIT) / 4 + RUNTIME_FILES * (engine_threads - 1)
            }
            Workload::Gateway | Workload::Dev { .. } => 0,
        };
        let free = (limit - reserve).saturating_sub(further).max(CONNECTIONS_MIN);
        let (api_listeners, files_per_upstream) = match workload {
            Workload::Node { gateway: false, .. } => {
                let api = free.min(CONNECTIONS_MAX);
                return Ok(Self { api, clients: 0, upstream: 0, pinned_threads: 0 });
            }
            Workload::Node { gateway: true, .. } | Workload::Gateway => (1, 1),
            // The sample API holds the other end of each upstream connection.
            Workload::Dev { nodes } => (nodes, 2),
        };
        let api = (free / 4 / api_listeners).min(CONNECTIONS_MAX);
        let gateway = free - api * api_listeners;
        // Every accepted HTTP/1.1 client can have an upstream connection without waiting.
        let clients = (gateway / (1 + files_per_upstream)).min(CLIENTS_MAX);
        let upstream = (gateway - clients) / files_per_upstream;
        Ok(Self { api, clients, upstream, pinned_threads: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_divided_as_documented() {
        let node = Workload::Node { gateway: true, engine_threads: 1 };
        for (limit, workload, [api, clients, upstream]) in [
            (536, node, [16, 24, 24]),
            (1024, node, [138, 207, 207]),
            (65_536, node, [8192, 16_384, 24_360]),
            (1024, Workload::Node { gateway: false, engine_threads: 1 }, [552, 0, 0]),
            (1024, Workload::Node { gateway: false, engine_threads: 9 }, [520, 0, 0]),
            (1024, Workload::Gateway, [240, 360, 360]),
            (1024, Workload::Dev { nodes: 3 }, [11, 33, 34]),
        ] {
            let limits = ConnectionLimits::divide(limit, workload).unwrap();
            let expected = ConnectionLimits { api, clients, upstream, pinned_threads: 0 };
            assert_eq!(limits, expected, "{workload:?}");
        }
        assert!(ConnectionLimits::divide(535, node).is_err());
    }

    #[test]
    fn threads_are_pinned_only_if_files_are_plentiful() {
        for (limit, threads, expected) in [
            (1024, 2, [0, 360, 360]),
            (4096, 1, [0, 1512, 1512]),
            (4096, 4, [4, 1496, 1496]),
            (4096, 64, [0, 1512, 1512]),
            (65_536, 64, [64, 16_384, 40_640]),
        ] {
            let mut limits = ConnectionLimits::divide(limit, Workload::Gateway).unwrap();
            limits.reserve_pinned_threads(threads);
            assert_eq!([limits.pinned_threads, limits.clients, limits.upstream], expected);
        }
    }
}
