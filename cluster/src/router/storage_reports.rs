//! Exchanges the nodes' reports on their storage.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use super::Router;
use crate::capacity::{REPORT_INTERVAL, StorageReport};
use crate::codec;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::NodeId;

impl Router {
    /// The last report of each node that stores a shard, or is about to.
    pub(crate) fn storage_reports(&self) -> BTreeMap<NodeId, StorageReport> {
        let metadata = self.metadata();
        let mut reports = self.capacity.reports().clone();
        reports.retain(|node, _| metadata.shards.iter().any(|it| it.goal().contains(node)));
        reports
    }

    /// Keeps fetching the reports of the other nodes. Never returns.
    pub(crate) async fn poll_storage(&self) {
        loop {
            let nodes = self.transport.connected().into_iter();
            join_all(nodes.map(|node| self.fetch_storage(node))).await;

            let metadata = self.metadata();
            let is_known = |node: &NodeId| *node == self.own || metadata.nodes.contains_key(node);
            self.capacity.reports().retain(|node, _| is_known(node));
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// A failure leaves the node's last report in place.
    async fn fetch_storage(&self, node: NodeId) {
        let request = Request { kind: Opcode::Storage.into(), shard: NO_SHARD, body: Bytes::new() };
        if let Ok(body) = self.transport.call(node, request, REPORT_INTERVAL).await
            && let Ok(report) = codec::decode(codec::STORAGE_REPORT, &body)
        {
            self.capacity.reports().insert(node, report);
        }
    }

    /// Serves [`Opcode::Storage`].
    pub(crate) fn serve_storage(&self, reply: Reply) {
        let Some(report) = self.capacity.reports().get(&self.own).cloned() else {
            return reply.refuse();
        };
        reply.send(codec::encode(codec::STORAGE_REPORT, &report).into());
    }
}
