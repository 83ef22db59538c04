//! Chooses the addresses at which this process dials each node.

use super::Router;
use crate::features::METADATA_EXTENSION;
use crate::meta::{Change, MemberAddress, MetaCommand, MetaState};
use crate::types::NodeId;
use crate::types::address::{Address, Addresses};

impl Router {
    /// The preferred address of each member, or of each initial member before bootstrap.
    pub(crate) fn addresses(&self) -> Addresses {
        let state = self.meta_state();
        if state.version == 0 {
            return self.configured.clone();
        }
        let first = |node: &NodeId| Some((*node, self.candidates(&state, *node).first()?.clone()));
        state.nodes.keys().filter_map(first).collect()
    }

    /// The addresses of `node` in order of preference.
    ///
    /// The configuration replaces the address that a node joined with, because addresses can differ
    /// between networks. It remains a fallback after an operator changes the address, so that a
    /// cluster without a quorum can still be repaired by editing files.
    pub(super) fn candidates(&self, state: &MetaState, node: NodeId) -> Vec<Address> {
        let (changed, initial) = match state.summary.extension.addresses.get(&node).cloned() {
            Some(MemberAddress::Changed(address)) => (Some(address), None),
            Some(MemberAddress::Initial(address)) => (None, Some(address)),
            None => (None, state.nodes.get(&node).map(|member| member.addr.into())),
        };
        let fallback = self.configured.get(&node).cloned().or(initial);
        let mut candidates: Vec<_> = changed.into_iter().chain(fallback).collect();
        candidates.dedup();
        candidates
    }

    /// A command, with its base version, that publishes the host name of an initial member.
    /// [`Change::Found`] cannot carry names, and a process need not list every member.
    pub(crate) fn unpublished_address(&self) -> Option<(u64, MetaCommand)> {
        if self.features.active() < METADATA_EXTENSION {
            return None;
        }
        let state = self.meta_state();
        let (node, address) = self.configured.iter().find(|(node, _)| {
            state.nodes.get(node).is_some_and(|member| member.addr.ip().is_unspecified())
                && !state.summary.extension.addresses.contains_key(node)
        })?;
        let change = Change::Move { node: *node, addr: address.socket_or_unspecified() };
        let address = MemberAddress::Initial(address.clone());
        Some((state.version, MetaCommand::AddressChange(change, address)))
    }
}
