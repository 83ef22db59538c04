//! What each release does in a handshake, and with a report.

use std::cmp::Reverse;

use super::host::{HOSTS, HostId, Process, Release, Seat, Serial, is_copy, node};
use super::report::{LogRelation, Report};
use super::world::World;

/// The rounds for which a sidelined process must be able to take part before its numbers count.
const PROBATION: u16 = 2;

/// The parts of the current rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Clause {
    /// A witness sidelines a process before it turns that process away.
    Examination,
    /// A rejected process sidelines itself.
    RejectionSidelines,
    /// Raised numbers count only beside a quorum, or if their process is fit.
    Probation,
    /// A process whose numbers do not count gives its seat to any other.
    OnlyWitnessedKeepSeats,
    /// A witness stops its cluster if a second one may have keys that it lacks.
    ForksStop,
    /// A copy gives its account to no witness that would stop on it.
    AccountWithheld,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admit,
    Duplicate,
    NotYet,
    /// The refusal with which 0.9.0 meets a release that is too old.
    Outdated,
}

impl World {
    fn follows(&self, host: HostId, clause: Clause) -> bool {
        self.hosts[host].release >= Release::V0_10 && self.config.without != Some(clause)
    }

    fn process(&self, host: HostId) -> &Process {
        self.hosts[host].process.as_ref().unwrap()
    }

    fn process_mut(&mut self, host: HostId) -> &mut Process {
        self.hosts[host].process.as_mut().unwrap()
    }

    /// Whether `host` has accepted another process of `peer`'s node, and keeps it.
    fn has_rival(&self, host: HostId, peer: HostId) -> bool {
        self.process(host).seats[node(peer)].is_some_and(|seat| {
            !self.look_alike(seat.host, peer)
                && (seat.is_witnessed
                    || self.process(peer).is_rejected()
                    || !self.follows(host, Clause::OnlyWitnessedKeepSeats))
        })
    }

    /// Processes of 0.8.0 present no ID.
    fn look_alike(&self, one: HostId, other: HostId) -> bool {
        one == other || [one, other].iter().all(|host| self.hosts[*host].release == Release::V0_8)
    }

    fn judge(&self, host: HostId, peer: HostId) -> Verdict {
        let release = self.hosts[host].release;
        if release == Release::V0_8 {
            Verdict::Admit
        } else if self.is_outdated(host, peer) {
            if release >= Release::V0_10 { Verdict::Duplicate } else { Verdict::Outdated }
        } else if self.has_rival(host, peer) {
            Verdict::Duplicate
        } else if self.process(host).is_rejected() || self.process(peer).is_rejected() {
            Verdict::NotYet
        } else {
            Verdict::Admit
        }
    }

    /// Whether `host` turns `peer` away, and has yet to examine it.
    fn suspects(&self, host: HostId, peer: HostId) -> bool {
        self.follows(host, Clause::Examination)
            && self.judge(host, peer) == Verdict::Duplicate
            && !self.process(host).examined[peer]
            && !self.process(host).is_rejected()
    }

    /// What `host` tells `peer`. A rejected process sends no report, so it must first return.
    fn verdict(&self, host: HostId, peer: HostId) -> Verdict {
        if self.suspects(host, peer) && self.process(peer).is_rejected() {
            Verdict::NotYet
        } else {
            self.judge(host, peer)
        }
    }

    pub(super) fn shake_hands(&mut self, one: HostId, other: HostId) {
        if self.is_connected[one][other] {
            return;
        }
        let sides = [(one, other), (other, one)];
        for (host, peer) in sides {
            if self.suspects(host, peer) && self.verdict(peer, host) == Verdict::Admit {
                return self.examine(host, peer);
            }
        }

        let verdicts = sides.map(|(host, peer)| self.verdict(host, peer));
        let were_rejected = [one, other].map(|host| self.process(host).is_rejected());
        if verdicts == [Verdict::Admit; 2] {
            return self.connect(one, other);
        }
        if verdicts.contains(&Verdict::Outdated) {
            return;
        }

        for (own, (host, peer)) in sides.into_iter().enumerate() {
            let theirs = 1 - own;
            if [host, peer].iter().any(|it| self.hosts[*it].release == Release::V0_8) {
                continue;
            }
            if were_rejected[own] {
                let welcomes = (verdicts[theirs] == Verdict::NotYet).then_some(peer);
                self.lift_rejections(host, welcomes, were_rejected[theirs]);
            }
            if verdicts[theirs] == Verdict::Duplicate && !were_rejected[theirs] {
                self.withdraw(host, peer, verdicts[own] == Verdict::Duplicate);
            }
        }
    }

    fn connect(&mut self, one: HostId, other: HostId) {
        self.seat(one, other);
        self.seat(other, one);

        // Running processes report before any other has waited long enough to take their seats.
        let is_running = |host: HostId| self.process(host).started + 1 < self.time;
        if is_running(one) && is_running(other) {
            self.exchange_reports(one, other);
        }
    }

    fn seat(&mut self, host: HostId, peer: HostId) {
        if let Some(seat) = self.process(host).seats[node(peer)]
            && self.hosts[host].release != Release::V0_8
            && !self.look_alike(seat.host, peer)
        {
            self.disconnect(host, seat.host);
        }
        let seat = Seat { host: peer, is_witnessed: false, on_probation_since: None };
        self.process_mut(host).seats[node(peer)] = Some(seat);
        self.is_connected[host][peer] = true;
    }

    /// What a process adds to its age: for its release, and for having met all of its peers.
    fn rank(&self, host: HostId) -> u8 {
        let has_ranks = self.hosts[host].release >= Release::V0_10;
        let is_verified = self.process(host).is_open && self.hosts[host].disk.unverified.is_none();
        u8::from(has_ranks) + u8::from(has_ranks && is_verified)
    }

    fn withdraw(&mut self, host: HostId, by: HostId, is_mutual: bool) {
        let birth = |host: HostId| (Reverse(self.rank(host)), self.process(host).started);
        let is_senior = birth(host) < birth(by);
        if is_mutual && (birth(host), host) < (birth(by), by) {
            return;
        }

        if !self.process(host).is_rejected() {
            self.process_mut(host).was_senior = is_senior;
            if self.follows(host, Clause::RejectionSidelines) && !self.hosts[host].disk.is_sidelined
            {
                self.hosts[host].disk.sideline(0);
            }
        }
        self.process_mut(host).rejected_by[by] = true;
        self.disconnect_all(host);
    }

    fn lift_rejections(&mut self, host: HostId, welcomes: Option<HostId>, is_peer_rejected: bool) {
        let is_senior = self.hosts[host].release == Release::V0_9 && self.process(host).was_senior;
        let may_expire = is_senior || (welcomes.is_some() && !is_peer_rejected);

        for by in 0..HOSTS {
            let is_renewed = self.reaches(host, by)
                && !self.process(by).is_rejected()
                && self.verdict(by, host) == Verdict::Duplicate;
            if welcomes == Some(by) || (may_expire && !is_renewed) {
                self.process_mut(host).rejected_by[by] = false;
            }
        }
    }

    /// Sidelines `peer` with a report, and takes none of its numbers.
    fn examine(&mut self, host: HostId, peer: HostId) {
        let time = self.time;
        let witnessed = self.hosts[host].disk.witnessed[node(peer)];
        let issued = self.hosts[peer].disk.issued[node(host)];

        if issued.round <= witnessed.round {
            let disk = &mut self.hosts[peer].disk;
            disk.check(node(host), Serial { time: u16::MAX, ..witnessed });
            disk.issue(node(host), time);
        }

        self.look_for_fork(host, node(peer), self.report(peer, host));
        if self.process(host).has_found_fork {
            // A rejection would keep `peer` from stopping its own cluster.
            self.receive(peer, host);
        } else {
            self.process_mut(host).examined[peer] = true;
        }
    }

    fn report(&self, from: HostId, to: HostId) -> Report {
        let mut report = self.hosts[from].report(node(to));
        let withholds_account = self.hosts[from].release == Release::Current
            && self.hosts[to].release == Release::V0_10
            && self.follows(from, Clause::AccountWithheld);
        if withholds_account {
            report.account = Some(false);
        }
        report
    }

    /// Stops `host` and its peers if the `report` from a process of the node `peer` shows a second
    /// cluster. Raises the alert if only that process's account speaks for one.
    fn look_for_fork(&mut self, host: HostId, peer: usize, report: Report) {
        let own = &self.hosts[host];
        let is_proven = match own.relation(report) {
            LogRelation::Shared => Some(false),
            LogRelation::ForkedWithWrites => Some(true),
            LogRelation::ForkedWithoutWrites => Some(own.disk.unverified.is_some()),
            LogRelation::Ahead(index) => self.leader_index(host).map(|end| end < index),
            LogRelation::Forgotten => None,
        };

        let is_suspected = is_proven.is_none() && report.account == Some(true);
        let trusts_account = own.release == Release::V0_10
            && !self.config.ignores_accounts
            && own.relation(report) == LogRelation::Forgotten;
        self.has_alerted |= is_suspected && own.release == Release::Current;

        let must_stop = is_proven == Some(true) || (is_suspected && trusts_account);
        if must_stop && self.follows(host, Clause::ForksStop) {
            self.hosts[host].disk.diverged_from.get_or_insert(peer);
            self.process_mut(host).has_found_fork = true;
        }
    }

    pub(super) fn exchange_reports(&mut self, one: HostId, other: HostId) {
        if self.is_connected[one][other] {
            // The last two deliver the numbers that the first two have issued.
            for (host, peer) in [(one, other), (other, one)].repeat(2) {
                self.receive(host, peer);
            }
        }
    }

    /// Whether the numbers of `peer` count at `host`.
    fn counts(&mut self, host: HostId, peer: HostId) -> bool {
        let witnessed = self.hosts[host].disk.witnessed[node(peer)];
        let issued = self.hosts[peer].disk.issued[node(host)];
        let has_other_log = self.hosts[host].sees_other_log(self.report(peer, host));
        let could_take_part = self.is_fit(peer) || (self.sees_quorum[host] && !has_other_log);
        let has_probation = self.follows(host, Clause::Probation);
        let is_sidelined = self.hosts[host].disk.is_sidelined;
        let time = self.time;

        let seats = &mut self.process_mut(host).seats;
        let Some(seat) = &mut seats[node(peer)] else { return issued >= witnessed };
        let earlier = seat.on_probation_since.take();
        if issued < witnessed {
            return false;
        }

        let mut counts = issued.round == witnessed.round || !has_probation;
        if !counts && could_take_part {
            counts = *seat.on_probation_since.insert(earlier.unwrap_or(time)) + PROBATION <= time;
        }
        seat.is_witnessed = counts && !is_sidelined;
        counts
    }

    fn receive(&mut self, host: HostId, peer: HostId) {
        let time = self.time;
        let counts = self.hosts[host].release < Release::V0_10 || self.counts(host, peer);
        let theirs = &self.hosts[peer].disk;
        let issued = theirs.issued[node(host)];
        let witnessed = theirs.witnessed[node(host)];
        let has_diverged = self.hosts[host].sees_other_log(self.report(peer, host));

        let is_verified = witnessed == self.hosts[host].disk.issued[node(peer)];
        self.process_mut(host).verified_by[node(peer)] |= is_verified && witnessed.time == time;

        let disk = &mut self.hosts[host].disk;
        disk.check(node(peer), witnessed);
        disk.issue(node(peer), time);

        if counts {
            disk.witnessed[node(peer)] = disk.witnessed[node(peer)].max(issued);
            if has_diverged {
                disk.diverged_from.get_or_insert(node(peer));
            }
            self.have_copies_acted |=
                self.config.copies_reach_moved && is_copy(host) && is_copy(peer);
        } else if issued.round > disk.witnessed[node(peer)].round {
            self.look_for_fork(host, node(peer), self.report(peer, host));
        }
    }
}
