//! Client operations on member addresses and cluster constants.

use std::sync::Arc;
use std::time::Instant;

use super::Client;
use crate::error::SubmitError;
use crate::meta::{
    Change, ChangeOutcome, Constants, MemberAddress, MetaCommand, MetaState, Refusal,
};
use crate::types::address::{Address, Addresses};

impl Client {
    /// The address at which this process first tries to reach each node.
    pub fn addresses(&self) -> Addresses {
        self.inner.router.addresses()
    }

    /// Like [`Client::change`], for a [`Change::Add`] or [`Change::Move`] to `address`. After a
    /// move, processes prefer it to the address in their configuration.
    ///
    /// # Errors
    /// As [`Client::change`].
    pub async fn change_with_address(
        &self,
        base: u64,
        change: Change,
        address: Address,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let address = match change {
            Change::Move { .. } => MemberAddress::Changed(address),
            Change::Add { .. } if address.host_name().is_some() => MemberAddress::Initial(address),
            _ => return self.change(base, change, deadline).await,
        };
        self.extend(base, MetaCommand::AddressChange(change, address), deadline).await
    }

    /// The local copy of a cluster constant: a value that is written once and independent of the
    /// cluster secret. A restore replaces it with the value in the backup.
    pub fn constant(&self, name: &str) -> Option<[u8; 32]> {
        self.inner.router.meta_state().summary.extension.constants.get(name).copied()
    }

    /// Returns a [constant](Client::constant), after setting it to `value` if it has none. Returns
    /// `None` until the cluster is formed, and for a constant
    /// that is [sealed](Client::stored_constant).
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn constant_or_init(
        &self,
        name: &str,
        value: [u8; 32],
        deadline: Instant,
    ) -> Result<Option<[u8; 32]>, SubmitError> {
        if let Some(known) = self.constant(name) {
            return Ok(Some(known));
        }
        let constants = Constants::from([(name.to_owned(), value)]);
        let command = MetaCommand::SetConstants { constants, replace: false };
        if let Ok(version) = self.extend(0, command, deadline).await? {
            self.await_version(version, deadline).await?;
        }
        Ok(self.constant(name))
    }

    /// Reads the metadata linearizably.
    pub(crate) async fn latest_metadata(
        &self,
        deadline: Instant,
    ) -> Result<Arc<MetaState>, SubmitError> {
        // A change against a future version is refused with the current one.
        let refused = self.change(u64::MAX, Change::KeepNames, deadline).await?;
        let Err(Refusal::Stale(version)) = refused else { return Err(SubmitError::Lost) };
        self.await_version(version, deadline).await?;
        Ok(self.inner.router.meta_state())
    }

    /// Proposes a command to the meta group.
    pub(crate) async fn extend(
        &self,
        base: u64,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<ChangeOutcome, SubmitError> {
        self.inner.control.metadata.propose(base, command, deadline).await
    }

    pub(crate) async fn await_version(
        &self,
        version: u64,
        deadline: Instant,
    ) -> Result<(), SubmitError> {
        let mut metadata = self.meta();
        let known = metadata.wait_for(|meta| meta.version >= version);
        match tokio::time::timeout_at(deadline.into(), known).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(SubmitError::TimedOut),
        }
    }
}
