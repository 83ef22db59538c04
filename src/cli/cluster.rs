//! `oncegate cluster`: status, membership and shard placement.

mod backups;
mod clock;
mod coverage;
mod healing;
mod holds;
mod init;
mod location;
mod network;
mod prepare;
mod process_file;
mod quarantine;
mod regions;
mod reshard;
mod resources;
mod restore;
mod safe_to_stop;
mod storage;
mod table;
mod unfinished;

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use cluster::Address;
use serde_json::{Map, Value};

use super::CliError;
use super::admin_api::ApiArgs;
use super::audit::ReasonArgs;
use crate::api::requests::{AddNodeBody, MoveShardBody, NodeAddress, RemoveNodeBody, TransferBody};
use crate::api::responses::{ClusterView, NodeView, TransferResponse};
use crate::cli::response::decode;
use backups::{BackupArgs, RecoverArgs};
use clock::AcceptClockArgs;
use healing::{DrainArgs, SetDeadAfterArgs, UndrainArgs};
use holds::EndHoldArgs;
use init::InitArgs;
use prepare::PrepareArgs;
use quarantine::EndQuarantineArgs;
use reshard::ReshardArgs;
use restore::RestoreArgs;
use safe_to_stop::SafeToStopArgs;

/// The timeout of one status request.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between status requests with `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many more requests `--wait` makes for the health of new replicas. Nodes report theirs once
/// a second.
const HEALTH_POLLS_MAX: usize = 6;

#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Generate the secret, process files and initial policy of a new cluster. The cluster forms
    /// once all initial members are running
    #[command(after_help = "Example:\n  \
        oncegate cluster init payments --folders --node 10.0.0.1:7101=eu-west \\\n    \
        --node 10.1.0.1:7101=us-east --node 10.2.0.1:7101=ap-south")]
    Init(InitArgs),
    /// Create a node's empty store, without which the systemd unit does not start it, and make its
    /// backup directory writable. Run it on the node's host, once its volumes are mounted
    #[command(after_help = "Example:\n  \
        oncegate cluster prepare --config /etc/oncegate/oncegate.toml")]
    Prepare(PrepareArgs),
    /// Show nodes, shards, leaders and unfinished requests, as reported by one node
    #[command(after_help = "Example:\n  \
        ONCEGATE_TOKEN=... oncegate cluster status --api 127.0.0.1:7201")]
    Status(StatusArgs),
    /// Check that every shard and the metadata group keep their quorum if a node stops now. Exits
    /// with 0 if they do, and with 1 if they do not or the check fails
    #[command(after_help = "Example:\n  \
        oncegate cluster safe-to-stop --wait 5m && systemctl restart oncegate")]
    SafeToStop(SafeToStopArgs),
    /// Transfer a shard's leadership to another node without dropping requests
    #[command(after_help = "Example:\n  \
        oncegate cluster transfer --token-file token --shard 3 --to 2")]
    Transfer(TransferArgs),
    /// Keep leaders off a node for maintenance. It keeps its replicas, however long it is down
    #[command(after_help = "Example:\n  oncegate cluster drain --id 2 --wait 1m")]
    Drain(DrainArgs),
    /// Let a drained node lead again
    #[command(after_help = "Example:\n  oncegate cluster undrain --id 2")]
    Undrain(UndrainArgs),
    /// Set how long a node must be unreachable before its replicas are rebuilt on other nodes
    #[command(after_help = "Example:\n  oncegate cluster set-dead-after 30m")]
    SetDeadAfter(SetDeadAfterArgs),
    /// Back up a running cluster, skipping unchanged shards
    #[command(after_help = "Examples:\n  \
        oncegate cluster backup backups/payments --config oncegate.toml\n  \
        oncegate cluster backup 's3://backups/copy?region=eu-west-1' --config oncegate.toml\n\n\
        For a continuous backup, set [backup] url in the process file of every node.")]
    Backup(BackupArgs),
    /// Restore a backup into a new cluster and quarantine it
    #[command(after_help = "Examples:\n  \
        oncegate cluster restore 's3://backups/payments?region=eu-west-1' \\\n    \
        --config oncegate.toml --check\n  \
        oncegate cluster restore backups/payments --config oncegate.toml --policy policy.toml\n\n\
        Without --policy or --use-backup-policy, exits 1 if the backup's policy differs from the \
        cluster's.")]
    Restore(RestoreArgs),
    /// Let a new cluster execute keys although its backup location is unreadable or holds another
    /// cluster's backup. The keys in that backup can then execute again
    #[command(after_help = "Example:\n  \
        oncegate cluster start-empty --config oncegate.toml --reason \"staging was reset\"")]
    StartEmpty(EndHoldArgs),
    /// Let a cluster execute keys although its backup location shows that it lacks some. Those that
    /// you have not imported can then execute again
    #[command(after_help = "Example:\n  \
        oncegate cluster accept-lost-keys --config oncegate.toml --reason \"keys imported\"")]
    AcceptLostKeys(EndHoldArgs),
    /// Create a backup from a stopped node after permanent loss of quorum
    #[command(after_help = "Example:\n  \
        oncegate cluster recover recovered --config oncegate.toml --fill-from backups/payments\n\n\
        Exits 1 while DIR lacks shards. What was copied is kept: continue with the next node.\n\
        Use a copy of the data directory: opening it may migrate or compact it.")]
    Recover(RecoverArgs),
    /// Allow a restored cluster to execute keys that are absent from its backup
    #[command(after_help = "Example:\n  \
        oncegate cluster end-quarantine --reason \"compared with the provider's books\"")]
    EndQuarantine(EndQuarantineArgs),
    /// Set cluster time to the wall clocks after a real step, such as a long outage. No retention
    /// or lease ends earlier because of it
    #[command(after_help = "Example:\n  \
        oncegate cluster accept-clock --reason \"all nodes were off for two days\"")]
    AcceptClock(AcceptClockArgs),
    /// Add a node. Shards are rebalanced online once it starts
    #[command(after_help = "Example:\n  \
        oncegate cluster add-node --id 4 --addr 10.0.0.4:7101 --region eu-west --wait 10m")]
    AddNode(AddNodeArgs),
    /// Remove a running or failed node after moving its shards. Its ID cannot be reused
    #[command(after_help = "Example:\n  oncegate cluster remove-node --id 2 --wait 10m")]
    RemoveNode(RemoveNodeArgs),
    /// Change the address at which nodes and gateways reach a node. Takes precedence over "peers"
    #[command(after_help = "Example:\n  \
        oncegate cluster set-address --id 2 --addr node2.internal:7101")]
    SetAddress(SetAddressArgs),
    /// Move a replica of a shard to another node
    #[command(after_help = "Example:\n  \
        oncegate cluster move-shard --shard 3 --from 1 --to 4 --wait 10m")]
    MoveShard(MoveShardArgs),
    /// Change the number of shards under traffic. New records go to a new set of shards, and the
    /// old set is dropped once its records have expired
    #[command(after_help = "Examples:\n  \
        oncegate cluster reshard --shards 12\n  \
        oncegate cluster reshard --shards 4 --home eu")]
    Reshard(ReshardArgs),
}

/// The `--wait` flag of topology changes.
#[derive(Debug, Args)]
struct WaitArgs {
    /// Wait up to this long for completion; otherwise the change continues in the background
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
}

#[derive(Debug, Args)]
struct AddNodeArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// ID of the new node; must never have been used in this cluster
    #[arg(long, value_name = "NODE")]
    id: u64,
    /// Address at which other nodes and gateways reach the node's peer_listen
    #[arg(long, value_name = "HOST:PORT")]
    addr: Address,
    /// Region of the new node
    #[arg(long, value_name = "REGION")]
    region: String,
    /// Zone of the new node within its region
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

#[derive(Debug, Args)]
struct SetAddressArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// ID of the node
    #[arg(long, value_name = "NODE")]
    id: u64,
    /// New address of the node's peer_listen
    #[arg(long, value_name = "HOST:PORT")]
    addr: Address,
    #[command(flatten)]
    reason: ReasonArgs,
}

#[derive(Debug, Args)]
struct RemoveNodeArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// ID of the node to remove
    #[arg(long, value_name = "NODE")]
    id: u64,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

#[derive(Debug, Args)]
struct MoveShardArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Shard ID
    #[arg(long, value_name = "SHARD")]
    shard: u16,
    /// ID of the source node
    #[arg(long, value_name = "NODE")]
    from: u64,
    /// ID of the destination node
    #[arg(long, value_name = "NODE")]
    to: u64,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

#[derive(Debug, Args)]
struct StatusArgs {
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
struct TransferArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Shard ID
    #[arg(long, value_name = "SHARD")]
    shard: u16,
    /// ID of the new leader
    #[arg(long, value_name = "NODE")]
    to: u64,
    #[command(flatten)]
    reason: ReasonArgs,
}

pub(super) fn run(args: &ClusterArgs) -> Result<(), CliError> {
    match &args.command {
        ClusterCommand::Status(args) => status(args),
        ClusterCommand::SafeToStop(args) => safe_to_stop::run(args),
        ClusterCommand::Transfer(args) => transfer(args),
        ClusterCommand::Drain(args) => healing::drain(args),
        ClusterCommand::Undrain(args) => healing::undrain(args),
        ClusterCommand::SetDeadAfter(args) => healing::set_dead_after(args),
        ClusterCommand::Backup(args) => backups::take(args),
        ClusterCommand::Restore(args) => restore::run(args),
        ClusterCommand::StartEmpty(args) => holds::start_empty(args),
        ClusterCommand::AcceptLostKeys(args) => holds::accept_lost_keys(args),
        ClusterCommand::Recover(args) => backups::recover(args),
        ClusterCommand::EndQuarantine(args) => quarantine::end(args),
        ClusterCommand::AcceptClock(args) => clock::accept(args),
        ClusterCommand::Init(args) => init::run(args),
        ClusterCommand::Prepare(args) => prepare::run(args),
        ClusterCommand::AddNode(args) => add_node(args),
        ClusterCommand::RemoveNode(args) => remove_node(args),
        ClusterCommand::SetAddress(args) => set_address(args),
        ClusterCommand::MoveShard(args) => move_shard(args),
        ClusterCommand::Reshard(args) => reshard::run(args),
    }
}

fn add_node(args: &AddNodeArgs) -> Result<(), CliError> {
    let (addr, region, zone) = (args.addr.to_string(), args.region.clone(), args.zone.clone());
    let body = AddNodeBody { id: args.id, addr, region, zone, reason: args.reason.text() };
    args.api.post("/v1/admin/cluster/add-node", body)?;
    let done =
        |status: &ClusterView<'_>| node(status, args.id).is_some_and(|it| it.standing == "active");
    let left =
        |status: &ClusterView<'_>| even_share(status).saturating_sub(replicas(status, args.id));
    let (begun, ended) = ("may join: start it now", "has joined and received its shards");
    conclude(&args.api, &args.wait, &format!("node {}", args.id), [begun, ended], done, left)
}

fn set_address(args: &SetAddressArgs) -> Result<(), CliError> {
    let body = NodeAddress { id: args.id, addr: args.addr.to_string(), reason: args.reason.text() };
    let changed = args.api.post("/v1/admin/cluster/set-address", body)?;
    if args.api.json {
        println!("{changed}");
    } else {
        println!("new connections to node {} use {}", args.id, args.addr);
    }
    Ok(())
}

fn remove_node(args: &RemoveNodeArgs) -> Result<(), CliError> {
    let body = RemoveNodeBody { id: args.id, reason: args.reason.text() };
    args.api.post("/v1/admin/cluster/remove-node", body)?;
    let done = |status: &ClusterView<'_>| node(status, args.id).is_none();
    let left = |status: &ClusterView<'_>| replicas(status, args.id);
    let words = ["is transferring its shards", "is removed; stop it and delete its data directory"];
    conclude(&args.api, &args.wait, &format!("node {}", args.id), words, done, left)
}

fn move_shard(args: &MoveShardArgs) -> Result<(), CliError> {
    let MoveShardArgs { shard, from, to, .. } = *args;
    let body = MoveShardBody { shard, from, to, reason: args.reason.text() };
    args.api.post("/v1/admin/cluster/move-shard", body)?;
    let done = |status: &ClusterView<'_>| {
        status.shards.iter().any(|shard| shard.id == args.shard && shard.moving_to.is_none())
    };
    conclude(
        &args.api,
        &args.wait,
        &format!("shard {}", args.shard),
        ["is moving", "has moved"],
        done,
        |_| 1,
    )
}

fn node<'a>(status: &'a ClusterView<'_>, id: u64) -> Option<&'a NodeView<'a>> {
    status.nodes.iter().find(|node| node.id == id)
}

fn replicas(status: &ClusterView<'_>, id: u64) -> usize {
    node(status, id).map_or(0, |node| node.replicas)
}

/// Estimates how many replicas a new node will receive.
fn even_share(status: &ClusterView<'_>) -> usize {
    status.nodes.iter().map(|node| node.replicas).sum::<usize>() / status.nodes.len().max(1)
}

/// Reports a change's progress, polling until completion with `--wait`. The change continues even
/// if the command exits.
fn conclude(
    api: &ApiArgs,
    wait: &WaitArgs,
    subject: &str,
    [begun, ended]: [&str; 2],
    done: impl Fn(&ClusterView<'_>) -> bool,
    moves_left: impl Fn(&ClusterView<'_>) -> usize,
) -> Result<(), CliError> {
    let begin = Instant::now();
    let bar = wait.wait.map(|_| super::progress::bar(subject, 1, "shards moved"));
    loop {
        let left =
            wait.wait.map_or(POLL_TIMEOUT, |longest| longest.saturating_sub(begin.elapsed()));
        let left = left.clamp(Duration::from_secs(1), POLL_TIMEOUT);
        // The queried node may be the one being removed, and may stop responding.
        let (status, silent) = match api.get_within("/v1/admin/cluster", &Map::new(), left) {
            Ok(status) => (status, None),
            Err(error) if wait.wait.is_some() => (Value::Null, Some(error)),
            Err(error) => return Err(error),
        };
        let view = silent.is_none().then(|| decode(&status)).transpose()?;
        if let Some((bar, view)) = bar.as_ref().zip(view.as_ref()) {
            super::progress::set_remaining(bar, moves_left(view) as u64);
        }
        let is_done = view.as_ref().is_some_and(&done);
        if is_done || wait.wait.is_none() {
            let status = match wait.wait {
                Some(longest) => await_health(api, status, longest.saturating_sub(begin.elapsed())),
                None => status,
            };
            match api.json {
                true => println!("{status}"),
                false => println!("{subject} {}", if is_done { ended } else { begun }),
            }
            return Ok(());
        }
        if wait.wait.is_some_and(|longest| begin.elapsed() >= longest) {
            if let Some(error) = silent {
                let detail = format!("{subject}: cannot read the progress: {error}");
                return Err(CliError::Message(detail));
            }
            return Err(CliError::Message(format!(
                "{subject} {begun}; still in progress after --wait, see `oncegate cluster status`"
            )));
        }
        #[expect(clippy::disallowed_methods, reason = "polls a remote API")]
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the status once the replicas of a completed change count as healthy. The wait is short
/// and cannot fail, because a shard may be under-replicated for an unrelated reason.
fn await_health(api: &ApiArgs, mut status: Value, timeout: Duration) -> Value {
    let begin = Instant::now();
    for _ in 0..HEALTH_POLLS_MAX {
        let is_pending = decode(&status).is_ok_and(|view: ClusterView<'_>| {
            view.nodes.iter().all(|node| node.connected)
                && view.healing.is_some_and(|healing| !healing.under_replicated.is_empty())
        });
        let left = timeout.saturating_sub(begin.elapsed() + POLL_INTERVAL);
        if !is_pending || left.is_zero() {
            break;
        }

        #[expect(clippy::disallowed_methods, reason = "polls a remote API")]
        std::thread::sleep(POLL_INTERVAL);
        match api.get_within("/v1/admin/cluster", &Map::new(), left.min(POLL_TIMEOUT)) {
            Ok(newer) => status = newer,
            Err(_) => break,
        }
    }
    status
}

fn status(args: &StatusArgs) -> Result<(), CliError> {
    let status = args.api.get("/v1/admin/cluster", &Map::new())?;
    if args.api.json {
        println!("{status}");
    } else {
        let status = decode(&status)?;
        print!("{}", table::table(&status));
        print!("{}", unfinished::lines(&args.api, &status));
    }
    Ok(())
}

fn transfer(args: &TransferArgs) -> Result<(), CliError> {
    let body = TransferBody { shard: args.shard, to: args.to, reason: args.reason.text() };
    let moved = args.api.post("/v1/admin/cluster/transfer", body)?;
    if args.api.json {
        println!("{moved}");
    } else {
        let TransferResponse { shard, leader } = decode(&moved)?;
        println!("node {leader} leads shard {shard}");
    }
    Ok(())
}
