//! Drives the integrity checks: exchanges reports with every peer, finds leaders for rolled-back
//! replicas, raises alarms, and applies operator overrides.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::{Inner, examination};
use crate::clock;
use crate::features::OLDEST;
use crate::raft::{Fault, Integrity, IntegrityReport, Leadership, Replica, SenderStatus};
use crate::router::{Router, fetch_confirmation};
use crate::runtime::metric_names;
use crate::runtime::task;
use crate::transport::rpc::Opcode;
use crate::transport::{CallError, Caller, Reply, Request};
use crate::types::{NodeId, ShardId};

/// Time between reports to a peer. A snapshot of a running node has witnesses after this long.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Covers seconds of queue in each direction, and the syncs of a slow disk. A second report would
/// only wait behind the first, and the call fails by itself if its connection ends.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a starting node checks its peers, and how often a running one checks its replicas.
const STARTUP_POLL: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(200);
/// How long a starting node waits for a peer to connect, and for a connected one to report. Without
/// the wait it could form a quorum with a peer that knows nothing just before a witness answers.
const CONNECT_GRACE: Duration = Duration::from_secs(1);
const REPORT_GRACE: Duration = Duration::from_secs(5);
/// How long an unresponsive peer can delay a shutdown.
const FINAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    if let Some(alarm) = inner.router.alarm() {
        tracing::error!("{alarm}");
    }
    // Until then the directory may still be replaced by an empty one.
    while !inner.bootstrapper.is_formed() {
        sleep(STARTUP_POLL).await;
    }
    join(report_to_peers(&inner), supervise(&inner)).await;
}

/// Why the integrity checks keep this node from being ready.
pub(super) fn obstacle(integrity: &Integrity, router: &Router) -> Option<String> {
    let starting = "waiting for peers to verify the data directory";
    router.alarm().or_else(|| (!integrity.is_open()).then(|| starting.to_owned()))
}

/// Answers a peer's report. Drops `reply` on failure, because the previous release admits a peer
/// unchecked if it refuses.
pub(super) fn serve(
    integrity: Arc<Integrity>,
    router: Arc<Router>,
    from: Caller,
    body: Bytes,
    reply: Reply,
) {
    let peer = from.node;
    if peer.is_gateway() || router.meta().borrow().removed.contains(&peer) {
        return;
    }
    // An outdated process may have connected before this node knew the feature version.
    if from.suspect.is_some() || router.features.admit(from.version).is_err() {
        return examination::serve(integrity, router, from, body, reply);
    }
    if !integrity.is_accepted() {
        return;
    }

    let process = router.transport().processes().accepted(peer);
    task::spawn(async move {
        let Some(status) = receive(&integrity, &router, peer, process, &body).await else {
            return;
        };
        if status == SenderStatus::OnProbation {
            sleep(examination::PACE).await;
        }
        let report = report(&integrity, &router, peer, from.version);
        reply.send(report.encode(from.version).into());
    });
}

/// Makes a stopping node and its peers witnesses of each other's latest state.
pub(super) async fn finish(inner: &Inner) {
    let twice = |peer| async move {
        // The second report delivers the serial number issued on the first response.
        exchange(inner, peer).await?;
        exchange(inner, peer).await
    };
    if inner.bootstrapper.is_formed() {
        let all = join_all(inner.transport.connected().into_iter().map(twice));
        let _ = timeout(FINAL_TIMEOUT, all).await;
    }
}

/// Keeps one round in flight per connected peer, so that a slow peer delays no other.
async fn report_to_peers(inner: &Inner) {
    let (mut rounds, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        for peer in inner.transport.connected() {
            if busy.insert(peer) {
                rounds.push(round(inner, peer));
            }
        }
        let pause = if inner.starter.integrity.is_open() { POLL } else { STARTUP_POLL };
        tokio::select! {
            biased;
            Some(peer) = rounds.next(), if !rounds.is_empty() => {
                busy.remove(&peer);
            }
            () = sleep(pause) => {}
        }
    }
}

async fn round(inner: &Inner, peer: NodeId) -> NodeId {
    let integrity = &inner.starter.integrity;
    let result = exchange(inner, peer).await;
    if integrity.is_verified(peer) {
        catch_up_from(inner, peer).await;
        sleep(REPORT_INTERVAL).await;
    } else if result.is_err() {
        sleep(STARTUP_POLL).await;
    }
    peer
}

async fn exchange(inner: &Inner, peer: NodeId) -> Result<(), CallError> {
    let (integrity, router) = (&inner.starter.integrity, &inner.router);
    if !integrity.is_accepted() {
        return Err(CallError::NotSent);
    }

    let version = inner.transport.version_with(peer).unwrap_or(OLDEST);
    let body = report(integrity, router, peer, version).encode(version).into();
    let request = Request { kind: Opcode::Witness.into(), shard: ShardId::NODE, body };
    let process = inner.transport.processes().accepted(peer);
    let response = inner.transport.call(peer, request, REPORT_TIMEOUT).await?;
    receive(integrity, router, peer, process, &response).await.map(drop).ok_or(CallError::Lost)
}

/// Builds the report for a process of `peer` that has this wire `version`.
pub(super) fn report(
    integrity: &Integrity,
    router: &Router,
    peer: NodeId,
    version: u16,
) -> IntegrityReport {
    let mut report = integrity.report(peer, &replicas(router));
    integrity.withhold_self_report(&mut report, version);
    report
}

/// Takes a report from the `process` that this node has accepted for `peer`.
async fn receive(
    integrity: &Integrity,
    router: &Router,
    peer: NodeId,
    process: Option<u64>,
    body: &[u8],
) -> Option<SenderStatus> {
    let report = IntegrityReport::decode(body)
        .inspect_err(|error| tracing::warn!(peer = peer.0, %error, "invalid integrity report"))
        .ok()?;

    let could_take_part = examination::could_take_part(router, peer, &report);
    let status = integrity.sender_status(peer, &report, could_take_part);
    // A report that has only been overtaken by a later one must not cost its sender the seat.
    if status != SenderStatus::Behind {
        // A sidelined node may be a copy itself, so it rejects nobody.
        let is_witnessed = status == SenderStatus::Current && !integrity.is_rolled_back();
        router.transport().processes().set_witnessed(peer, process, is_witnessed);
    }

    // A failed log is reported by its own task.
    integrity.receive(peer, &report, status, &replicas(router)).await.ok()?;
    if status == SenderStatus::OnProbation {
        examination::check_for_fork(integrity, router, peer, None, &report).await;
    }
    Some(status)
}

/// Points rolled-back replicas at `peer`, in the groups where a quorum has confirmed it as leader.
async fn catch_up_from(inner: &Inner, peer: NodeId) {
    if !replicas(&inner.router).iter().any(Replica::needs_leader) {
        return;
    }
    let transport = &*inner.transport;
    let Some((confirmation, sent_at)) = fetch_confirmation(transport, peer).await else { return };
    let mut probes = Vec::new();
    for led in confirmation.shards {
        let replica = inner.router.replica(ShardId(led.shard)).filter(Replica::needs_leader);
        let confirmed_at = sent_at.checked_sub(Duration::from_millis(led.age_ms));
        let (Some(replica), Some(confirmed_at)) = (replica, confirmed_at) else { continue };
        let leader = Leadership { term: led.term, node: peer };
        probes.push(async move { replica.catch_up_from(leader, confirmed_at, transport).await });
    }
    join_all(probes).await;
}

/// Takes the process through its startup checks, and again whenever its peers have rejected it.
async fn supervise(inner: &Inner) {
    let processes = inner.transport.processes();
    let mut connect_grace = CONNECT_GRACE;
    loop {
        let take_part = async {
            wait_for_witnesses(inner, connect_grace).await;
            watch_replicas(inner).await;
        };
        tokio::select! {
            biased;
            () = processes.rejected() => inner.starter.integrity.start_over(),
            () = take_part => {}
        }

        while processes.is_rejected() {
            sleep(POLL).await;
        }
        // The dials have backed off by now, and a witness is known to run.
        connect_grace = REPORT_GRACE;
    }
}

async fn watch_replicas(inner: &Inner) {
    let integrity = &inner.starter.integrity;
    let mut shown_peers = BTreeSet::new();
    loop {
        if take_override(inner, "accept-rollback").await {
            integrity.accept_rollback();
        }
        if take_override(inner, "accept-divergence").await {
            integrity.accept_divergence();
            inner.transport.processes().dismiss_unverified();
        }
        integrity.review_announcements(&replicas(&inner.router));
        let is_member = |peer| inner.router.is_member(peer) != Some(false);
        inner.transport.processes().set_verified(integrity.review_absent(is_member));

        let (mut rolled_back, mut diverged) = (0_u32, 0_u32);
        for replica in replicas(&inner.router) {
            replica.rejoin_if_caught_up();
            match replica.fault() {
                Some(Fault::RolledBack) => rolled_back += 1,
                Some(Fault::Diverged(_) | Fault::Disputed(_)) => diverged += 1,
                None => {}
            }
        }
        let labels = [("node", inner.config.id.to_string())];
        metrics::gauge!(metric_names::ROLLED_BACK, &labels).set(rolled_back);
        metrics::gauge!(metric_names::DIVERGED, &labels).set(diverged);
        show_unverified_copies(inner, &mut shown_peers);
        sleep(POLL).await;
    }
}

/// Sets a gauge for each of the `peers`. Former members stay among them, so that theirs can clear.
fn show_unverified_copies(inner: &Inner, peers: &mut BTreeSet<NodeId>) {
    let copies = inner.transport.processes().unverified_copies();
    let own = inner.config.id;
    peers.extend(inner.router.metadata().nodes.keys().copied());
    peers.extend(copies.iter().map(|copy| copy.node));

    for peer in peers.iter().filter(|peer| **peer != own) {
        let count = copies.iter().filter(|copy| copy.node == *peer).count();
        let labels = [("node", own.to_string()), ("peer", peer.to_string())];
        metrics::gauge!(metric_names::UNVERIFIED_COPIES, &labels).set(count as f64);
    }
}

async fn wait_for_witnesses(inner: &Inner, connect_grace: Duration) {
    let integrity = &inner.starter.integrity;
    let connect_until = clock::now() + connect_grace;

    let cannot_reject = |peer| inner.transport.is_connected(peer) || inner.transport.is_down(peer);
    wait_for_peers(inner, connect_until, cannot_reject).await;
    integrity.accept_process();

    wait_for_peers(inner, connect_until, |peer| integrity.is_verified(peer)).await;
    let state = inner.router.meta_state();
    let is_expected =
        |peer: &NodeId| *peer != inner.config.id && !state.healing().dead.contains(peer);
    let expected = state.nodes.keys().copied().filter(is_expected);
    integrity.note_absent(expected, &replicas(&inner.router));
    integrity.open();
}

/// Waits until every other member is done, or its grace has passed.
async fn wait_for_peers(inner: &Inner, connect_until: Instant, is_done: impl Fn(NodeId) -> bool) {
    let respond_until = clock::now() + REPORT_GRACE;
    while inner.client.status().members.iter().any(|member| {
        let responds = member.connected || inner.transport.processes().awaits_verdict();
        let until = if responds { respond_until } else { connect_until };
        member.peer.id != inner.config.id && !is_done(member.peer.id) && clock::now() < until
    }) {
        sleep(STARTUP_POLL).await;
    }
}

/// Consumes a signal file in the data directory. Unlike a flag it cannot be left on, and unlike an
/// admin request it does not depend on the credentials of a rolled-back policy.
async fn take_override(inner: &Inner, file: &'static str) -> bool {
    let (files, dir) = (inner.files.clone(), inner.config.data_dir.clone());
    let taken = task::blocking(move || {
        if !files.list(&dir).is_ok_and(|names| names.iter().any(|name| name == file)) {
            return Err(ErrorKind::NotFound.into());
        }
        files.remove(&dir.join(file))?;
        files.sync_dir(&dir)
    });
    match taken.await {
        Ok(Ok(())) => {
            tracing::warn!(file, "operator override: this node's state is accepted as it is");
            true
        }
        Ok(Err(error)) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(file, %error, "override ignored: the signal file cannot be removed");
            false
        }
        _ => false,
    }
}

pub(super) fn replicas(router: &Router) -> Vec<Replica> {
    router.groups().filter_map(|id| router.replica(id)).collect()
}
