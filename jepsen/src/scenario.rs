//! Scenarios: scripted fault sequences that a random nemesis is unlikely to produce.
//!
//! A scenario interleaves small batches of requests with operator actions in a fixed order. It
//! records the same history and ledger as a randomized run and is verified by the same checkers.
//! The seed assigns nodes to roles.

mod clock_step;
mod congestion;
mod damaged_records;
mod dead_nodes;
mod driver;
mod former_hosts;
mod frozen_majority;
mod held_links;
mod isolated_home;
mod partial_recovery;
mod peer_address;
mod reconciler;
mod rollback;
mod sighup;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::ValueEnum;

use self::driver::Driver;
use self::held_links::LinkFault;
use crate::checker::{Finding, check_scenario};
use crate::fingerprint;
use crate::history::{EventKind, Phase};
use crate::layout::Size;
use crate::nemesis::Fault;
use crate::report::Report;
use crate::run::{Test, reset_directory, save_report};
use crate::script::Scripts;

/// A scripted fault sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// A node restarts from an older data directory and forms a majority with a lagging node
    OlderDataDir,
    /// A follower loses log entries that it had when it voted for the current leader
    LostEntries,
    /// The former hosts of two moved nodes boot, restart, and are left alone with the third node
    FormerHosts,
    /// Files of a stopped node's record store are flipped, truncated and removed in turn
    DamagedRecords,
    /// A node restarts on a peer address that the other nodes do not know
    PeerAddress,
    /// Every process receives SIGHUP while requests are in flight
    Sighup,
    /// A cluster is recovered from two of five nodes, which hold only some of the shards
    PartialRecovery,
    /// The reconciler meets ambiguous and failed lookups, a leader crash and late completions
    Reconciler,
    /// The clocks of a majority step two days ahead, and stay there through restarts
    ClockStep,
    /// Workers give up on their claims while two of three nodes are frozen
    FrozenMajority,
    /// The region of a home that survives only a zone is cut off, and then loses a node
    IsolatedHome,
    /// Two of five nodes are declared dead, a third fails after the rebuild, and all return
    DeadNodes,
    /// Two regions cannot reach each other for 30 s, and every client must succeed
    BrokenLink,
    /// A region is cut off for 3 s in every 12, and every client elsewhere must succeed
    FlappingLinks,
    /// A region's round trips grow to 600 ms for 30 s, and every client must succeed
    SlowLinks,
    /// A link carries 128 kbit/s for 30 s, and every client must succeed
    NarrowLink,
    /// Every link loses 1% of its packets for 30 s, and the cluster must keep serving
    LossyLinks,
    /// Every link carries half of the load for 30 s, and the rest must be refused before it runs
    FullLinks,
}

impl Scenario {
    /// The cluster size and the number of shards.
    fn topology(self) -> (Size, u16) {
        match self {
            Self::OlderDataDir | Self::PeerAddress => (Size::SMALL, 4),
            Self::FrozenMajority | Self::FormerHosts => (Size::SMALL, 4),
            Self::BrokenLink | Self::FlappingLinks => (Size::SMALL, 3),
            Self::SlowLinks | Self::NarrowLink => (Size::SMALL, 3),
            Self::LossyLinks | Self::FullLinks => (Size::SMALL, 3),
            Self::LostEntries | Self::DamagedRecords => (Size::SMALL, 1),
            Self::Sighup => (Size { gateways: 1, ..Size::SMALL }, 1),
            Self::Reconciler | Self::ClockStep => (Size { gateways: 1, ..Size::SMALL }, 4),
            Self::PartialRecovery => (Size { first: 5, spare: 0, gateways: 1 }, 8),
            Self::DeadNodes => (Size { first: 5, spare: 0, gateways: 1 }, 4),
            Self::IsolatedHome => (Size { first: 5, spare: 2, gateways: 2 }, 1),
        }
    }

    /// Whether the nodes run in network namespaces, joined by the packet forwarder.
    fn needs_packets(self) -> bool {
        matches!(self, Self::LossyLinks | Self::FullLinks)
    }

    /// The common policy, with what the scenario needs.
    fn policy(self, upstream: SocketAddr) -> String {
        let common = crate::policy::policy(&[]);
        match self {
            Self::Reconciler => common + &reconciler::policy(upstream),
            Self::BrokenLink | Self::FlappingLinks | Self::SlowLinks | Self::NarrowLink => {
                held_links::policy(&common)
            }
            Self::LossyLinks | Self::FullLinks => congestion::policy(&common),
            _ => common,
        }
    }

    async fn run(self, driver: &mut Driver) -> Result<(), String> {
        driver.wait_ready().await?;
        driver.record(EventKind::Phase(Phase::Load));
        driver.write().await?;
        driver.record(EventKind::Break(self.to_string()));
        match self {
            Self::OlderDataDir => rollback::older_data_dir(driver).await,
            Self::LostEntries => rollback::lost_entries(driver).await,
            Self::FormerHosts => former_hosts::run(driver).await,
            Self::DamagedRecords => damaged_records::run(driver).await,
            Self::PeerAddress => peer_address::run(driver).await,
            Self::FrozenMajority => frozen_majority::run(driver).await,
            Self::IsolatedHome => isolated_home::run(driver).await,
            Self::DeadNodes => dead_nodes::run(driver).await,
            Self::Sighup => sighup::run(driver).await,
            Self::PartialRecovery => partial_recovery::run(driver).await,
            Self::Reconciler => reconciler::run(driver).await,
            Self::ClockStep => clock_step::run(driver).await,
            Self::BrokenLink => held_links::run(driver, LinkFault::Bridge).await,
            Self::FlappingLinks => held_links::run(driver, LinkFault::Flapping).await,
            Self::SlowLinks => held_links::run(driver, LinkFault::Slow).await,
            Self::NarrowLink => held_links::run(driver, LinkFault::Narrow).await,
            Self::LossyLinks => congestion::run(driver, &congestion::LOSSY).await,
            Self::FullLinks => congestion::run(driver, &congestion::FULL).await,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The parameters of one scenario run. The fields match those of [`crate::run::Plan`].
pub(crate) struct ScenarioPlan {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    pub(crate) binary: PathBuf,
    /// The binary on which the cluster starts, if the scenario upgrades.
    pub(crate) old_binary: Option<PathBuf>,
    pub(crate) scripts: PathBuf,
    pub(crate) folder: PathBuf,
    pub(crate) keep: bool,
    pub(crate) bug: Option<String>,
}

impl Test for ScenarioPlan {
    fn directory(&self) -> PathBuf {
        self.folder.join(format!("scenario-{}-{}", self.scenario, self.seed))
    }

    fn blank_report(&self) -> Report {
        let (workload, fault) = ("scenario".to_owned(), self.scenario.to_string());
        Report { workload, fault, seed: self.seed, ..Report::default() }
    }

    fn fingerprint(&self) -> Result<String, String> {
        let binaries = [&self.binary].into_iter().chain(&self.old_binary);
        let binaries = Vec::from_iter(binaries.map(PathBuf::as_path));
        fingerprint::of(&binaries, &self.scripts, self.bug.as_deref())
    }

    async fn run(&self) -> Result<Report, String> {
        // An interrupted run may have left its namespaces.
        self.tear_down().await?;
        reset_directory(&self.directory())?;
        if self.scenario.needs_packets()
            && let Err(reason) = self.namespaces("up").await
        {
            return Ok(Report { skipped: Some(reason), ..self.blank_report() });
        }

        let report = self.observe().await;
        self.tear_down().await?;
        let report = report?;
        save_report(&report, &self.directory(), self.keep)?;
        Ok(report)
    }

    async fn tear_down(&self) -> Result<(), String> {
        if self.directory().join("cluster/netns").exists() {
            self.namespaces("down").await?;
        }
        Ok(())
    }
}

impl ScenarioPlan {
    async fn namespaces(&self, action: &str) -> Result<String, String> {
        let scripts = Scripts::new(&self.scripts, &self.directory().join("cluster"));
        scripts.run("netns.sh", &[action]).await
    }

    async fn observe(&self) -> Result<Report, String> {
        let mut driver = Driver::launch(self).await.map_err(|error| error.to_string())?;
        let result = self.scenario.run(&mut driver).await;
        driver.record(EventKind::Phase(Phase::End));
        let case = driver.case()?;
        drop(driver);
        let restores = self.scenario == Scenario::PartialRecovery;
        let mut findings =
            check_scenario(&case, if restores { Fault::Restore } else { Fault::Nothing });
        if let Err(error) = result {
            // The final reads did not run. Report the failed step instead of each unread key.
            findings.iter_mut().for_each(|finding| finding.undecided.clear());
            findings.push(Finding {
                checker: "scenario".to_owned(),
                violations: Vec::new(),
                undecided: vec![error],
            });
        }
        Ok(self.blank_report().with_results(&case, findings).await)
    }
}
