//! Runs one plan against one cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use rand::seq::IndexedRandom;
use tokio::sync::watch;

use super::coverage;
use super::databases::Databases;
use super::feature::{Action, Setting};
use super::intent::Retries;
use super::oracle::{Violation, judge};
use super::plan::{Plan, Step};
use super::server::Condition;
use super::traffic::SPREAD;
use super::world::{Programs, World, text};
use crate::nemesis::{self, Fault, Healing};
use crate::run::reset_directory;
use crate::script::Scripts;

/// The duration of the faults that end by themselves. A pause outlasts a lease.
const FAULT_SPAN: Duration = Duration::from_millis(2200);

const OUTAGE_WAVES: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) violations: Vec<Violation>,
    /// Why the run could not reach its end.
    pub(super) undecided: Option<String>,
    pub(super) intents: usize,
    pub(super) attempts: usize,
    pub(super) effects: usize,
    pub(super) pairs: BTreeSet<String>,
}

/// Runs a plan in `dir`. Returns `None` if `stop` was set first.
///
/// Each run has a runtime of its own, whose end closes its proxies and connections.
pub(super) fn run(
    plan: &Plan,
    programs: &Programs,
    dir: &Path,
    mut stop: watch::Receiver<bool>,
) -> Result<Option<Outcome>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
    runtime.block_on(async {
        unmount(programs, dir).await?;
        reset_directory(dir)?;
        let outcome = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => Ok(None),
            outcome = observe(plan, programs, dir) => outcome.map(Some),
        };
        unmount(programs, dir).await?;
        outcome
    })
}

async fn unmount(programs: &Programs, dir: &Path) -> Result<(), String> {
    let cluster = dir.join("cluster");
    if cluster.join("disks").exists() {
        Scripts::new(&programs.scripts, &cluster).run("disk.sh", &["down", "all"]).await?;
    }
    Ok(())
}

async fn observe(plan: &Plan, programs: &Programs, dir: &Path) -> Result<Outcome, String> {
    let mut world = World::new(plan, programs, dir).await?;
    let undecided = world.follow_plan().await.err().map(|why| format!("{}: {why}", world.step));
    let violations = world.judge();
    world.context.recorder.events().map_err(text)?;
    let ledger = world.application.ledger();
    Ok(Outcome {
        violations,
        undecided,
        intents: ledger.entries.len(),
        attempts: ledger.attempts.len(),
        effects: ledger.entries.iter().map(|entry| entry.effects.len()).sum(),
        pairs: coverage::pairs(plan, &ledger),
    })
}

impl World {
    /// One violation of each kind so far.
    pub(super) fn judge(&self) -> Vec<Violation> {
        let mut kinds: Vec<Violation> = Vec::new();
        for violation in judge(&self.application.ledger()).iter().chain(&self.violations) {
            if !kinds.iter().any(|known| known.resembles(violation)) {
                kinds.push(violation.clone());
            }
        }
        kinds
    }

    async fn follow_plan(&mut self) -> Result<(), String> {
        if self.plan.sets(Setting::Encryption) {
            self.policy.key_id = Some(if self.plan.has_secret_variable() {
                self.key_id_of_variable().await?
            } else {
                self.add_encryption_key().await?.1
            });
        }
        if self.plan.does(Action::Grow) {
            self.use_flags()?;
        }
        self.write_policy()?;
        self.start().await?;
        for step in self.plan.steps.clone() {
            self.take(step).await?;
        }
        self.heal().await?;
        self.settle().await?;
        self.application.note("the faults have ended".to_owned());
        self.start().await?;
        self.import_pending().await?;
        self.check_readiness().await?;
        self.await_stored().await?;
        self.await_next_actors().await?;
        self.finish_intents().await?;
        self.check_expiry().await?;
        let executed = self.application.ledger().entries.iter().any(|it| it.handled);
        if executed { Ok(()) } else { Err("no request has reached the API".to_owned()) }
    }

    /// Takes one step under traffic. A fault lasts into the next step, so that the two meet.
    async fn take(&mut self, step: Step) -> Result<(), String> {
        self.application.note(format!("step {step}"));
        (self.step, self.context.random) = (step, self.plan.random(&step.to_string()));
        let fault = faults(step.action).choose(&mut self.context.random).copied();
        let is_replica_fault = Action::REPLICA_FAULTS.contains(&step.action)
            || matches!(step.action, Action::OldCode | Action::MixedFleet);
        if fault.is_some() || is_replica_fault {
            self.heal().await?;
        }
        self.send_new("").await;
        self.retry(&[Retries::Prompt]);
        if self.fault.is_none() {
            self.import_pending().await?;
        }
        tokio::time::sleep(SPREAD / 2).await;
        self.skipped = false;
        if let Some(fault) = fault {
            self.inject(fault).await;
        } else {
            self.act(step.action).await?;
        }
        tokio::time::sleep(SPREAD).await;
        if fault.is_none() && !is_replica_fault && step.action != Action::ApiDown {
            self.heal().await?;
        }
        for entry in &mut self.application.ledger().entries {
            entry.actions.extend((!self.skipped).then_some(step.action));
        }
        Ok(())
    }

    pub(super) async fn inject(&mut self, fault: Fault) {
        let mut healing = Healing::default();
        let result = nemesis::inject(&mut self.context, fault, FAULT_SPAN, &mut healing).await;
        self.application.note(format!("{fault}: {result:?}"));
        self.skipped = result.is_err();
        self.fault = Some((fault, healing));
    }

    /// Sends enough new keys to a failing API that gateways begin to refuse them.
    async fn fail_api(&mut self) {
        self.replicas.iter().for_each(|replica| replica.set(Condition::Failing));
        for wave in 0..OUTAGE_WAVES {
            self.send_new(&format!("outage {wave}")).await;
            tokio::time::sleep(FAULT_SPAN / OUTAGE_WAVES).await;
        }
    }

    async fn act(&mut self, action: Action) -> Result<(), String> {
        match action {
            Action::Retry => self.retry(&[Retries::Late]),
            Action::Resolve => self.resolve().await?,
            Action::Enforce => self.enforce().await?,
            Action::Upgrade => self.upgrade().await?,
            Action::Rename | Action::Reroute | Action::Forward | Action::Rescope | Action::Home => {
                let next = self.policy.edited(action, &mut self.context.random);
                self.apply(next).await?;
            }
            Action::Rollback => self.roll_back().await?,
            Action::RotateApiKeys => self.rotate_api_keys().await?,
            Action::RotateEncryption => self.rotate_encryption().await?,
            Action::Reshard => self.reshard().await?,
            Action::Drain => self.drain().await?,
            Action::Replace => self.replace().await?,
            Action::Backup => self.back_up().await?,
            Action::Restore | Action::RestoreChanged | Action::RestartEmpty => {
                self.lose_and_restore(action).await?;
            }
            Action::EndQuarantine => self.end_quarantine().await?,
            Action::ApiDown => self.replicas.iter().for_each(|it| it.set(Condition::Exited)),
            Action::ApiFails => self.fail_api().await,
            Action::ReplicaFails => self.replicas[1].set(Condition::Failing),
            Action::ReplicaCrashes => self.replicas[1].set(Condition::Crashing),
            Action::ReplicaDrains => {
                self.replicas[1].set(Condition::Draining);
                tokio::time::sleep(SPREAD).await;
                self.replicas[1].set(Condition::Exited);
            }
            Action::OldCode => self.application.deployment().is_old = [true, true],
            Action::MixedFleet => self.application.deployment().is_old = [false, true],
            Action::SecondDatabase => {
                self.application.with_databases(Databases::add_second);
                self.send_waves("two databases").await;
            }
            Action::Failover => self.fail_over().await?,
            Action::Grow => self.grow().await?,
            Action::LoseDisk => self.lose_disk().await?,
            Action::FormerHosts => self.boot_former_hosts().await?,
            Action::LongOutage => self.switch_off_for_days().await?,
            Action::LeakedSecret => self.replace_leaked_secret().await?,
            Action::Send | Action::Kill | Action::Pause | Action::Network => {}
            Action::Clock | Action::Fsync | Action::Disk => {}
        }
        Ok(())
    }
}

/// The faults of the nemesis that an action chooses from.
fn faults(action: Action) -> &'static [Fault] {
    use Fault::{Bridge, DeafLeader, Delay80, Flapping, IsolateLeader, Loss, OneWay, Shatter};
    match action {
        Action::Kill => &[Fault::KillOne, Fault::KillLeader, Fault::KillAll],
        Action::Pause => &[Fault::PauseOne, Fault::PauseLeader],
        Action::Network => {
            &[IsolateLeader, DeafLeader, OneWay, Bridge, Flapping, Shatter, Delay80, Loss]
        }
        Action::Clock => &[Fault::ClockAhead, Fault::ClockBehind, Fault::ClockFast],
        Action::Fsync => &[Fault::FsyncFails, Fault::FsyncSlow],
        Action::Disk => &[Fault::PowerOne, Fault::PowerAll, Fault::DiskFull],
        _ => &[],
    }
}
