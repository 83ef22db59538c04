//! Metadata of feature version 6. It is kept beside [`Meta`], whose fields and format are fixed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Change, Meta, Refusal};
use crate::types::NodeId;
use crate::types::address::Address;

/// Cluster-wide values by name. Each is written once, and is part of backups.
pub(crate) type Constants = BTreeMap<String, [u8; 32]>;

/// Every change to this also advances [`Meta::version`], which is how other processes notice it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extension {
    pub(crate) constants: Constants,
    /// These replace [`Member::addr`](super::Member::addr).
    pub(crate) addresses: BTreeMap<NodeId, MemberAddress>,
}

/// A member's address, and how it was assigned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberAddress {
    /// The node joined with it. A process prefers the address in its own configuration.
    Initial(Address),
    /// An operator set it later. It is preferred to configured addresses.
    Changed(Address),
}

impl Extension {
    /// Stores constants, and keeps existing ones unless `replace` is set.
    pub(super) fn set_constants(
        &mut self,
        meta: &mut Meta,
        mut constants: Constants,
        replace: bool,
    ) -> Result<(), Refusal> {
        if meta.version == 0 {
            return Err(Refusal::State);
        }
        constants.retain(|name, _| replace || !self.constants.contains_key(name));
        meta.version += u64::from(!constants.is_empty());
        self.constants.extend(constants);
        Ok(())
    }

    /// Sets or clears the address of the node that `change` adds, moves or removes.
    pub(super) fn set_address(&mut self, change: &Change, address: Option<MemberAddress>) {
        if let Change::Add { node, .. } | Change::Move { node, .. } | Change::Remove { node } =
            change
        {
            match address {
                Some(address) => self.addresses.insert(*node, address),
                None => self.addresses.remove(node),
            };
        }
    }
}
