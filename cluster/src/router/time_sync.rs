//! Keeps a process's cluster time in step with the nodes, and carries an operator's acceptance of
//! a clock step to one of them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::Millis;

use super::Router;
use crate::clock::{self, AcceptError, TimeReport};
use crate::codec;
use crate::timings::AGE_MAX;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::NodeId;

/// How often the nodes are polled while cluster time is changing, and otherwise.
const FAST_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_millis(500);

/// How long cluster time counts as changing after it was set.
const CONVERGES_WITHIN: Millis = Millis::from_secs(1);

type AcceptResult = Result<i64, AcceptError>;

impl Router {
    /// Runs until the future is dropped.
    pub(super) async fn synchronize_time(&self) {
        let mut next_poll = clock::now();
        loop {
            let own = self.guard.report();
            let is_stable =
                self.guard.is_aligned() && own.time().since(own.began()) > CONVERGES_WITHIN;
            if clock::now() >= next_poll || !is_stable {
                next_poll = clock::now() + INTERVAL;
                let peers = self.transport.connected().into_iter();
                join_all(peers.map(|peer| self.fetch_time(peer))).await;
            }
            self.guard.review();
            tokio::time::sleep(if is_stable { INTERVAL } else { FAST_INTERVAL }).await;
        }
    }

    async fn fetch_time(&self, peer: NodeId) {
        let sent_at = self.guard.boot();
        let Some(response) = self.request(peer, Opcode::ClusterTime).await else { return };
        match codec::decode::<TimeReport>(codec::TIME_REPORT, &response) {
            Ok(report) => self.guard.observe(peer, report, sent_at),
            Err(_) => tracing::warn!(peer = peer.0, "cluster time report is unreadable"),
        }
    }

    /// Has the first node that can do so set cluster time to the wall clocks. Trying the next node
    /// after a lost response is harmless, because both would set the same time.
    pub(crate) async fn accept_clock_step(&self) -> AcceptResult {
        let mut result = Err(AcceptError::NoMajority);
        if !self.own.is_gateway() {
            result = self.guard.accept_step();
        }
        for peer in self.transport.connected() {
            if result != Err(AcceptError::NoMajority) {
                break;
            }
            let Some(body) = self.request(peer, Opcode::AcceptClockStep).await else { continue };
            result = codec::decode(codec::ACCEPT_RESPONSE, &body).unwrap_or(result);
            // The next status of this process then shows the result.
            self.fetch_time(peer).await;
        }
        result
    }

    /// Serves [`Opcode::ClusterTime`].
    pub(crate) fn serve_time(&self, reply: Reply) {
        reply.send(codec::encode(codec::TIME_REPORT, &self.guard.report()).into());
    }

    /// Serves [`Opcode::AcceptClockStep`].
    pub(crate) fn serve_accept_clock_step(&self, reply: Reply) {
        reply.send(codec::encode(codec::ACCEPT_RESPONSE, &self.guard.accept_step()).into());
    }

    async fn request(&self, peer: NodeId, opcode: Opcode) -> Option<Bytes> {
        let request = Request { kind: opcode.into(), shard: NO_SHARD, body: Bytes::new() };
        self.transport.call(peer, request, AGE_MAX).await.ok()
    }
}
