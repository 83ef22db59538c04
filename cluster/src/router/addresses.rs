//! Chooses the addresses at which this process dials each node.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Router;
use crate::codec;
use crate::meta::{Change, MemberAddress, MetaCommand, MetaState};
use crate::timings::AGE_MAX;
use crate::transport::Reply;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::types::NodeId;
use crate::types::address::{Address, Addresses};

impl Router {
    /// The addresses in this process's configuration.
    pub(crate) fn configured(&self) -> &Addresses {
        &self.configured
    }

    /// Tells an added node without metadata where the members are. Those in its configuration may
    /// all have left, and it only sends requests over connections that it has opened.
    pub(super) async fn introduce_members(&self, peer: NodeId) {
        let is_added = self.is_member(peer) == Some(true)
            && (!self.configured.contains_key(&peer)
                || self.metadata().nodes.get(&peer).is_some_and(|it| it.instance.is_none()));
        if is_added && !self.own.is_gateway() {
            let (remote, addresses) = (self.remote_leader(peer, NO_SHARD), self.addresses());
            let call =
                remote.call::<_, { codec::KNOWN_PEERS }>(Opcode::Introduce, &addresses, AGE_MAX);
            // The next poll repeats a failed call.
            drop(call.await);
        }
    }

    /// Serves [`Opcode::Introduce`]. The addresses are used only until the metadata arrives.
    pub(crate) fn serve_introduction(&self, body: &[u8], reply: Reply) {
        let Ok(introduced) = codec::decode::<Addresses>(codec::KNOWN_PEERS, body) else {
            return reply.refuse();
        };
        let _one_at_a_time = self.updating_peers.lock().expect("no holder panics");
        if self.metadata().version == 0 {
            let mut peers = BTreeMap::<NodeId, Vec<Address>>::new();
            for (node, address) in self.configured.clone().into_iter().chain(introduced) {
                let candidates = peers.entry(node).or_default();
                candidates.push(address);
                candidates.dedup();
            }
            self.transport.reach(&Vec::from_iter(peers));
        }
        reply.send(Bytes::new());
    }

    /// Tells `peer` that this node is at `address`. Returns where that peer reaches each member, or
    /// `None` if it does not respond.
    pub(crate) async fn advertise(&self, peer: NodeId, address: &Address) -> Option<Addresses> {
        let own = Addresses::from([(self.own, address.clone())]);
        let remote = self.remote_leader(peer, NO_SHARD);
        let call = remote.call::<_, { codec::KNOWN_PEERS }>(Opcode::Advertise, &own, AGE_MAX);
        codec::decode(codec::KNOWN_PEERS, &call.await.ok()?).ok()
    }

    /// Serves [`Opcode::Advertise`]. A member speaks only for itself, and the handshake admits it
    /// only with the data directory that it joined with.
    pub(crate) fn serve_advertisement(&self, from: NodeId, body: &[u8], reply: Reply) {
        let has_joined =
            self.metadata().nodes.get(&from).is_some_and(|node| node.instance.is_some());
        let advertised = codec::decode::<Addresses>(codec::KNOWN_PEERS, body).unwrap_or_default();
        let Some(address) = advertised.get(&from).filter(|_| has_joined) else {
            return reply.refuse();
        };

        self.change_address_hints(|hints| hints.extend([(from, address.clone())]));
        reply.send(codec::encode(codec::KNOWN_PEERS, &self.transport.connected_addresses()).into());
    }

    /// Changes where members are dialed if their other addresses fail. The metadata must exist.
    pub(crate) fn change_address_hints(&self, change: impl FnOnce(&mut Addresses)) {
        let _one_at_a_time = self.updating_peers.lock().expect("no holder panics");
        change(&mut self.address_hints.lock().expect("no holder panics"));
        self.update_peers(&self.meta_state());
    }

    /// The address of `node` in the metadata, whatever this process is configured with.
    pub(crate) fn recorded_address(&self, node: NodeId) -> Option<Address> {
        let state = self.meta_state();
        match state.summary.extension.addresses.get(&node) {
            Some(MemberAddress::Initial(address) | MemberAddress::Changed(address)) => {
                Some(address.clone())
            }
            None => Some(state.nodes.get(&node)?.addr.into()),
        }
    }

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

        let hint = self.address_hints.lock().expect("no holder panics").get(&node).cloned();
        let hint = hint.filter(|hint| !candidates.contains(hint));
        candidates.extend(hint);
        candidates
    }

    /// A command, with its base version, that publishes the host name of an initial member.
    /// [`Change::Found`] cannot carry names, and a process need not list every member.
    pub(crate) fn unpublished_address(&self) -> Option<(u64, MetaCommand)> {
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
