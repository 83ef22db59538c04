//! Fault injection: each fault is applied, held for a while and healed.

use std::time::Duration;

use cluster::testing::simulation::Host;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::history::What;
use super::world::{NODES, World, id};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    KillAll,
    PowerCut,
    PowerCutInOperation,
    PowerCutInElection,
    PowerCutAll,
    Isolate,
    OneWay,
    Bridge,
    Severed,
    Delay,
    Loss,
    ClockJump,
    ClockSkew,
    ClockStep,
    ClockStepInReboot,
    Pause,
    FailedSync,
    SlowDisk,
    Restart,
    BitFlip,
    LongAbsence,
}

impl Fault {
    pub(crate) const ALL: [Self; 22] = [
        Self::Kill,
        Self::KillAll,
        Self::PowerCut,
        Self::PowerCutInOperation,
        Self::PowerCutInElection,
        Self::PowerCutAll,
        Self::Isolate,
        Self::OneWay,
        Self::Bridge,
        Self::Severed,
        Self::Delay,
        Self::Loss,
        Self::ClockJump,
        Self::ClockSkew,
        Self::ClockStep,
        Self::ClockStepInReboot,
        Self::Pause,
        Self::FailedSync,
        Self::SlowDisk,
        Self::Restart,
        Self::BitFlip,
        Self::LongAbsence,
    ];

    /// The fault's name in the history.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillAll => "kill all",
            Self::PowerCut => "power cut",
            Self::PowerCutInOperation => "power cut within a disk operation",
            Self::PowerCutInElection => "power cut in an election",
            Self::PowerCutAll => "power cut of all",
            Self::Isolate => "isolated node",
            Self::OneWay => "one-way cut",
            Self::Bridge => "bridge",
            Self::Severed => "severed node",
            Self::Delay => "delay",
            Self::Loss => "loss",
            Self::ClockJump => "clock jump",
            Self::ClockSkew => "clock skew",
            Self::ClockStep => "clock step of a majority",
            Self::ClockStepInReboot => "clock step in a reboot of all",
            Self::Pause => "pause",
            Self::FailedSync => "failed sync",
            Self::SlowDisk => "slow disk",
            Self::Restart => "restart in order",
            Self::BitFlip => "bit flip",
            Self::LongAbsence => "long absence",
        }
    }
}

/// Injects faults. Several can run concurrently, but only one at a time controls a node's process.
pub(crate) struct Nemesis {
    pub(crate) world: World,
    pub(crate) random: StdRng,
}

impl Nemesis {
    /// Injects faults in sequence until dropped, or until a fault ends after `until`.
    pub(crate) async fn run(mut self, until: Duration) {
        while self.world.history.now() < until {
            self.pause(20..400).await;
            let fault = Fault::ALL[self.random.random_range(0..Fault::ALL.len())];
            let node = self.random.random_range(0..NODES);
            self.world.history.add(What::Fault(format!("{} of node {node}", fault.name())));
            if self.bring(fault, node).await {
                self.world.history.add(What::Installed(fault.name()));
            }
        }
    }

    /// Injects a fault and returns whether it took effect.
    async fn bring(&mut self, fault: Fault, node: usize) -> bool {
        match fault {
            Fault::Kill => self.with_host(node, Self::kill).await,
            Fault::PowerCut => self.with_host(node, Self::cut_power).await,
            Fault::PowerCutInOperation => self.with_host(node, Self::cut_power_within).await,
            Fault::PowerCutInElection => self.with_host(node, Self::cut_power_in_election).await,
            Fault::FailedSync => self.with_host(node, Self::fail_sync).await,
            Fault::Restart => self.with_host(node, Self::restart).await,
            Fault::BitFlip => self.with_host(node, Self::flip_bit).await,
            Fault::LongAbsence => self.with_host(node, Self::stay_away).await,
            Fault::KillAll => self.all(false).await,
            Fault::PowerCutAll => self.all(true).await,
            Fault::Isolate | Fault::OneWay | Fault::Bridge | Fault::Severed => {
                self.part(fault, node).await
            }
            Fault::Delay | Fault::Loss => self.worsen(fault, node).await,
            Fault::ClockJump | Fault::ClockSkew => self.set_clock(fault, node).await,
            Fault::ClockStep | Fault::ClockStepInReboot => self.step_clocks(fault, node).await,
            Fault::Pause => self.stand_still(node).await,
            Fault::SlowDisk => self.slow_disk(node).await,
        }
    }

    async fn pause(&mut self, range_ms: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.random.random_range(range_ms))).await;
    }

    /// Runs `fault` with the node's host locked. Returns `false` if another fault holds the lock.
    async fn with_host(
        &mut self,
        node: usize,
        fault: impl AsyncFnOnce(&mut Self, usize, &mut Host) -> bool,
    ) -> bool {
        let world = self.world.clone();
        let Ok(mut host) = world.host(node).try_lock() else { return false };
        if host.node().is_none() {
            return false;
        }
        let installed = fault(self, node, &mut host).await;
        if host.node().is_none() {
            self.world.start(node, &mut host).await;
        }
        installed
    }

    async fn kill(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.down(node);
        host.kill();
        self.pause(1..2500).await;
        true
    }

    async fn stay_away(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.down(node);
        host.kill();
        self.pause(5000..9000).await;
        true
    }

    async fn cut_power(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.down(node);
        host.cut_power();
        self.pause(1..2500).await;
        true
    }

    async fn cut_power_within(&mut self, node: usize, host: &mut Host) -> bool {
        host.cut_power_within(self.random.random_range(0..8));
        let gone = async {
            while host.node().is_some() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let in_operation = timeout(Duration::from_secs(2), gone).await.is_ok();
        self.cut_power(node, host).await;
        in_operation
    }

    /// Cuts power immediately after the node acknowledges a vote.
    async fn cut_power_in_election(&mut self, node: usize, host: &mut Host) -> bool {
        let before = host.promises();
        let voted = async {
            while host.promises() == before {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let voted = timeout(Duration::from_secs(4), voted).await.is_ok();
        self.cut_power(node, host).await;
        voted
    }

    async fn fail_sync(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.may_fail(node, true);
        host.fail_next_sync();
        self.pause(1500..2500).await;
        // If the process has failed, its supervisor is waiting for the host lock to clean it up.
        let gave_up = host.node().is_none();
        self.world.down(node);
        host.cut_power();
        self.world.may_fail(node, false);
        gave_up
    }

    async fn restart(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.down(node);
        host.stop().await;
        self.pause(1..500).await;
        true
    }

    /// Flips a bit in a stopped node's log, which must either prevent startup or be harmless. A
    /// disk that prevents startup is then repaired.
    async fn flip_bit(&mut self, node: usize, host: &mut Host) -> bool {
        self.world.down(node);
        host.stop().await;
        let Some(flip) = host.flip_bit() else { return false };
        self.world.may_fail(node, true);
        let started = self.world.start(node, host).await;
        self.world.may_fail(node, false);
        if !started {
            host.undo(flip);
        }
        !started
    }

    async fn all(&mut self, power: bool) -> bool {
        let world = self.world.clone();
        let mut hosts = Vec::new();
        for node in 0..NODES {
            let Ok(host) = world.host(node).try_lock() else { return false };
            hosts.push(host);
        }
        for (node, host) in hosts.iter_mut().enumerate() {
            world.down(node);
            match power {
                true => host.cut_power(),
                false => host.kill(),
            }
        }
        self.pause(1..1000).await;
        for (node, host) in hosts.iter_mut().enumerate() {
            world.start(node, host).await;
            self.pause(0..300).await;
        }
        true
    }

    async fn part(&mut self, fault: Fault, node: usize) -> bool {
        let network = self.world.network.clone();
        let others: Vec<_> = (0..NODES).filter(|other| *other != node).collect();
        match fault {
            Fault::Isolate => self.world.isolate(node),
            Fault::OneWay => {
                let outwards = self.random.random::<bool>();
                for other in &others {
                    let (from, to) = if outwards { (node, *other) } else { (*other, node) };
                    network.cut(id(from), id(to));
                }
            }
            // The node reaches both of the others, which cannot reach each other.
            Fault::Bridge => network.sever(id(others[0]), id(others[1])),
            _ => others.iter().for_each(|other| network.sever(id(node), id(*other))),
        }
        self.pause(300..3500).await;
        self.world.join();
        true
    }

    async fn worsen(&mut self, fault: Fault, node: usize) -> bool {
        let slowest = [30, 80, 300][self.random.random_range(0..3)];
        let share = [0.01, 0.05, 0.2][self.random.random_range(0..3)];
        for other in (0..NODES).filter(|other| *other != node) {
            for (from, to) in [(node, other), (other, node)] {
                let (from, to) = (id(from), id(to));
                if fault == Fault::Delay {
                    let slow = Duration::from_millis(slowest);
                    self.world.network.delay(from, to, slow / 2..=slow);
                    // A third of these links are also full, so that heartbeats pass queued entries.
                    self.world.network.limit(from, to, (slowest == 80).then_some(5_000));
                } else {
                    self.world.network.lose(from, to, share);
                }
            }
        }
        self.pause(500..3500).await;
        (0..NODES).for_each(|from| self.world.usual_ways(from));
        true
    }

    async fn set_clock(&mut self, fault: Fault, node: usize) -> bool {
        let error_ms = match fault {
            Fault::ClockSkew => self.random.random_range(-450..=450),
            _ => [-3_600_000, -5_000, -900, 900, 5_000, 3_600_000][self.random.random_range(0..6)],
        };
        let Ok(clock) = self.world.host(node).try_lock().map(|host| host.clock().clone()) else {
            return false;
        };
        clock.jump_to(error_ms);
        self.pause(500..3500).await;
        clock.jump_to(self.random.random_range(-200..=200));
        true
    }

    /// Gives all nodes, or all but `node`, the same wrong time. An operator may accept it.
    async fn step_clocks(&mut self, fault: Fault, node: usize) -> bool {
        const ERRORS_MS: [i64; 5] = [-172_800_000, -20_000, 20_000, 3_600_000, 172_800_000];
        // Until then, leaders stamp entries with their wall clocks.
        let has_cluster_time = |node| {
            let process = self.world.process(node);
            process.is_some_and(|(_, client)| client.feature_version() >= cluster::features::OLDEST)
        };
        if !(0..NODES).all(has_cluster_time) {
            return false;
        }
        let error_ms = ERRORS_MS[self.random.random_range(0..ERRORS_MS.len())];
        let spares_one = self.random.random::<bool>();
        let stepped = (0..NODES).filter(|other| !spares_one || *other != node);
        let clock = |node| Some(self.world.host(node).try_lock().ok()?.clock().clone());
        let Some(clocks) = stepped.map(clock).collect::<Option<Vec<_>>>() else { return false };
        clocks.iter().for_each(|clock| clock.jump_to(error_ms));
        let installed = fault == Fault::ClockStep || self.all(true).await;
        self.pause(1000..3000).await;
        if let Some((machine, client)) = self.world.process(node)
            && self.random.random::<bool>()
        {
            drop(machine.spawn(async move { client.accept_clock_step().await }));
        }
        self.pause(200..1500).await;
        clocks.iter().for_each(|clock| clock.jump_to(self.random.random_range(-200..=200)));
        installed
    }

    async fn stand_still(&mut self, node: usize) -> bool {
        let Some((machine, _)) = self.world.process(node) else { return false };
        machine.stand_still();
        self.pause(50..5000).await;
        machine.go_on();
        true
    }

    async fn slow_disk(&mut self, node: usize) -> bool {
        let factor = [10, 50, 200][self.random.random_range(0..3)];
        let Ok(host) = self.world.host(node).try_lock() else { return false };
        host.slow_down(factor);
        drop(host);
        self.pause(500..4000).await;
        self.world.host(node).lock().await.slow_down(1);
        true
    }
}
