//! What the chart wants to run, and the pods that do.

use std::collections::BTreeMap;
use std::path::Path;

use cluster::{Address, NodeId};
use serde::Deserialize;
use serde_json::Value;

use super::Obstacle;
use super::kubernetes::{Kubernetes, ResourcePath};

const PEER_PORT: u16 = 7101;

/// `release.json`, which `templates/hooks.yaml` renders.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Release {
    pub(super) namespace: String,
    pub(super) stateful_set: String,
    pub(super) config_map: String,
    /// The label selector of the nodes' pods.
    pub(super) selector: String,
    /// What follows a pod's name in its host name.
    pub(super) domain: String,
    /// The size of a node's volume, as a Kubernetes quantity.
    pub(super) storage: String,
    /// By pod ordinal.
    pub(super) nodes: Vec<PlannedNode>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlannedNode {
    pub(super) id: NodeId,
    pub(super) region: String,
    pub(super) zone: Option<String>,
}

/// A node's pod.
#[derive(Debug)]
pub(super) struct Pod(pub(super) Value);

impl Release {
    pub(super) fn load(file: &Path) -> Result<Self, String> {
        let text = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        serde_json::from_slice(&text).map_err(|error| {
            format!("{}: {error}; use the chart of this image's version", file.display())
        })
    }

    pub(super) fn set_path(&self) -> ResourcePath {
        ResourcePath("apis/apps/v1", format!("statefulsets/{}", self.stateful_set))
    }

    pub(super) fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.stateful_set)
    }

    pub(super) fn address(&self, ordinal: usize) -> Result<Address, Obstacle> {
        peer_address(&format!("{}.{}", self.pod_name(ordinal), self.domain))
    }

    /// The ordinal of the pod with this address.
    pub(super) fn ordinal_at(&self, address: &Address) -> Option<usize> {
        let ordinal = self.ordinal(address.host_name()?.split('.').next()?)?;
        (self.address(ordinal).as_ref() == Ok(address)).then_some(ordinal)
    }

    fn ordinal(&self, pod_name: &str) -> Option<usize> {
        pod_name.strip_prefix(&self.stateful_set)?.strip_prefix('-')?.parse().ok()
    }

    /// The existing pods of the planned nodes, by ordinal.
    pub(super) async fn pods(&self, api: &Kubernetes) -> Result<BTreeMap<usize, Pod>, Obstacle> {
        let selector: String = form_urlencoded::byte_serialize(self.selector.as_bytes()).collect();
        let list = api.get(&ResourcePath::core(format!("pods?labelSelector={selector}"))).await?;
        let items = list.iter().filter_map(|list| list["items"].as_array()).flatten();
        let pod = |item: &Value| {
            let ordinal = self.ordinal(item["metadata"]["name"].as_str()?)?;
            (ordinal < self.nodes.len()).then(|| (ordinal, Pod(item.clone())))
        };
        Ok(items.filter_map(pod).collect())
    }
}

pub(super) fn peer_address(host: &str) -> Result<Address, Obstacle> {
    let address = format!("{host}:{PEER_PORT}").parse();
    address.map_err(|_| Obstacle::Refusal(format!("{host:?} is not a valid host name")))
}

impl Pod {
    pub(super) fn is_terminating(&self) -> bool {
        self.0["metadata"]["deletionTimestamp"].is_string()
    }

    pub(super) fn is_ready(&self) -> bool {
        let mut conditions = self.0["status"]["conditions"].as_array().into_iter().flatten();
        !self.is_terminating()
            && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
    }

    /// Whether the node's process runs, whatever its sidecars do.
    pub(super) fn is_running(&self) -> bool {
        let mut containers = self.0["status"]["containerStatuses"].as_array().into_iter().flatten();
        containers.any(|it| it["name"] == "oncegate" && it["state"]["running"].is_object())
    }

    pub(super) fn revision(&self) -> &Value {
        &self.0["metadata"]["labels"]["controller-revision-hash"]
    }
}
