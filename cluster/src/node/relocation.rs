//! Lets the members find a node that has restarted at another address.
//!
//! Changing an address takes a quorum, and nodes that have all moved have none. A moved node
//! therefore first gives its address to every member that it reaches, as a hint, and learns from
//! them where the others are. A wrong hint is harmless, because the handshake checks the data
//! directory at both ends.
//!
//! The metadata changes only once every member has connected to the new address. An address that
//! an operator has set, such as that of a NAT in front of the node, thus stays while it works.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Inner;
use crate::clock;
use crate::meta::Change;
use crate::types::NodeId;
use crate::types::address::Address;

const ROUND: Duration = Duration::from_millis(500);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Covers the longest pause between two dials, and a handshake with another region.
const SEARCH_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(inner: Arc<Inner>, address: Address) {
    while !is_member_with_own_directory(&inner) {
        sleep(ROUND).await;
    }

    let integrity = &inner.starter.integrity;
    loop {
        let sidelined_at = integrity.sidelined_at();
        let is_sidelined = inner.router.alarm().is_some();
        claim(&inner, &address).await;

        // A later difference is an operator's announcement of the next address, unless this node
        // has caught up after a rollback: a copy of it may have recorded its own address meanwhile.
        let was_sidelined = || is_sidelined || integrity.sidelined_at() != sidelined_at;
        while !was_sidelined() || inner.router.alarm().is_some() {
            sleep(ROUND).await;
            // A member that was down during the move still dials the old address.
            if inner.client.health().undialable().contains(&inner.config.id) {
                advertise(&inner, &address).await;
            }
        }
    }
}

/// Returns once the metadata has `address` for this node.
async fn claim(inner: &Inner, address: &Address) {
    let recorded = || inner.router.recorded_address(inner.config.id);
    while recorded().is_some_and(|recorded| recorded != *address) {
        sleep(ROUND).await;
        if inner.starter.integrity.is_accepted() {
            find_any_member(inner).await;
            let witnesses = advertise(inner, address).await;
            record_if_proven(inner, address, &witnesses).await;
        }
    }
}

fn is_member_with_own_directory(inner: &Inner) -> bool {
    let instance = inner.router.metadata().nodes.get(&inner.config.id).and_then(|own| own.instance);
    instance == Some(inner.bootstrapper.instance())
}

/// While no member is connected, tries the configured addresses for all of them. The node that such
/// an address is listed for may be gone, and the operator has then given that of another.
async fn find_any_member(inner: &Inner) {
    let own = inner.config.advertised.as_ref();
    for seed in inner.router.configured().values().filter(|seed| Some(*seed) != own) {
        if !inner.transport.connected().is_empty() {
            return;
        }

        let members = inner.router.addresses().into_keys();
        inner.router.change_address_hints(|hints| {
            for member in members {
                hints.entry(member).or_insert_with(|| seed.clone());
            }
        });
        sleep(SEARCH_TIME).await;

        // The wrong guesses would be refused for as long as their members are down.
        let connected = inner.transport.connected_addresses();
        inner.router.change_address_hints(|hints| {
            hints.retain(|member, hint| hint != seed || connected.get(member) == Some(seed));
        });
    }
}

/// Exchanges addresses with the connected members. Returns those that reach this node at `address`.
async fn advertise(inner: &Inner, address: &Address) -> Vec<NodeId> {
    let peers = inner.transport.connected();
    let responses = join_all(peers.iter().map(|peer| inner.router.advertise(*peer, address))).await;

    let mut witnesses = Vec::new();
    for (peer, reached) in peers.iter().zip(responses) {
        let Some(mut reached) = reached else { continue };
        if reached.remove(&inner.config.id).as_ref() == Some(address) {
            witnesses.push(*peer);
        }
        reached.retain(|member, _| !peers.contains(member));
        inner.router.change_address_hints(|hints| hints.extend(reached));
    }
    witnesses
}

/// Proposes `address` if every live member is among the `witnesses`. The next round repeats it.
async fn record_if_proven(inner: &Inner, address: &Address, witnesses: &[NodeId]) {
    let own = inner.config.id;
    let state = inner.router.meta_state();
    let must_confirm = |node: &&NodeId| **node != own && !state.healing().dead.contains(*node);
    let is_proven = state.nodes.keys().filter(must_confirm).all(|node| witnesses.contains(node));
    if witnesses.is_empty() || !is_proven {
        return;
    }

    let change = Change::Move { node: own, addr: address.socket_or_unspecified() };
    let until = clock::now() + PROPOSE_TIMEOUT;
    match inner.client.change_with_address(state.version, change, address.clone(), until).await {
        Ok(Ok(version)) => {
            tracing::info!(%address, "the cluster has recorded this node's new address");
            drop(inner.client.await_version(version, until).await);
        }
        result => tracing::debug!(?result, "cannot record this node's new address yet"),
    }
}
