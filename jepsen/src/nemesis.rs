//! The nemesis injects faults during the load and records whether each took effect.
//!
//! Each submodule implements one family of faults. Faults run one at a time: inject, wait, heal,
//! wait for recovery. A fault with a missing prerequisite (root, a tool, a compiler) is *skipped*,
//! and a run that never injected its fault does not count as passed.

pub mod backup;
pub mod clock;
pub mod disk;
pub mod files;
pub mod kill;
pub mod network;
pub mod packets;
pub mod pause;
pub mod region;
pub mod space;
pub mod wiped;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::cluster::Cluster;
use crate::history::{EventKind, Installation, Recorder};
use crate::layout::region;
use crate::operator::Operator;
use crate::workload::Workload;

/// Time allowed for every node to become ready after healing.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// How long to wait for readiness before the operator polls its pending changes again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// No fault: the baseline.
    Nothing,
    /// SIGKILL of a node.
    KillOne,
    /// SIGKILL of the leader.
    KillLeader,
    /// SIGKILL of every node.
    KillAll,
    /// SIGSTOP of a node.
    PauseOne,
    /// SIGSTOP of the leader.
    PauseLeader,
    /// A random node is partitioned from the others.
    Isolate,
    /// The leader is partitioned from the others.
    IsolateLeader,
    /// An asymmetric partition: traffic is blocked in one direction.
    OneWay,
    /// The leader can send but not receive.
    DeafLeader,
    /// Two nodes are partitioned from each other, and the third reaches both.
    Bridge,
    /// An intermittent partition.
    Flapping,
    /// All regions are partitioned from each other, leaving no majority.
    Shatter,
    /// One node is partitioned from the others by dropping packets.
    PacketsIsolate,
    /// Packets are dropped in one direction.
    PacketsOneWay,
    /// Packets between nodes are reordered.
    Reorder,
    /// Every link has a delay of 40 ms.
    Delay40,
    /// Every link has a delay of 80 ms.
    Delay80,
    /// Every link has a delay of 150 ms.
    Delay150,
    /// Packet loss of 1 to 5%.
    Loss,
    /// The wall clock of a node is an hour ahead.
    ClockAhead,
    /// The wall clock of a node is an hour behind.
    ClockBehind,
    /// The wall clock of a node jumps back and forth.
    ClockJumps,
    /// The wall clock of a node runs at twice the rate.
    ClockFast,
    /// A node loses power and its unsynced writes.
    PowerOne,
    /// Every node loses power while its disk is slow.
    PowerAll,
    /// A node's fsync fails.
    FsyncFails,
    /// A node's fsync is a no-op, and then the node loses power.
    FsyncLies,
    /// Every node's fsync is a no-op, and then all lose power. No system survives this: it verifies
    /// that the checkers detect data loss.
    FsyncLiesAll,
    /// A node's fsync is slow.
    FsyncSlow,
    /// The WAL of a killed node has a torn tail.
    TornTail,
    /// A bit flips in the WAL of a stopped node.
    BitFlip,
    /// The disk of a node is full.
    DiskFull,
    /// Kills, pauses and partitions.
    Mix,
    /// A region is partitioned from the others.
    RegionCut,
    /// Every process in a region is killed.
    RegionLost,
    /// A node restarts with an empty data directory.
    Wiped,
    /// The cluster is backed up under load, then destroyed and restored.
    Restore,
}

/// Every fault with its name on the command line.
const NAMES: [(Fault, &str); 38] = [
    (Fault::Nothing, "nothing"),
    (Fault::KillOne, "kill-one"),
    (Fault::KillLeader, "kill-leader"),
    (Fault::KillAll, "kill-all"),
    (Fault::PauseOne, "pause-one"),
    (Fault::PauseLeader, "pause-leader"),
    (Fault::Isolate, "isolate"),
    (Fault::IsolateLeader, "isolate-leader"),
    (Fault::OneWay, "one-way"),
    (Fault::DeafLeader, "deaf-leader"),
    (Fault::Bridge, "bridge"),
    (Fault::Flapping, "flapping"),
    (Fault::Shatter, "shatter"),
    (Fault::PacketsIsolate, "packets-isolate"),
    (Fault::PacketsOneWay, "packets-one-way"),
    (Fault::Reorder, "reorder"),
    (Fault::Delay40, "delay-40"),
    (Fault::Delay80, "delay-80"),
    (Fault::Delay150, "delay-150"),
    (Fault::Loss, "loss"),
    (Fault::ClockAhead, "clock-ahead"),
    (Fault::ClockBehind, "clock-behind"),
    (Fault::ClockJumps, "clock-jumps"),
    (Fault::ClockFast, "clock-fast"),
    (Fault::PowerOne, "power-one"),
    (Fault::PowerAll, "power-all"),
    (Fault::FsyncFails, "fsync-fails"),
    (Fault::FsyncLies, "fsync-lies"),
    (Fault::FsyncLiesAll, "fsync-lies-all"),
    (Fault::FsyncSlow, "fsync-slow"),
    (Fault::TornTail, "torn-tail"),
    (Fault::BitFlip, "bit-flip"),
    (Fault::DiskFull, "disk-full"),
    (Fault::Mix, "mix"),
    (Fault::RegionCut, "region-cut"),
    (Fault::RegionLost, "region-lost"),
    (Fault::Wiped, "wiped"),
    (Fault::Restore, "restore"),
];

impl Fault {
    /// Every fault that the system must tolerate.
    pub fn all() -> impl Iterator<Item = Self> {
        NAMES.iter().map(|(fault, _)| *fault).filter(|fault| *fault != Self::FsyncLiesAll)
    }

    /// Whether the fault is compatible with a workload. Spare nodes have no dedicated disk,
    /// namespace or clock, and some faults need the large topology.
    pub fn suits(self, workload: Workload) -> bool {
        use Fault::{BitFlip, RegionCut, RegionLost, Restore, TornTail, Wiped};
        if workload != Workload::Members {
            return !matches!(self, RegionCut | RegionLost | Restore | Wiped);
        }
        let prepared = self.needs_disks() || self.needs_namespaces() || self.needs_fsync();
        !prepared && !self.needs_clocks() && !matches!(self, BitFlip | TornTail)
    }

    /// Whether the fault targets the leader.
    pub fn is_about_the_leader(self) -> bool {
        use Fault::{DeafLeader, DiskFull, IsolateLeader, KillLeader, PauseLeader};
        matches!(self, KillLeader | PauseLeader | IsolateLeader | DeafLeader | DiskFull)
    }

    /// Whether each node needs its own file system.
    pub fn needs_disks(self) -> bool {
        use Fault::{DiskFull, FsyncLies, FsyncLiesAll, PowerAll, PowerOne};
        matches!(self, PowerOne | PowerAll | FsyncLies | FsyncLiesAll | DiskFull)
    }

    /// Whether each node needs its own network namespace.
    pub fn needs_namespaces(self) -> bool {
        matches!(self, Self::PacketsIsolate | Self::PacketsOneWay | Self::Reorder)
    }

    /// Whether nodes need libfaketime.
    pub fn needs_clocks(self) -> bool {
        use Fault::{ClockAhead, ClockBehind, ClockFast, ClockJumps};
        matches!(self, ClockAhead | ClockBehind | ClockFast | ClockJumps)
    }

    /// Whether nodes need the fsync library.
    pub fn needs_fsync(self) -> bool {
        use Fault::{FsyncFails, FsyncLies, FsyncLiesAll, FsyncSlow, PowerAll};
        matches!(self, FsyncFails | FsyncLies | FsyncLiesAll | FsyncSlow | PowerAll)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(fault, _)| fault == self).map_or("", |(_, name)| *name);
        f.pad(name)
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(_, name)| *name == text).map(|(fault, _)| *fault);
        found.ok_or_else(|| format!("unknown fault {text:?}; see docs/internals/testing.md"))
    }
}

/// The state shared by the nemesis and the operator.
pub struct Context {
    /// The cluster.
    pub cluster: Cluster,
    /// The operator, if the workload has one.
    pub operator: Option<Operator>,
    /// Chooses targets and timing.
    pub random: StdRng,
    /// The history.
    pub recorder: Arc<Recorder>,
}

impl Context {
    /// A random running node.
    fn any(&mut self) -> u8 {
        let mut nodes = self.cluster.nodes();
        nodes.retain(|node| self.cluster.runs(*node));
        nodes.choose(&mut self.random).copied().unwrap_or(1)
    }

    /// The leader of the first active shard. If the operator is adding, restarting or removing that
    /// node, waits for the change to finish.
    async fn leader(&mut self) -> Result<u8, Installation> {
        let begin = Instant::now();
        let mut disagreed = 0;
        while begin.elapsed() < RECOVERY_TIMEOUT {
            match self.cluster.leader(self.cluster.first_shard().await).await {
                Ok(leader) if self.cluster.nodes().contains(&leader) => return Ok(leader),
                Ok(_) => disagreed = 0,
                Err(description) if disagreed == 19 => {
                    let why = format!("the nodes do not agree on a leader: {description}");
                    return Err(Installation::Indeterminate(why));
                }
                Err(_) => disagreed += 1,
            }
            self.pursue(begin + RECOVERY_TIMEOUT).await.map_err(Installation::Indeterminate)?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(Installation::Indeterminate("a change to the leader timed out".to_owned()))
    }

    /// Splits all other processes into one region and the rest.
    fn others(&self, victim: u8) -> (Vec<u8>, Vec<u8>) {
        let others: Vec<u8> = self.cluster.size.everybody().filter(|id| *id != victim).collect();
        let one = region(victim % 3 + 1);
        others.into_iter().partition(|id| region(*id) == one)
    }

    /// Waits for `span` while the operator keeps working.
    async fn wait(&mut self, span: Duration) -> Result<(), String> {
        let end = Instant::now() + span;
        if let Some(mut operator) = self.operator.take() {
            let worked = operator.work(self, end).await;
            self.operator = Some(operator);
            worked?;
        }
        tokio::time::sleep(end.saturating_duration_since(Instant::now())).await;
        Ok(())
    }

    /// Waits until every process is ready. Pending changes keep advancing, because readiness may
    /// depend on a process that the operator has stopped.
    async fn recovered(&mut self) -> Result<Duration, String> {
        let begin = Instant::now();
        loop {
            let timeout = if self.operator.is_some() { POLL_INTERVAL } else { RECOVERY_TIMEOUT };
            let ready = self.cluster.ready(timeout).await;
            let Err(why) = ready else { return Ok(begin.elapsed()) };
            let has_operator = self.pursue(begin + RECOVERY_TIMEOUT).await?;
            if !has_operator || begin.elapsed() > RECOVERY_TIMEOUT {
                return Err(why);
            }
        }
    }

    /// Advances the operator's pending changes. Returns whether there is an operator.
    async fn pursue(&mut self, end: Instant) -> Result<bool, String> {
        let Some(mut operator) = self.operator.take() else { return Ok(false) };
        let pursued = operator.pursue(self, end).await;
        self.operator = Some(operator);
        pursued.map(|()| true)
    }
}

/// The steps needed to heal a fault.
#[derive(Default)]
pub struct Healing {
    /// Scripts that revert their own fault and must be awaited.
    pub running: Vec<tokio::process::Child>,
    /// Files to restore, with their original contents.
    pub files: Vec<(std::path::PathBuf, Vec<u8>)>,
    /// Nodes whose data directory must be restored, with the saved directory.
    pub folders: Vec<(u8, std::path::PathBuf)>,
}

/// Injects and heals faults, one at a time, until `end`.
///
/// # Errors
/// Returns an error if the harness itself fails.
pub async fn run(context: &mut Context, fault: Fault, end: Instant) -> Result<(), String> {
    // Leave time to heal the last fault.
    let last = end.checked_sub(Duration::from_secs(3)).unwrap_or(end);
    let mut proceed = fault != Fault::Nothing;
    while proceed {
        let calm = Duration::from_millis(context.random.random_range(1500..3000));
        context.wait(calm).await?;
        if Instant::now() >= last {
            break;
        }
        let one = match fault {
            Fault::Mix => mixed(context),
            fault => fault,
        };
        proceed = inject_and_heal(context, one).await?;
    }
    context.wait(end.saturating_duration_since(Instant::now())).await
}

fn mixed(context: &mut Context) -> Fault {
    let mut faults = vec![
        Fault::KillOne,
        Fault::KillAll,
        Fault::PauseOne,
        Fault::Isolate,
        Fault::OneWay,
        Fault::Bridge,
        Fault::Flapping,
        Fault::Loss,
    ];
    if context.operator.is_some() {
        faults.extend([Fault::RegionCut, Fault::RegionLost, Fault::Wiped]);
    }
    faults.choose(&mut context.random).copied().unwrap_or(Fault::KillOne)
}

/// Injects one fault, heals it and waits for recovery. Returns whether to continue.
async fn inject_and_heal(context: &mut Context, fault: Fault) -> Result<bool, String> {
    if let Some(mut operator) = context.operator.take() {
        operator.before_fault(context).await;
        context.operator = Some(operator);
    }
    let id = context.recorder.next_id();
    let span = span(context, fault);
    context.recorder.record(0, id, EventKind::Break(fault.to_string()));
    let begin = Instant::now();
    let mut healing = Healing::default();
    let installed = inject(context, fault, span, &mut healing).await;
    let installed = installed.unwrap_or_else(|not| not);
    context.recorder.record(0, id, EventKind::Broken(installed.clone()));
    if matches!(installed, Installation::Installed(_)) {
        context.wait(span.saturating_sub(begin.elapsed())).await?;
    }
    heal(context, fault, healing).await?;
    context.recorder.record(0, id, EventKind::Healed);
    match context.recovered().await {
        Ok(took) => {
            let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            context.recorder.record(0, id, EventKind::Recovered(took));
        }
        // The coverage checker reports the missing recovery.
        Err(message) => {
            context.recorder.record(0, id, EventKind::Note(message));
            return Ok(false);
        }
    }
    Ok(!matches!(installed, Installation::Skipped(_)))
}

/// The duration of a fault. Half of the partitions are long enough to measure the majority's
/// availability.
fn span(context: &mut Context, fault: Fault) -> Duration {
    use Fault::{DeafLeader, Isolate, IsolateLeader, PacketsIsolate, RegionCut, RegionLost};
    let partition = matches!(fault, Isolate | IsolateLeader | DeafLeader | PacketsIsolate)
        || matches!(fault, RegionCut | RegionLost);
    let most = if partition && context.random.random_bool(0.5) { 9000 } else { 4500 };
    Duration::from_millis(context.random.random_range(most - 2500..most))
}

pub(crate) async fn inject(
    context: &mut Context,
    fault: Fault,
    span: Duration,
    healing: &mut Healing,
) -> Result<Installation, Installation> {
    match fault {
        Fault::Nothing | Fault::Mix => {
            Err(Installation::Skipped("not an individual fault".to_owned()))
        }
        Fault::KillOne | Fault::KillLeader | Fault::KillAll => kill::inject(context, fault).await,
        Fault::PauseOne | Fault::PauseLeader => pause::inject(context, fault, span, healing).await,
        Fault::ClockAhead | Fault::ClockBehind | Fault::ClockJumps | Fault::ClockFast => {
            clock::inject(context, fault, span, healing).await
        }
        Fault::PowerOne => disk::inject(context, fault).await,
        fault if fault.needs_fsync() => disk::inject(context, fault).await,
        Fault::TornTail | Fault::BitFlip => files::inject(context, fault, healing).await,
        Fault::DiskFull => space::inject(context).await,
        Fault::PacketsIsolate | Fault::PacketsOneWay => {
            packets::inject(context, fault, span, healing).await
        }
        Fault::Reorder => packets::reorder(context, span).await,
        Fault::RegionCut | Fault::RegionLost => region::inject(context, fault).await,
        Fault::Wiped => wiped::inject(context, healing).await,
        Fault::Restore => backup::inject(context).await,
        _ => network::inject(context, fault, span).await,
    }
}

/// Reverts a fault, even a partially injected one.
pub(crate) async fn heal(
    context: &mut Context,
    fault: Fault,
    healing: Healing,
) -> Result<(), String> {
    context.cluster.links.set_all(crate::proxy::LinkConditions::default());
    for mut script in healing.running {
        script.wait().await.map_err(|error| error.to_string())?;
    }
    for (wiped, kept) in healing.folders {
        wiped::restore_data(context, wiped, &kept)?;
    }
    for (path, bytes) in healing.files {
        std::fs::write(&path, bytes).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    if fault.needs_fsync() {
        disk::heal(&context.cluster)?;
        disk::repair(context).await?;
    }
    if fault == Fault::DiskFull {
        space::heal(&context.cluster)?;
    }
    // A node exits after an fsync error or on detecting corruption.
    context.cluster.start_missing().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_round_trip() {
        for (fault, name) in NAMES {
            assert_eq!((fault.to_string().as_str(), name.parse()), (name, Ok(fault)));
        }
        assert!("quake".parse::<Fault>().is_err());
    }
}
