//! Three nodes with a continuous backup, and what a test can do to them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::backup::{BackupStatus, download, run_continuously};
use cluster::testing::simulation::{DirectoryCopy, Host, Machine};
use cluster::{Client, NodeId, Readiness};
use protocol::record::State;
use protocol::{Command, Outcome, Record, RecordName, Timestamp};
use tokio::time::{Instant, sleep};

use super::location::{Location, Visitor};
use crate::gateway;
use crate::history::{History, Name};
use crate::workload::{claim, name_of};
use crate::world::{FIRST, World, generator, id};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// The nodes that leave former hosts behind.
const MOVED: [usize; 2] = [1, 2];

pub(super) struct Stage {
    pub(super) world: World,
    pub(super) location: Location,
    /// The completed keys that the cluster holds.
    pub(super) paid: RefCell<Vec<Payment>>,
    /// Whether a payment has found the cluster held.
    pub(super) was_held: Cell<bool>,
    keys: Cell<u64>,
}

#[derive(Clone)]
pub(super) struct Payment {
    pub(super) name: RecordName,
    /// The cluster time just after its completion.
    at: Timestamp,
}

/// The disks of all nodes at one moment.
pub(super) struct Snapshot {
    disks: Vec<DirectoryCopy>,
    paid: Vec<Payment>,
}

/// What a restore would start from.
#[derive(Default)]
pub(super) struct Restorable {
    known_until: Option<Timestamp>,
    pub(super) completed: BTreeSet<RecordName>,
}

fn former_host(node: usize) -> NodeId {
    id(100 + node)
}

/// Starts a process that takes part in the backup.
async fn boot(host: &mut Host, location: Location) {
    host.start().await.unwrap();
    let (machine, node) = host.node().unwrap();
    let client = node.client().clone();
    machine.spawn(async move { run_continuously(&client, "simulated", &location).await });
}

pub(super) async fn status_of(machine: &Machine, client: Client) -> BackupStatus {
    let status = machine.spawn(async move { client.backup_status().await });
    status.await.ok().flatten().unwrap_or_default()
}

impl Stage {
    /// Starts a cluster whose first node speaks this wire `version`.
    pub(super) async fn start(seed: u64, version: u16) -> Self {
        let mut world = World::of(FIRST, History::begin(), &mut generator(seed, 0));
        if seed.is_multiple_of(4) {
            world = world.spread(|_, _| 80);
        }
        world.network.set_wire_version(id(0), version);
        for node in 0..FIRST {
            let mut host = world.host(node).lock().await;
            host.allow_log_reversion();
            host.track_changes();
        }

        let stage = Self {
            world,
            location: Location::default(),
            paid: RefCell::default(),
            was_held: Cell::default(),
            keys: Cell::default(),
        };
        stage.start_all().await;
        stage.backed_up().await;
        stage
    }

    pub(super) async fn process(&self, node: usize) -> Option<(Machine, Client)> {
        let host = self.world.host(node).lock().await;
        host.node().map(|(machine, node)| (machine.clone(), node.client().clone()))
    }

    pub(super) async fn kill(&self, node: usize) {
        self.world.host(node).lock().await.kill();
    }

    /// Starts the nodes that are down, and waits until all are ready or outdated.
    pub(super) async fn start_all(&self) {
        for node in 0..FIRST {
            let mut host = self.world.host(node).lock().await;
            if host.node().is_none() {
                boot(&mut host, self.location.clone()).await;
            }
        }

        let began = Instant::now();
        for node in 0..FIRST {
            let client = self.process(node).await.unwrap().1;
            while client.readiness() != Readiness::Ready && !client.is_outdated() {
                assert!(began.elapsed() < TIMEOUT, "node {node}: {:?}", client.readiness());
                sleep(POLL).await;
            }
        }
    }

    pub(super) async fn restart_all(&self) {
        for node in 0..FIRST {
            self.kill(node).await;
        }
        self.start_all().await;
    }

    /// Whether a running node knows that the cluster is held for its lost keys.
    pub(super) async fn is_outdated(&self) -> bool {
        let mut is_held = false;
        for node in 0..FIRST {
            is_held |= self.process(node).await.is_some_and(|(_, client)| client.is_outdated());
        }
        is_held
    }

    /// Whether any shard grants a new key now.
    pub(super) async fn grants_a_key(&self) -> bool {
        let mut has_paid = false;
        for number in 0..12 {
            let (machine, client) = self.process(number % FIRST).await.unwrap();
            let name = Name { tenant: "acme", key: format!("probe-{number}") };
            has_paid |= machine.spawn(complete(client, name)).await.unwrap().is_some();
        }
        has_paid
    }

    /// Completes new keys. A key whose attempt meets a fault may stay unfinished. If the cluster
    /// is outdated, an operator accepts its loss.
    pub(super) async fn pay(&self, count: usize) {
        let goal = self.paid.borrow().len() + count;
        let began = Instant::now();
        while self.paid.borrow().len() < goal {
            assert!(began.elapsed() < 10 * TIMEOUT, "the cluster does not serve");
            let number = self.keys.replace(self.keys.get() + 1);
            let name = Name { tenant: "acme", key: format!("usual-{number}") };
            let Some((machine, client)) = self.process(number as usize % FIRST).await else {
                continue;
            };
            if client.is_outdated() {
                let client = client.clone();
                let accept = async move {
                    client.accept_lost_keys(gateway::now() + Duration::from_secs(2)).await
                };
                self.was_held.set(true);
                drop(machine.spawn(accept).await);
            }
            match machine.spawn(complete(client, name)).await {
                Ok(Some(payment)) => self.paid.borrow_mut().push(payment),
                _ => sleep(POLL).await,
            }
        }
    }

    pub(super) async fn snapshot(&self) -> Snapshot {
        let mut disks = Vec::new();
        for node in 0..FIRST {
            disks.push(self.world.host(node).lock().await.copy_directory());
        }
        Snapshot { disks, paid: self.paid.borrow().clone() }
    }

    /// Returns all nodes to the same moment, so that none is a witness.
    pub(super) async fn roll_back(&self, snapshot: Snapshot) {
        for (node, disk) in snapshot.disks.into_iter().enumerate() {
            let mut host = self.world.host(node).lock().await;
            host.kill();
            host.roll_back(disk);
        }
        self.paid.replace(snapshot.paid);
        self.start_all().await;
    }

    /// Copies the disks of a majority to hosts that are off.
    pub(super) async fn leave_former_hosts(&self) -> Vec<Host> {
        let mut hosts = Vec::new();
        for node in MOVED {
            hosts.push(self.world.host(node).lock().await.duplicate(former_host(node)));
        }
        hosts
    }

    /// Boots them as a second cluster, which reaches the backup but no original.
    pub(super) async fn boot_former_hosts(&self, hosts: &mut [Host]) {
        for (node, host) in MOVED.into_iter().zip(hosts) {
            (0..FIRST).for_each(|other| self.world.network.sever(former_host(node), id(other)));
            boot(host, self.location.seen_by(Visitor::FormerHost)).await;
        }
    }

    pub(super) async fn status(&self, node: usize) -> BackupStatus {
        let (machine, client) = self.process(node).await.unwrap();
        status_of(&machine, client).await
    }

    /// Waits until the backup has every earlier write, or has stopped.
    pub(super) async fn backed_up_or_stopped(&self) -> BackupStatus {
        let began = Instant::now();
        let called_at = self.process(0).await.unwrap().1.time();
        loop {
            let status = self.status(0).await;
            let is_current = status.complete_until > Some(called_at) && status.error.is_none();
            if is_current || status.is_stopped {
                return status;
            }
            assert!(began.elapsed() < TIMEOUT, "the backup does not catch up: {status:?}");
            sleep(POLL).await;
        }
    }

    pub(super) async fn backed_up(&self) {
        let status = self.backed_up_or_stopped().await;
        assert!(!status.is_stopped, "{status:?}");
    }

    pub(super) async fn restorable(&self) -> Restorable {
        let folder = tempfile::tempdir().unwrap();
        let backup = download(Arc::new(self.location.frozen()), folder.path()).await.unwrap();

        let mut completed = BTreeSet::new();
        for shard in backup.coverage().shards() {
            let visit = |name: &RecordName, record: &Record| {
                if record.generation().is_some_and(|it| matches!(it.state, State::Done { .. })) {
                    completed.insert(name.clone());
                }
            };
            backup.visit_records(shard.shard, visit).unwrap();
        }
        Restorable { known_until: backup.coverage().known_until(), completed }
    }

    /// How many of the cluster's keys a restore would take for known, and not replay.
    pub(super) async fn keys_hidden_by_backup(&self) -> usize {
        let Restorable { known_until, completed } = self.restorable().await;
        let is_hidden = |it: &&Payment| Some(it.at) < known_until && !completed.contains(&it.name);
        self.paid.borrow().iter().filter(is_hidden).count()
    }

    /// Waits for the backup, and checks that it has every key of the cluster.
    pub(super) async fn assert_backup_is_whole(&self) {
        self.backed_up().await;
        let completed = self.restorable().await.completed;
        let missing = self.paid.borrow().iter().filter(|it| !completed.contains(&it.name)).count();
        assert_eq!(missing, 0, "keys are missing from a current backup");
    }
}

async fn complete(client: Client, name: Name) -> Option<Payment> {
    let submit = async |command| {
        let until = gateway::now() + Duration::from_secs(2);
        Some(client.submit(command, until).await.ok()?.outcome)
    };
    let claim = Command::Claim(claim(&client, &name, 0, 1).ok()?);
    let Outcome::Granted { grant, .. } = submit(claim).await? else { return None };

    let name = name_of(&name);
    let response = gateway::stored("paid");
    let outcome = submit(Command::Complete { name: name.clone(), grant, response }).await?;
    (outcome == Outcome::Completed).then(|| Payment { name, at: client.time() })
}
