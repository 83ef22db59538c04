//! The simulated state that survives a node restart: disk, record store, clock and network address.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use protocol::RecordName;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::machine::Promises;
use super::{Machine, Network};
use crate::clock::SimulatedClock;
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::node::{Node, Resources};
use crate::raft::Checkpoints;
use crate::runtime::{random, task};
use crate::storage::disk::Disk;
use crate::storage::disk::faulty::FaultyDisk;
use crate::storage::identity::Directory;
use crate::storage::records::{MemoryEngine, Records};
use crate::storage::wal::{Driver, Wal, WalOptions};
use crate::types::{NodeId, ShardId};

/// Simulated sizes and latencies. The defaults are small so that short runs reach the edge cases.
#[derive(Clone, Debug)]
pub struct HostTuning {
    /// How long the disk takes to write and sync, in microseconds.
    pub sync_us: RangeInclusive<u64>,
    /// The WAL segment size.
    pub segment_bytes: u64,
    /// Log entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// Log entries retained after a checkpoint.
    pub keep_entries: u64,
}

impl Default for HostTuning {
    fn default() -> Self {
        Self {
            sync_us: 200..=3000,
            segment_bytes: 32 << 10,
            checkpoint_entries: 60,
            keep_entries: 20,
        }
    }
}

/// A simulated host, which runs at most one node process.
pub struct Host {
    /// Its name on the network, which is the node's ID unless it has a copy of another's disk.
    name: NodeId,
    config: NodeConfig,
    pace: HostTuning,
    network: Network,
    clock: SimulatedClock,
    random: StdRng,
    disk: FaultyDisk,
    records: MemoryEngine,
    slowness: Arc<AtomicU32>,
    promises: Promises,
    allows_log_reversion: bool,
    tracks_changes: bool,
    is_rolled_back: bool,
    running: Option<Running>,
}

struct Running {
    machine: Machine,
    node: Node,
}

impl Host {
    /// Creates a host with an empty disk. `seed` determines all its randomness.
    pub fn new(
        config: NodeConfig,
        pace: HostTuning,
        network: Network,
        clock: SimulatedClock,
        seed: u64,
    ) -> Self {
        Self {
            name: config.id,
            config,
            pace,
            network,
            clock,
            random: StdRng::seed_from_u64(seed),
            disk: FaultyDisk::default(),
            records: MemoryEngine::default(),
            slowness: Arc::new(AtomicU32::new(1)),
            promises: Promises::default(),
            allows_log_reversion: false,
            tracks_changes: false,
            is_rolled_back: false,
            running: None,
        }
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// The machine's clock, whose error can be set.
    pub fn clock(&self) -> &SimulatedClock {
        &self.clock
    }

    /// The running process, if any.
    pub fn node(&self) -> Option<(&Machine, &Node)> {
        let running = self.running.as_ref()?;
        (!running.machine.has_ended()).then_some((&running.machine, &running.node))
    }

    /// Per shard, the latest term in which this node reported a vote to a peer.
    pub fn promises(&self) -> BTreeMap<ShardId, u64> {
        self.promises.lock().expect("nothing panics while it holds them").clone()
    }

    /// Lets later processes resend entries that a follower has acknowledged and lost, as real ones
    /// do. By default, such a loss is a bug and panics.
    pub fn allow_log_reversion(&mut self) {
        self.allows_log_reversion = true;
    }

    /// Lets later processes keep the change log that a continuous backup reads, and wait for that
    /// backup's look at its location.
    pub fn track_changes(&mut self) {
        self.tracks_changes = true;
    }

    /// Starts a node process on the existing disk.
    ///
    /// # Errors
    /// See [`StartError`]. Also fails if the power is cut during startup.
    pub async fn start(&mut self) -> Result<(), StartError> {
        let machine = Machine::new(self.random.random(), self.clock.clone(), self.promises.clone());
        machine.set_allows_log_reversion(self.allows_log_reversion);
        machine.set_rolled_back(self.is_rolled_back);
        let site = Site {
            name: self.name,
            machine: machine.clone(),
            config: self.config.clone(),
            pace: self.pace.clone(),
            network: self.network.clone(),
            disk: self.disk.clone(),
            records: self.records.clone(),
            slowness: self.slowness.clone(),
            tracks_changes: self.tracks_changes,
        };
        let started = machine.spawn(site.start()).await;
        let gone = |_| StartError::Engine("the machine stopped during startup".to_owned());
        match started.map_err(gone).and_then(|node| node) {
            Ok(node) => {
                self.running = Some(Running { machine, node });
                Ok(())
            }
            Err(error) => {
                // Keep the disk for the next attempt.
                machine.end();
                self.disk = self.disk.kill();
                self.records = self.records.crash(self.random.random());
                self.network.0.leave(self.name);
                Err(error)
            }
        }
    }

    /// Simulates SIGKILL. Unsynced file writes remain visible to the next process.
    pub fn kill(&mut self) {
        self.end();
        self.disk = self.disk.kill();
        self.records = self.records.crash(self.random.random());
        self.network.0.leave(self.name);
    }

    /// Simulates a power failure. Some or all unsynced data is lost, and peers are not notified.
    pub fn cut_power(&mut self) {
        self.end();
        self.disk = self.disk.crash(self.random.random());
        self.records = self.records.crash(self.random.random());
    }

    /// Cuts the power during a disk operation, after `operations` others complete. [`Host::node`]
    /// then returns `None`, and the caller must call [`Host::cut_power`].
    pub fn cut_power_within(&self, operations: u64) {
        self.disk.halt_after(operations);
    }

    /// Shuts the process down gracefully.
    pub async fn stop(&mut self) {
        let Some(Running { machine, node }) = self.running.take() else { return };
        let stopped = machine.spawn(async move { node.stop().await }).await;
        drop(stopped);
        // Allow time for the final WAL sync.
        tokio::time::sleep(Duration::from_secs(1)).await;
        machine.end();
        self.disk = self.disk.kill();
        self.records = self.records.crash(self.random.random());
        self.network.0.leave(self.name);
    }

    /// Makes the next file sync fail.
    pub fn fail_next_sync(&self) {
        self.disk.fail_sync_after(0);
    }

    /// Multiplies the disk latency by `factor`.
    pub fn slow_down(&self, factor: u32) {
        self.slowness.store(factor.max(1), Ordering::Relaxed);
    }

    /// Flips a random bit in the written part of the WAL and returns its location. Call after a
    /// graceful shutdown.
    pub fn flip_bit(&mut self) -> Option<Flip> {
        let mut files = self.disk.files();
        let segments = files.iter_mut().filter(|(path, _)| is_segment(path));
        let mut written: Vec<_> = segments.filter(|(_, bytes)| end_of(bytes) > 0).collect();
        if written.is_empty() {
            return None;
        }
        let chosen = self.random.random_range(0..written.len());
        let (path, bytes) = &mut written[chosen];
        let offset = self.random.random_range(0..end_of(bytes));
        bytes[offset] ^= 1 << self.random.random_range(0..8);
        let flip = Flip { path: path.to_path_buf(), offset, before: self.disk.clone() };
        self.disk = FaultyDisk::with_files(&files);
        Some(flip)
    }

    /// Restores the disk to its state before the flip.
    pub fn undo(&mut self, flip: Flip) {
        self.disk = flip.before.as_after_kill();
    }

    /// Copies the data directory, as a volume snapshot does.
    pub fn copy_directory(&mut self) -> DirectoryCopy {
        DirectoryCopy {
            disk: FaultyDisk::with_files(&self.disk.files()),
            records: self.records.copy(),
        }
    }

    /// Replaces the data directory with an older copy. Call while no process runs.
    pub fn roll_back(&mut self, copy: DirectoryCopy) {
        self.disk = copy.disk;
        self.records = copy.records;
        self.is_rolled_back = true;
    }

    /// Creates a host that is called `name` on the network, with a copy of this one's disk. From
    /// now on, either may count as rolled back.
    pub fn duplicate(&mut self, name: NodeId) -> Self {
        self.is_rolled_back = true;
        self.running.iter().for_each(|running| running.machine.set_rolled_back(true));

        let mut host = Self::new(
            self.config.clone(),
            self.pace.clone(),
            self.network.clone(),
            self.clock.clone(),
            self.random.random(),
        );
        host.name = name;
        host.allows_log_reversion = self.allows_log_reversion;
        host.tracks_changes = self.tracks_changes;
        host.roll_back(self.copy_directory());
        host
    }

    /// Creates an empty file in the data directory, as an operator does for an override.
    ///
    /// # Errors
    /// If the file exists, or the disk has failed.
    pub fn touch(&self, name: &str) -> std::io::Result<()> {
        self.disk.create(&self.config.data_dir.join(name))?;
        self.disk.sync_dir(&self.config.data_dir)
    }

    /// Deletes a record behind the node's back. Call after a graceful shutdown.
    pub fn lose_record(&mut self, name: &RecordName) {
        self.records.lose(|key| key.ends_with(name.as_bytes()));
    }

    fn end(&mut self) {
        if let Some(Running { machine, .. }) = self.running.take() {
            machine.end();
        }
    }
}

impl Drop for Host {
    /// The network and a node that is still on it hold each other.
    fn drop(&mut self) {
        self.end();
        self.network.0.leave(self.name);
    }
}

/// A data directory as it once was.
pub struct DirectoryCopy {
    disk: FaultyDisk,
    records: MemoryEngine,
}

/// A bit that was flipped.
pub struct Flip {
    /// The file.
    pub path: PathBuf,
    /// The byte offset.
    pub offset: usize,
    before: FaultyDisk,
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

/// The length of `bytes` without trailing zeros.
fn end_of(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The resources of a new process.
struct Site {
    name: NodeId,
    machine: Machine,
    config: NodeConfig,
    pace: HostTuning,
    network: Network,
    disk: FaultyDisk,
    records: MemoryEngine,
    slowness: Arc<AtomicU32>,
    tracks_changes: bool,
}

impl Site {
    /// The simulated equivalent of [`Node::start`].
    async fn start(self) -> Result<Node, StartError> {
        let Self { name, machine, mut config, pace, network, disk, records, slowness, .. } = self;
        config.checks_backup = self.tracks_changes;
        let instance = random::draw();
        let (files, dir) = (Box::new(disk.clone()), &config.data_dir);
        let directory =
            Directory::simulated(files, dir, &config.cluster, config.id, config.shards, instance)?;
        let options = WalOptions {
            segment_bytes: pace.segment_bytes,
            ..WalOptions::new(dir.join("wal"), directory.may_create_log())
        };
        let (wal, driver) = Wal::open_driven(Arc::new(disk.clone()), options)?;
        let clock = Arc::new(machine.clock().clone());
        task::spawn(write(driver, disk.clone(), machine, pace.sync_us, slowness));
        let records = Records::simulated(records)?;
        records.set_tracks_changes(self.tracks_changes);
        let checkpoints = Checkpoints {
            entries: pace.checkpoint_entries,
            keep_entries: pace.keep_entries,
            // The archive is a real file.
            archive_for: Duration::ZERO,
            ..Checkpoints::default()
        };
        let (files, threads) = (Arc::new(disk), crate::runtime::engine::EngineThreads::default());
        let resources = Resources { directory, files, wal, records, clock, checkpoints, threads };
        let id = config.id;
        Node::start_on(resources, config, |_, _, guard, service| {
            Ok(Arc::new(network.0.join_at(name, id, guard, service)))
        })
        .await
    }
}

/// Runs the WAL writer as a task, with simulated sync latency. A power failure during a step stops
/// the machine before any task sees the result.
async fn write(
    mut driver: Driver,
    disk: FaultyDisk,
    machine: Machine,
    sync_us: RangeInclusive<u64>,
    slowness: Arc<AtomicU32>,
) {
    loop {
        driver.wanted().await;
        let took = Duration::from_micros(random::rng().random_range(sync_us.clone()));
        let took = took * slowness.load(Ordering::Relaxed);
        tokio::time::sleep(took).await;
        driver.note_write(took);
        machine.disk_responds().await;
        let goes_on = driver.step();
        if disk.is_halted() {
            return machine.end();
        }
        if !goes_on {
            return;
        }
    }
}
