//! Nodes that exchange their clocks without delay.

use std::sync::Arc;

use super::*;
use crate::clock::{Clock, PingRound, SimulatedClock};

const DAY: i64 = 86_400_000;

struct Nodes {
    truth: SimulatedClock,
    clocks: Vec<SimulatedClock>,
    guards: Vec<ClockGuard>,
    /// This many of the first nodes are cut off from the others.
    region: u64,
}

impl Nodes {
    async fn start(count: usize) -> Self {
        let truth = SimulatedClock::new(0);
        let clocks = (0..count).map(|_| truth.beside(0)).collect();
        let mut nodes = Self { truth, clocks, guards: Vec::new(), region: 0 };
        nodes.guards = (0..count).map(|node| nodes.guard(node)).collect();
        nodes.run(2).await;
        nodes
    }

    fn guard(&self, node: usize) -> ClockGuard {
        let members = (0..self.clocks.len() as u64).map(NodeId).collect();
        ClockGuard::new(Arc::new(self.clocks[node].clone()), NodeId(node as u64), members)
    }

    fn restart(&mut self, node: usize, saved: TimeReport, downtime: Option<Millis>) {
        self.guards[node] = self.guard(node);
        self.guards[node].resume(saved, downtime, Millis::ZERO);
    }

    /// Stops all nodes for `seconds`, and reboots them with wall clocks that are `error_ms` ahead.
    async fn reboot(&mut self, seconds: u64, error_ms: i64) {
        let saved: Vec<_> = self.guards.iter().map(ClockGuard::report).collect();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        self.set_clocks(error_ms);
        (0..).zip(saved).for_each(|(node, saved)| self.restart(node, saved, None));
        assert!(self.guards.iter().all(|guard| !guard.trusted()));
        self.run(2).await;
    }

    fn set_clocks(&self, error_ms: i64) {
        self.clocks.iter().for_each(|clock| clock.jump_to(error_ms));
    }

    async fn run(&self, seconds: u64) {
        for _ in 0..seconds * 4 {
            tokio::time::advance(Duration::from_millis(250)).await;
            for guard in &self.guards {
                let boot = guard.boot();
                let side = |guard: &ClockGuard| guard.own.0 < self.region;
                for peer in self.guards.iter().filter(|peer| side(peer) == side(guard)) {
                    let round = PingRound { sent_at: boot, wall: peer.wall(), received_at: boot };
                    guard.sample(peer.own, round);
                    guard.observe(peer.own, peer.report(), boot);
                }
                guard.review();
            }
        }
    }

    /// Checks that every node stamps `seconds` ahead of the true time, and sees this step.
    #[track_caller]
    fn expect(&self, seconds: i64, step_seconds: i64) {
        let rounded = |ms: Option<i64>| (ms.unwrap_or(0) as f64 / 1000.0).round() as i64;
        for guard in &self.guards {
            let error = rounded(step_ms(self.truth.wall(), guard.stamp().unwrap()));
            assert_eq!((error, rounded(guard.cluster_time().step_ms)), (seconds, step_seconds));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_step_forward_is_ignored_until_it_is_accepted() {
    for count in [1, 3, 5] {
        let nodes = Nodes::start(count).await;
        assert_eq!(nodes.guards[0].accept_step(), Err(AcceptError::NoStep));
        nodes.clocks[..count / 2 + 1].iter().for_each(|clock| clock.jump_to(2 * DAY));
        nodes.run(60).await;
        nodes.expect(0, 2 * DAY / 1000);
        assert!(nodes.guards.iter().all(|guard| guard.cluster_time().needs_acceptance));
        nodes.set_clocks(0);
        nodes.run(1).await;
        nodes.expect(0, 0);

        nodes.set_clocks(DAY);
        nodes.run(1).await;
        assert_eq!(nodes.guards[0].accept_step(), Ok(DAY));
        nodes.run(1).await;
        nodes.expect(DAY / 1000, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn lasting_step_back_is_followed_and_so_is_the_return() {
    let nodes = Nodes::start(3).await;
    nodes.set_clocks(-DAY);
    nodes.run(10).await;
    nodes.expect(0, -DAY / 1000);
    assert!(nodes.guards[0].cluster_time().earliest() <= nodes.clocks[0].wall());
    let stamped_before = nodes.guards[0].time();
    nodes.run(10).await;
    nodes.expect(-DAY / 1000, 0);
    assert_eq!(nodes.guards[1].too_far_ahead(stamped_before), None, "it may be uncommitted");
    nodes.set_clocks(0);
    nodes.run(20).await;
    nodes.expect(0, 0);
}

#[tokio::test(start_paused = true)]
async fn fast_clocks_are_not_followed_while_they_drift() {
    let nodes = Nodes::start(3).await;
    for second in 1..=100 {
        nodes.set_clocks(second * 200);
        nodes.run(1).await;
    }
    nodes.expect(0, 20);
    nodes.run(16).await;
    nodes.expect(20, 0);
}

#[tokio::test(start_paused = true)]
async fn node_with_the_only_wrong_clock_is_distrusted_and_moves_nothing() {
    let nodes = Nodes::start(3).await;
    nodes.clocks[0].jump_to(-5000);
    nodes.run(60).await;
    assert!(!nodes.guards[0].trusted());
    assert_eq!(nodes.guards[0].accept_step(), Err(AcceptError::NoMajority));
    nodes.clocks[0].jump_to(0);
    nodes.run(1).await;
    nodes.expect(0, 0);
}

#[tokio::test(start_paused = true)]
async fn reboot_follows_a_short_gap_and_holds_at_a_long_one() {
    for count in [1, 3] {
        let mut nodes = Nodes::start(count).await;
        nodes.reboot(300, 0).await;
        nodes.expect(0, 0);
        nodes.reboot(30, 2 * DAY).await;
        nodes.expect(-30, 2 * DAY / 1000 + 30);
        nodes.set_clocks(0);
        nodes.run(20).await;
        nodes.expect(0, 0);
        nodes.reboot(30, -DAY).await;
        nodes.expect(-DAY / 1000, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn restart_keeps_the_era_if_the_machine_or_a_peer_kept_running() {
    for (count, downtime) in [(1, Some(Millis::from_secs(3600))), (3, None)] {
        let mut nodes = Nodes::start(count).await;
        let saved = nodes.guards[0].report();
        tokio::time::advance(Duration::from_secs(3600)).await;
        nodes.set_clocks(DAY);
        nodes.restart(0, saved, downtime);
        nodes.run(2).await;
        nodes.expect(0, DAY / 1000);
        assert_eq!(nodes.guards[0].report().era(), saved.era());
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_time_stamps_nothing_until_it_is_realigned() {
    let mut nodes = Nodes::start(3).await;
    let saved = nodes.guards[0].report();
    nodes.run(3600).await;
    // A paused virtual machine: its boot-time clock stood still.
    nodes.restart(0, saved, Some(Millis::ZERO));
    nodes.run(1).await;
    assert!(!nodes.guards[0].trusted());
    nodes.run(3).await;
    nodes.expect(0, 0);
}

/// What a node takes for the lag in whole days: at least, at most, and whether there may be any.
fn lag_in_days(guard: &ClockGuard) -> (i64, i64, bool) {
    let days = |lag: Millis| (lag.get() as f64 / DAY as f64).round() as i64;
    let clock = guard.cluster_time();
    assert_eq!(days(clock.latest().since(clock.time)), days(guard.lag()));
    (days(guard.proven_lag()), days(guard.lag()), guard.entry_time().unwrap().may_lag)
}

#[tokio::test(start_paused = true)]
async fn lag_is_proven_only_by_a_majority_and_ruled_out_only_by_one() {
    for count in [3, 5] {
        let mut nodes = Nodes::start(count).await;
        let last = count - 1;
        nodes.clocks[last].jump_to(20 * DAY);
        nodes.run(1).await;
        assert_eq!(lag_in_days(&nodes.guards[last - 1]), (0, 0, false));

        // The nodes that are missing may agree with either, but no node has stopped.
        nodes.region = count as u64 / 2;
        nodes.run(12).await;
        assert_eq!(lag_in_days(&nodes.guards[last - 1]), (0, 20, false));

        // After a restart, the clocks that agree with cluster time may have missed an outage.
        let saved = nodes.guards[last - 1].report();
        nodes.restart(last - 1, saved, Some(Millis::ZERO));
        nodes.run(2).await;
        assert_eq!(lag_in_days(&nodes.guards[last - 1]), (0, 20, true));

        nodes.set_clocks(20 * DAY);
        nodes.run(1).await;
        assert_eq!(lag_in_days(&nodes.guards[last - 1]), (20, 20, true));

        nodes.set_clocks(0);
        nodes.clocks[last].jump_to(-20 * DAY);
        nodes.run(1).await;
        assert_eq!(lag_in_days(&nodes.guards[last - 1]), (0, 0, false));
    }
}

#[tokio::test(start_paused = true)]
async fn clock_that_is_seconds_ahead_is_no_outage_even_after_a_restart() {
    let mut nodes = Nodes::start(3).await;
    nodes.clocks[2].jump_to(5000);
    nodes.region = 1;
    let saved = nodes.guards[1].report();
    nodes.restart(1, saved, Some(Millis::ZERO));

    nodes.run(12).await;
    assert!(!nodes.guards[1].entry_time().unwrap().may_lag);
}

/// Seven nodes, of which the first three hold a zone-surviving home and are cut off.
async fn isolated_region() -> Nodes {
    let mut nodes = Nodes::start(7).await;
    nodes.region = 3;
    nodes.guards.iter().for_each(|guard| guard.set_replica_groups(vec![REGION.to_vec()]));
    nodes.run(12).await;
    nodes
}

const REGION: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

#[tokio::test(start_paused = true)]
async fn isolated_region_stamps_only_its_own_shards() {
    let nodes = isolated_region().await;
    nodes.expect(0, 0);
    assert!(nodes.guards[0].entry_time().unwrap().is_minority);
    assert!(!nodes.guards[3].entry_time().unwrap().is_minority);
    assert!(nodes.guards[0].is_confirmed_by(&REGION));
    assert!(!nodes.guards[0].is_confirmed_by(&[0, 1, 3].map(NodeId)));
    nodes.guards[0].set_replica_groups(Vec::new());
    assert!(!nodes.guards[0].trusted());
}

#[tokio::test(start_paused = true)]
async fn isolated_region_distrusts_a_wrong_clock_and_follows_no_step() {
    let nodes = isolated_region().await;
    nodes.clocks[0].jump_to(-60_000);
    nodes.run(1).await;
    assert!(!nodes.guards[0].trusted() && nodes.guards[1].trusted());
    nodes.clocks[..3].iter().for_each(|clock| clock.jump_to(-60_000));
    nodes.run(30).await;
    assert_eq!(nodes.guards[0].report().era(), nodes.guards[3].report().era());
}

#[tokio::test(start_paused = true)]
async fn region_that_reboots_alone_resumes_and_returns_to_the_clusters_era() {
    let mut nodes = isolated_region().await;
    let (era, saved) = (nodes.guards[3].report().era(), nodes.guards[0].report());
    // Longer than cluster time follows the wall clocks by itself.
    tokio::time::advance(Duration::from_secs(3600)).await;
    for node in 0..3 {
        nodes.restart(node, saved, None);
        nodes.guards[node].set_replica_groups(vec![REGION.to_vec()]);
    }
    nodes.run(2).await;
    assert!(!nodes.guards[0].trusted(), "the other regions may still respond");
    nodes.run(3).await;
    assert!(nodes.guards[..3].iter().all(|it| it.trusted() && it.is_confirmed_by(&REGION)));
    nodes.region = 0;
    nodes.run(2).await;
    assert!(nodes.guards.iter().all(|guard| guard.report().era() == era));
    nodes.expect(0, 0);
}

/// Five nodes, of which the first two are cut off. They are a majority of [`REGION`].
async fn isolated_pair() -> Nodes {
    let mut nodes = Nodes::start(5).await;
    nodes.region = 2;
    nodes.guards.iter().for_each(|guard| guard.set_replica_groups(vec![REGION.to_vec()]));
    nodes.run(12).await;
    nodes
}

/// Restarts a node of [`isolated_pair`] that believes it was down for `downtime`.
fn restart_in_pair(nodes: &mut Nodes, node: usize, downtime: Option<Millis>) {
    nodes.restart(node, nodes.guards[node].report(), downtime);
    nodes.guards[node].set_replica_groups(vec![REGION.to_vec()]);
}

#[tokio::test(start_paused = true)]
async fn wrong_wall_clocks_of_a_pair_move_no_timestamp() {
    let nodes = isolated_pair().await;
    nodes.clocks[0].jump_to(600_000);
    nodes.run(30).await;
    assert!(!nodes.guards[0].trusted() && nodes.guards[1].trusted());
    nodes.clocks[1].jump_to(600_000);
    nodes.run(30).await;
    assert_eq!(step_ms(nodes.truth.wall(), nodes.guards[0].stamp().unwrap()), None);
    assert_eq!(nodes.guards[0].accept_step(), Err(AcceptError::NoMajority));
}

#[tokio::test(start_paused = true)]
async fn pair_realigns_to_the_node_that_the_wall_clocks_confirm() {
    let mut nodes = isolated_pair().await;
    let saved = nodes.guards[0].report();
    nodes.run(600).await;
    nodes.restart(0, saved, Some(Millis::ZERO));
    nodes.guards[0].set_replica_groups(vec![REGION.to_vec()]);
    nodes.run(1).await;
    assert!(!nodes.guards[0].trusted());
    nodes.run(4).await;
    nodes.expect(0, 0);
}

#[tokio::test(start_paused = true)]
async fn pair_stamps_nothing_if_one_copied_a_time_that_ran_ahead() {
    let mut nodes = isolated_pair().await;
    nodes.clocks[0].jump_to(DAY);
    restart_in_pair(&mut nodes, 0, Some(Millis::from_secs(3600)));
    nodes.clocks[0].jump_to(0);
    restart_in_pair(&mut nodes, 1, None);
    nodes.run(10).await;
    assert!(!nodes.guards[0].trusted() && !nodes.guards[1].trusted());
}
