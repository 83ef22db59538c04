//! A node's resources and the factory that starts replicas on them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::shard_engines::ShardEngines;
use crate::clock::{Clock, ClockGuard};
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::raft::{
    BulkWindows, Checkpoints, Integrity, Replica, ReplicaParts, SnapshotSlots, drop_replica,
    has_layout,
};
use crate::router::{Router, RouterParts};
use crate::runtime::engine::{Engine, EngineThreads};
use crate::runtime::task;
use crate::shard::{Admission, Proposals, Quotas, ShardHandle};
use crate::storage::disk::Disk;
use crate::storage::identity::Directory;
use crate::storage::records::Records;
use crate::storage::space::DiskWatch;
use crate::storage::wal::{ShardLog, Wal};
use crate::transport::Transport;
use crate::types::address::Addresses;
use crate::types::{ANY_SHARD_COUNT, NodeId, ShardId};

/// A node's storage and clock, real or simulated.
pub(crate) struct Resources {
    pub(crate) directory: Directory,
    pub(crate) files: Arc<dyn Disk>,
    pub(crate) wal: Wal,
    pub(crate) records: Records,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) threads: EngineThreads,
}

impl Resources {
    /// Returns the configuration to run with, and the one to present to peers. The configured shard
    /// count matters only until the cluster changes its shard sets.
    pub(super) fn resolve_shard_count(
        &self,
        config: NodeConfig,
    ) -> Result<(NodeConfig, NodeConfig), StartError> {
        let (log, records) = (self.wal.shard(ShardId::META), self.records.shard(ShardId::META));
        let is_changed = has_layout(&log, &records)
            .map_err(|error| StartError::Engine(format!("metadata group: {error}")))?;
        if !is_changed {
            self.directory.check_shards(config.shards)?;
        }
        let config = NodeConfig { shards: self.directory.shards(), ..config };
        let shards = if is_changed { ANY_SHARD_COUNT } else { config.shards };
        let announced = NodeConfig { shards, first_policy: None, ..config.clone() };
        Ok((config, announced))
    }
}

/// The storage shared by a node's shards.
pub(super) struct Stores {
    pub(super) wal: Arc<Wal>,
    pub(super) records: Records,
    pub(super) checkpoints: Checkpoints,
    pub(super) snapshot_slots: SnapshotSlots,
    /// The shards whose records were found damaged at startup and have not been deleted yet.
    pub(super) damaged: Mutex<BTreeSet<ShardId>>,
}

impl Stores {
    pub(super) fn new(wal: Arc<Wal>, records: Records, checkpoints: Checkpoints) -> Self {
        let (snapshot_slots, damaged) = Default::default();
        Self { wal, records, checkpoints, snapshot_slots, damaged }
    }
}

/// Shared resources for starting a node's replicas.
pub(super) struct ReplicaFactory {
    pub(super) node: NodeId,
    pub(super) stores: Stores,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) windows: BulkWindows,
    pub(super) guard: Arc<ClockGuard>,
    pub(super) disk: Arc<DiskWatch>,
    pub(super) integrity: Arc<Integrity>,
    pub(super) admission: Admission,
    pub(super) proposals: Proposals,
    pub(super) engines: ShardEngines,
}

impl ReplicaFactory {
    /// Recovers the meta group's replica and starts it on the caller's runtime.
    pub(super) async fn meta_group(&self) -> Result<Replica, StartError> {
        let log = self.stores.wal.shard(ShardId::META);
        Replica::start(self.parts(ShardId::META, log, Engine::default())).await
    }

    fn parts(&self, shard: ShardId, log: ShardLog, engine: Engine) -> ReplicaParts {
        ReplicaParts {
            node: self.node,
            shard,
            log,
            engine,
            records: self.stores.records.shard(shard),
            transport: self.transport.clone(),
            guard: self.guard.clone(),
            checkpoints: self.stores.checkpoints,
            slots: self.stores.snapshot_slots.clone(),
            windows: self.windows.clone(),
            integrity: self.integrity.clone(),
        }
    }

    /// Starts a shard's replica and its actor on an engine thread.
    pub(super) async fn shard(
        &self,
        shard: ShardId,
        quotas: &Arc<Quotas>,
        router: &Router,
    ) -> Result<ShardHandle, StartError> {
        self.integrity.add_shards(shard.0 + 1);
        let (engine, batcher) = self.engines.assign(shard);
        let parts =
            self.parts(shard, self.stores.wal.shard(shard).batched(batcher), engine.clone());
        let (guard, disk, quotas) = (self.guard.clone(), self.disk.clone(), quotas.clone());
        let (admission, proposals) = (self.admission.clone(), self.proposals.clone());
        let (version, metadata) = (router.features.active.clone(), router.meta_state.clone());
        let first_look = router.first_look.clone();
        let started = engine.spawn(async move {
            let replica = Replica::start(parts).await?;
            Ok(ShardHandle::start(
                replica, guard, disk, quotas, admission, proposals, version, metadata, first_look,
            ))
        });
        started.await.map_err(|error| StartError::Engine(format!("shard {shard}: {error}")))?
    }

    /// Creates a router with no local shard replicas.
    pub(super) fn router(
        &self,
        config: &NodeConfig,
        configured: Addresses,
        meta_group: &Replica,
    ) -> Router {
        Router::new(RouterParts {
            own: config.id,
            seeds: config.peers.clone(),
            configured,
            shards: config.shards,
            meta_group: Some(meta_group.clone()),
            transport: self.transport.clone(),
            guard: self.guard.clone(),
            held_version: config.held_version,
        })
    }

    /// Starts the replicas listed in the local metadata and returns their shared quotas.
    pub(super) async fn begin(
        &self,
        router: &Router,
        is_first_member: bool,
    ) -> Result<Arc<Quotas>, StartError> {
        let quotas = Arc::new(Quotas::new(
            router.meta(),
            self.stores.records.clone(),
            router.capacity.clone(),
        ));
        let metadata = router.meta().borrow().clone();
        // Until metadata exists, each initial member hosts every shard.
        let has_all = metadata.version == 0 && is_first_member;
        for (id, error) in self.stores.records.take_damage() {
            self.set_aside(id, error, &metadata)?;
        }
        for id in router.groups().filter(|id| *id != ShardId::META && !self.is_damaged(*id)) {
            let placement = metadata.shards.get(usize::from(id.0));
            if has_all || placement.is_some_and(|placement| placement.has(self.node)) {
                match self.shard(id, &quotas, router).await {
                    Ok(shard) => drop(router.put(id, Some(Arc::new(shard)))),
                    Err(error @ StartError::Damaged { .. }) => {
                        self.set_aside(id, error, &metadata)?;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(quotas)
    }

    /// Deletes the data of a replica that is removed or to be rebuilt.
    pub(super) async fn drop_replica(&self, shard: ShardId) -> Result<(), StartError> {
        self.engines.release(shard);
        drop_replica(shard, self.stores.wal.shard(shard), self.stores.records.shard(shard)).await?;
        if self.stores.damaged.lock().expect("no holder panics").remove(&shard) {
            let records = self.stores.records.clone();
            let deleted = task::blocking(move || records.delete_damaged(shard)).await;
            deleted.map_err(|error| StartError::Engine(format!("shard {shard}: {error}")))??;
        }
        Ok(())
    }
}
