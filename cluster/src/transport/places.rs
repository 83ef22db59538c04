//! The open files that handshakes and control connections share.
//!
//! A process reserves a fixed number of files for its peers. Control connections are optional, so
//! they borrow from the reserve for handshakes instead of raising the limit that a process needs.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit on unauthenticated connections. A cluster needs one per connecting peer; anyone who
/// can reach the port can occupy the rest.
const PLACES: usize = 64;

/// The places that control connections may take: two for each peer in a cluster of 17.
const CONTROL_MAX: usize = 32;

/// How many of those are kept for links between nodes, on which leaders depend.
const KEPT_FOR_NODES: usize = 17;

pub(super) struct Places {
    all: Arc<Semaphore>,
    control: Arc<Semaphore>,
}

impl Default for Places {
    fn default() -> Self {
        Self { all: Semaphore::new(PLACES).into(), control: Semaphore::new(CONTROL_MAX).into() }
    }
}

impl Places {
    pub(super) fn for_handshake(&self) -> Option<OwnedSemaphorePermit> {
        self.all.clone().try_acquire_owned().ok()
    }

    pub(super) fn for_control(&self, is_gateway: bool) -> Option<[OwnedSemaphorePermit; 2]> {
        if is_gateway && self.control.available_permits() <= KEPT_FOR_NODES {
            return None;
        }
        Some([self.control.clone().try_acquire_owned().ok()?, self.for_handshake()?])
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[test]
    fn gateways_leave_places_for_nodes_and_both_leave_some_for_handshakes() {
        let places = Places::default();
        let gateways = Vec::from_iter(from_fn(|| places.for_control(true)));
        let nodes = Vec::from_iter(from_fn(|| places.for_control(false)));
        let handshakes = Vec::from_iter(from_fn(|| places.for_handshake()));

        assert_eq!([gateways.len(), nodes.len(), handshakes.len()], [15, 17, 32]);
    }
}
