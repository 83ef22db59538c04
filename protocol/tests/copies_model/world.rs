//! The hosts and links of one cluster, the events that befall them, and an outline of Raft.

use std::array::from_fn;

use super::host::{Disk, Entry, HOSTS, Host, HostId, Kind, Process, Release, is_copy, node};
use super::rule::Clause;

/// Enough rounds of handshakes, reports and replication for the effects of an event to spread.
const ROUNDS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Config {
    /// The releases of the first node, of the moved nodes and of their former hosts.
    pub(crate) witness: Release,
    pub(crate) moved: Release,
    pub(crate) copies: Release,
    pub(crate) copies_reach_moved: bool,
    /// Makes 0.10.0 the control that the current rule must equal in safety.
    pub(crate) ignores_accounts: bool,
    /// Has the copies refused for their version even if they run the cluster's release.
    pub(crate) outdates_copies: bool,
    /// The part of the current rule that is left out, to show that it is needed.
    pub(crate) without: Option<Clause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// Starts or restarts the hosts in this set of bits.
    Start(u8),
    Stop(u8),
    /// Stops hosts under traffic, so that they have yet to apply their last entry.
    SwitchOff(u8),
    /// Cuts every link between two sets of hosts.
    Cut(u8, u8),
    Heal(u8, u8),
    /// Gives a stopped former host a new copy of its node's disk.
    Copy(HostId),
    /// Restarts the node of this former host from the former host's disk.
    Revert(HostId),
    /// The client sends its payment to this host.
    Pay(HostId),
    /// Other clients send so many requests to this host that its quorum forgets its checksums.
    Serve(HostId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) config: Config,
    pub(crate) hosts: [Host; HOSTS],
    is_cut: [[bool; HOSTS]; HOSTS],
    /// Whether a handshake has succeeded since the link or either process last changed.
    pub(crate) is_connected: [[bool; HOSTS]; HOSTS],
    /// The hosts that have a confirmed leader, or are connected to one.
    pub(crate) sees_quorum: [bool; HOSTS],
    pub(crate) time: u16,
    pub(crate) has_executed: bool,
    /// Whether a copy has acknowledged an entry. If the moved nodes can meet the copies, it also
    /// counts that one copy has witnessed the other: that is all they would learn of such entries.
    pub(crate) have_copies_acted: bool,
    /// Whether any process has raised the alert about a copy's account.
    pub(crate) has_alerted: bool,
    /// The log after the latest commit of any quorum. Only the properties may read it.
    history: Vec<Entry>,
    /// Whether one quorum has lacked an entry that another has committed.
    pub(crate) has_forked: bool,
}

pub(crate) fn members(set: u8) -> impl Iterator<Item = HostId> {
    (0..HOSTS).filter(move |host| set & (1 << host) != 0)
}

impl Config {
    /// The same cluster, with `release` in place of the current one.
    pub(crate) fn with(self, release: Release) -> Self {
        let replace = |own| if own == Release::Current { release } else { own };
        Self {
            witness: replace(self.witness),
            moved: replace(self.moved),
            copies: replace(self.copies),
            ..self
        }
    }
}

impl World {
    /// Nodes 2 and 3 have just moved, and their former hosts are off.
    pub(crate) fn after_move(config: Config) -> Self {
        let Config { witness, moved, copies, .. } = config;
        let releases = [witness, moved, moved, copies, copies];
        let mut world = Self {
            config,
            hosts: releases.map(|release| Host { release, disk: Disk::default(), process: None }),
            is_cut: [[false; HOSTS]; HOSTS],
            is_connected: [[false; HOSTS]; HOSTS],
            sees_quorum: [false; HOSTS],
            time: 0,
            has_executed: false,
            have_copies_acted: false,
            has_alerted: false,
            history: Vec::new(),
            has_forked: false,
        };
        world.apply(Event::Start(0b00111), false);
        world
    }

    /// Applies an event and lets the cluster settle. Copies may win the races for a seat.
    pub(crate) fn apply(&mut self, event: Event, copies_are_first: bool) {
        self.time += 1;
        match event {
            Event::Start(hosts) => members(hosts).for_each(|host| self.start(host)),
            Event::Stop(hosts) => members(hosts).for_each(|host| self.stop(host)),
            Event::SwitchOff(hosts) => self.switch_off(hosts),
            Event::Cut(one, other) => self.set_links(one, other, true),
            Event::Heal(one, other) => self.set_links(one, other, false),
            Event::Copy(host) => self.hosts[host].disk = self.hosts[node(host)].disk.clone(),
            Event::Revert(host) => self.revert(host),
            Event::Pay(host) => self.pay(host),
            Event::Serve(host) => self.serve(host),
        }

        let mut pairs =
            Vec::from_iter((0..HOSTS).flat_map(|high| (0..high).map(move |low| (low, high))));
        pairs.retain(|(one, other)| self.reaches(*one, *other));
        if copies_are_first {
            pairs.reverse();
        }

        self.replicate();
        for _ in 0..ROUNDS {
            self.time += 1;
            // A process whose rejection is lifted waits for its witnesses before it votes.
            for _ in 0..2 {
                pairs.iter().for_each(|(one, other)| self.shake_hands(*one, *other));
            }
            pairs.iter().for_each(|(one, other)| self.exchange_reports(*one, *other));
            (0..HOSTS).for_each(|host| self.hosts[host].open(node(host)));
            self.replicate();
        }
    }

    fn start(&mut self, host: HostId) {
        self.stop(host);
        let Host { disk, process, .. } = &mut self.hosts[host];
        let oldest_checksum = disk.applied;
        *process = Some(Process { started: self.time, oldest_checksum, ..Process::default() });
    }

    fn switch_off(&mut self, hosts: u8) {
        let quorum = members(hosts).find_map(|host| self.quorum_of(host));
        if let Some(quorum) = quorum {
            self.commit(quorum, Kind::Traffic);
            members(quorum & hosts).for_each(|host| self.hosts[host].disk.applied -= 1);
        }
        members(hosts).for_each(|host| self.stop(host));
    }

    fn revert(&mut self, former: HostId) {
        self.hosts[node(former)].disk = self.hosts[former].disk.clone();
        self.start(node(former));
        // The original is gone, and a copy has its place.
        self.have_copies_acted = true;
    }

    fn stop(&mut self, host: HostId) {
        self.disconnect_all(host);
        self.hosts[host].process = None;
        for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
            process.examined[host] = false;
        }
    }

    fn set_links(&mut self, ones: u8, others: u8, is_cut: bool) {
        for (one, other) in members(ones).flat_map(|one| members(others).map(move |it| (one, it))) {
            self.is_cut[one][other] = is_cut;
            self.is_cut[other][one] = is_cut;
            if is_cut {
                self.disconnect(one, other);
            }
        }
    }

    /// Whether both hosts run processes of different nodes, and their link works.
    pub(crate) fn reaches(&self, one: HostId, other: HostId) -> bool {
        let both_run = [one, other].iter().all(|host| self.hosts[*host].process.is_some());
        let is_across = is_copy(one) != is_copy(other) && one.min(other) != 0;
        let has_link = !self.is_cut[one][other] && (self.config.copies_reach_moved || !is_across);
        both_run && node(one) != node(other) && has_link
    }

    pub(crate) fn is_any_cut(&self, ones: u8, others: u8) -> bool {
        members(ones).any(|one| members(others).any(|other| self.is_cut[one][other]))
    }

    pub(crate) fn disconnect_all(&mut self, host: HostId) {
        (0..HOSTS).for_each(|peer| self.disconnect(host, peer));
    }

    pub(crate) fn disconnect(&mut self, one: HostId, other: HostId) {
        for (own, peer) in [(one, other), (other, one)] {
            self.is_connected[own][peer] = false;
            if let Some(process) = &mut self.hosts[own].process {
                process.seats[node(peer)].take_if(|seat| seat.host == peer);
            }
        }
    }

    /// Whether the process on `host` may vote and lead.
    pub(crate) fn is_fit(&self, host: HostId) -> bool {
        let Host { disk, process, .. } = &self.hosts[host];
        let runs = process.as_ref().is_some_and(|process| !process.is_rejected());
        runs && !disk.is_sidelined && disk.diverged_from.is_none()
    }

    /// Whether two connected processes have witnessed each other's numbers.
    fn trust_each_other(&self, one: HostId, other: HostId) -> bool {
        let is_witnessed = |own: HostId, peer: HostId| {
            self.hosts[peer].disk.witnessed[node(own)] >= self.hosts[own].disk.issued[node(peer)]
        };
        self.is_connected[one][other] && is_witnessed(one, other) && is_witnessed(other, one)
    }

    /// The fit processes that `host` is connected to, directly or not. Two of them are a majority.
    pub(crate) fn quorum_of(&self, host: HostId) -> Option<u8> {
        let mut quorum = u8::from(self.is_fit(host)) << host;
        for _ in 1..HOSTS {
            for peer in (0..HOSTS).filter(|peer| self.is_fit(*peer)) {
                if members(quorum).any(|member| self.trust_each_other(member, peer)) {
                    quorum |= 1 << peer;
                }
            }
        }
        (quorum.count_ones() >= 2).then_some(quorum)
    }

    fn pay(&mut self, host: HostId) {
        if let Some(quorum) = self.quorum_of(host)
            && !self.hosts[host].disk.has_payment()
        {
            self.has_executed = true;
            self.commit(quorum, Kind::Payment);
        }
    }

    fn serve(&mut self, host: HostId) {
        let Some(quorum) = self.quorum_of(host) else { return };
        self.commit(quorum, Kind::Traffic);
        for member in members(quorum) {
            let Host { disk, process, .. } = &mut self.hosts[member];
            process.as_mut().unwrap().oldest_checksum = disk.applied;
        }
    }

    /// The end of the log, if a leader confirms it to `host`.
    pub(crate) fn leader_index(&self, host: HostId) -> Option<usize> {
        self.quorum_of(host).map(|quorum| self.longest_log(quorum).len())
    }

    /// Whether a retry of the payment would execute, at any host.
    pub(crate) fn would_execute_again(&self) -> bool {
        let lacks_it =
            |host| self.quorum_of(host).is_some() && !self.hosts[host].disk.has_payment();
        self.has_executed && (0..HOSTS).any(lacks_it)
    }

    fn longest_log(&self, quorum: u8) -> &Vec<Entry> {
        let logs = members(quorum).map(|host| &self.hosts[host].disk.log);
        logs.max_by_key(|log| log.last().map(|entry| entry.time)).unwrap()
    }

    fn commit(&mut self, quorum: u8, kind: Kind) {
        let mut log = self.longest_log(quorum).clone();
        self.has_forked |= log != self.history;
        log.push(Entry { time: self.time, quorum, kind });
        self.spread(quorum, &log);
        self.history = log;
    }

    fn spread(&mut self, quorum: u8, log: &[Entry]) {
        for host in members(quorum) {
            self.hosts[host].disk.follow(log);
            self.hosts[host].disk.quorum = quorum;
        }
        self.have_copies_acted |= members(quorum).any(is_copy);
    }

    /// A leader sends its log to a follower, which so finds a fork that no checksum reaches.
    fn check_leaders(&mut self) {
        for (leader, follower) in (0..HOSTS).flat_map(|one| (0..HOSTS).map(move |to| (one, to))) {
            let is_forked = self.trust_each_other(leader, follower)
                && self.hosts[follower].disk.has_forked_from(&self.hosts[leader].disk);
            if is_forked && self.quorum_of(leader).is_some() {
                self.hosts[follower].disk.diverged_from.get_or_insert(node(leader));
            }
        }
    }

    /// Lets each new quorum find a leader, and sidelined processes catch up from a quorum.
    fn replicate(&mut self) {
        self.check_leaders();

        let quorums: [Option<u8>; HOSTS] = from_fn(|host| self.quorum_of(host));
        for (host, quorum) in quorums.into_iter().enumerate() {
            let Some(quorum) = quorum else { continue };
            let has_tail =
                |host: HostId| self.hosts[host].disk.applied < self.hosts[host].disk.log.len();
            let disk = &self.hosts[host].disk;
            let is_in_step = disk.quorum == quorum && disk.log == *self.longest_log(quorum);
            if members(quorum).all(has_tail) {
                // Their leader resumes its term, which takes no entry.
                let log = self.longest_log(quorum).clone();
                self.spread(quorum, &log);
            } else if has_tail(host) || !is_in_step {
                self.commit(quorum, Kind::Election);
            }
        }
        let is_behind = |quorum: u8| *self.longest_log(quorum) != self.history;
        let is_any_behind = quorums.into_iter().flatten().any(is_behind);
        self.has_forked |= is_any_behind;

        for host in 0..HOSTS {
            let peers = || (0..HOSTS).filter(|peer| self.is_connected[host][*peer]);
            let leader =
                peers().find(|peer| quorums[*peer].is_some() && self.trust_each_other(host, *peer));
            self.sees_quorum[host] = peers().any(|peer| quorums[peer].is_some());

            let disk = &self.hosts[host].disk;
            if let Some(leader) =
                leader.filter(|_| disk.is_sidelined && disk.diverged_from.is_none())
            {
                let log = self.hosts[leader].disk.log.clone();
                let disk = &mut self.hosts[host].disk;
                disk.follow(&log);
                disk.is_sidelined = false;
                disk.unverified = None;
                self.have_copies_acted |= is_copy(host);
            }
        }
    }

    /// Whether `host` refuses `peer` because the cluster has activated a later feature version.
    pub(crate) fn is_outdated(&self, host: HostId, peer: HostId) -> bool {
        let active = self.config.witness.min(self.config.moved);
        let is_older = self.hosts[peer].release < active;
        !is_copy(host) && (is_older || (is_copy(peer) && self.config.outdates_copies))
    }
}
