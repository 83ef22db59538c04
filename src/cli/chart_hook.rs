//! `oncegate chart-hook`: the Jobs that the Helm chart runs around a change of its release.
//!
//! Kubernetes knows nothing of members, quorums or policies. The first Job refuses a change that
//! cannot work and adjusts the membership; the second applies the policy and restarts the nodes.
//! Helm's `--wait` delays the second until the gateways are ready, so the first also does what must
//! work during an outage: it withdraws access, and gives crashed nodes the release's image.
//! Every step is derived from current state, so either Job can be interrupted and run again.

mod kubernetes;
mod members;
mod policy;
mod release;
mod rollout;
mod volumes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use cluster::meta::Meta;
use cluster::{Client, Readiness, SubmitError};
use tokio::time::{sleep, timeout};

use self::kubernetes::Kubernetes;
use self::policy::Step;
use self::release::{Pod, Release};
use self::rollout::Rollout;
use super::{CliError, by_secret, folder, print_warnings, read_policy};
use crate::config::Process;
use crate::store::encryption::Encryption;
use crate::store::{Store, latest_metadata};

/// The author of policies and audit entries.
const AUTHOR: &str = "Helm chart";

/// The pause between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the first Job tries an urgent policy, which an election can delay.
const URGENT_ATTEMPTS: usize = 3;

/// The timeout of one request to the cluster.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    oncegate chart-hook before --release release.json --config node.toml --policy policy.toml")]
pub(super) struct ChartHookArgs {
    /// Whether Helm is about to change the release's resources, or has changed them
    #[arg(value_enum)]
    phase: Phase,
    /// The chart's description of the release
    #[arg(long, value_name = "FILE")]
    release: PathBuf,
    /// A process file of the release
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The release's policy
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phase {
    Before,
    After,
}

/// Why a step is not complete.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// It may pass. Helm's timeout bounds the wait.
    Wait(String),
    /// An operator must act.
    Refusal(String),
}

impl From<SubmitError> for Obstacle {
    fn from(error: SubmitError) -> Self {
        Self::Wait(format!("the cluster did not respond: {error}"))
    }
}

/// What the steps work with.
struct Hook<'a> {
    phase: Phase,
    release: Release,
    kubernetes: Kubernetes,
    client: &'a Client,
    encryption: Encryption,
    policy: Option<String>,
    /// The base directory for paths in the policy.
    folder: PathBuf,
}

pub(super) fn run(args: &ChartHookArgs) -> Result<(), CliError> {
    // Nodes read both files at every start, so an invalid one must never reach them.
    let (process, warnings) = Process::load(&args.config)?;
    print_warnings(&warnings);
    let read = |file: &Path| read_policy(file).map(|(_, text)| text);
    let policy = args.policy.as_deref().map(read).transpose()?;
    let release = Release::load(&args.release).map_err(CliError::Message)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
    runtime.block_on(async {
        let kubernetes = Kubernetes::in_pod(&release.namespace).map_err(CliError::Message)?;
        let remote = by_secret::connect(&process)?;
        let (phase, client, folder) = (args.phase, remote.client(), folder(&args.config));
        let encryption = Encryption::unloaded(process.runtime.encryption.as_ref());
        let hook = Hook { phase, release, kubernetes, client, encryption, policy, folder };
        let result = match phase {
            Phase::Before => Box::pin(hook.before()).await,
            Phase::After => Box::pin(hook.after()).await,
        };
        remote.stop().await;
        result
    })
}

impl Hook<'_> {
    async fn before(&self) -> Result<(), CliError> {
        // Some tools run upgrade hooks on the first installation too.
        let Some(set) = retry(async || self.kubernetes.get(&self.release.set_path()).await).await?
        else {
            return Ok(());
        };
        retry(async || policy::note_previous(self).await).await?;
        retry(async || volumes::grow(self).await).await?;
        let is_shrinking = set["spec"]["replicas"].as_u64() > Some(self.release.nodes.len() as u64);
        self.prepare_cluster(is_shrinking).await?;
        retry(async || rollout::take_over(self, &set).await).await?;
        retry(async || rollout::revive(self).await).await
    }

    async fn prepare_cluster(&self, is_shrinking: bool) -> Result<(), CliError> {
        if let Err(Obstacle::Wait(reason)) = self.metadata().await {
            if is_shrinking {
                return Err(CliError::Message(format!("cannot scale down: {reason}")));
            }
            let pods = retry(async || self.release.pods(&self.kubernetes).await).await?;
            if self.client.meta().borrow().version == 0 && pods.values().any(Pod::is_ready) {
                return Err(CliError::Message(format!(
                    "nodes are ready, but with the new settings {reason}; check shards, the \
                     secret, TLS and network policies"
                )));
            }
            println!("{reason}; continuing, because this change may be the repair");
            return Ok(());
        }
        // The rollout may be what the policy waits for, and a revocation waits for no member.
        attempt(policy::apply(self, Step::Check).await)?;
        attempt(members::adjust(self).await)?;
        for _ in 0..URGENT_ATTEMPTS {
            if attempt(policy::apply(self, Step::ApplyIfUrgent).await)? {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        retry(async || members::adjust(self).await).await
    }

    /// No step waits for another: a stuck rollout must not delay a revocation, and a cluster that
    /// is down may need the rollout.
    async fn after(&self) -> Result<(), CliError> {
        let (mut rollout, mut done) = (Rollout::default(), [false; 4]);
        retry(async || {
            let mut reasons = Vec::new();
            for (step, is_done) in done.iter_mut().enumerate().filter(|(_, done)| !**done) {
                let result = match step {
                    0 => policy::apply(self, Step::Apply).await,
                    1 => members::adjust(self).await,
                    2 => volumes::grow(self).await,
                    _ => rollout.advance(self).await,
                };
                match result {
                    Ok(()) => *is_done = true,
                    Err(Obstacle::Wait(reason)) => reasons.push(reason),
                    Err(refusal) => return Err(refusal),
                }
            }
            reasons.dedup();
            if reasons.is_empty() { Ok(()) } else { Err(Obstacle::Wait(reasons.join("; "))) }
        })
        .await
    }

    /// The latest cluster metadata.
    async fn metadata(&self) -> Result<Arc<Meta>, Obstacle> {
        let mut metadata = self.client.meta();
        if timeout(TIMEOUT, metadata.wait_for(|meta| meta.version > 0)).await.is_err()
            && let Readiness::NotReady(reason) = self.client.readiness()
        {
            return Err(Obstacle::Wait(format!("the cluster was not found ({reason})")));
        }
        Ok(latest_metadata(&self.backend(), Instant::now() + TIMEOUT).await?)
    }

    fn backend(&self) -> Store {
        Store::Cluster(self.client.clone(), self.encryption.clone())
    }
}

/// Fails if a step was refused, and otherwise returns whether it is complete.
fn attempt(result: Result<(), Obstacle>) -> Result<bool, CliError> {
    match result {
        Ok(()) => Ok(true),
        Err(Obstacle::Refusal(reason)) => Err(CliError::Message(reason)),
        Err(Obstacle::Wait(reason)) => {
            println!("not yet: {reason}");
            Ok(false)
        }
    }
}

/// Repeats a step until it is complete or refused, and prints what it waits for.
async fn retry<T>(mut step: impl AsyncFnMut() -> Result<T, Obstacle>) -> Result<T, CliError> {
    let mut printed = String::new();
    loop {
        match step().await {
            Ok(value) => return Ok(value),
            Err(Obstacle::Refusal(reason)) => return Err(CliError::Message(reason)),
            Err(Obstacle::Wait(reason)) if reason != printed => {
                println!("waiting: {reason}");
                printed = reason;
            }
            Err(Obstacle::Wait(_)) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
