//! Where a claim came from: the request, its trace and the process that received it.

use std::net::SocketAddr;
use std::sync::{LazyLock, OnceLock};

use http::HeaderMap;

use super::{ID_BYTES_MAX, NODE, REGION, put, put_text};
use crate::telemetry::request_id::RequestId;
use crate::telemetry::trace_parent::TraceParent;

static HOST: LazyLock<String> =
    LazyLock::new(|| nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned());

static GATEWAY: OnceLock<OwnGateway> = OnceLock::new();

/// The gateway of this process.
pub(crate) struct OwnGateway {
    pub(crate) name: String,
    node: Option<u64>,
    pub(crate) region: String,
}

/// Where the gateway that sent a request runs. The metadata has the region of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place<'a> {
    Node(u64),
    /// The region of a standalone gateway.
    Region(&'a str),
}

impl OwnGateway {
    /// Appends its [`Place`] to encoded details.
    pub(crate) fn put_place(&self, out: &mut Vec<u8>) {
        match self.node {
            Some(id) => put(out, NODE, &[&id.to_be_bytes()[id.leading_zeros() as usize / 8..]]),
            None => put_text(out, REGION, &self.region, ID_BYTES_MAX),
        }
    }
}

/// The identifiers of the request that made a claim.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) request_id: RequestId,
    pub(crate) trace: Option<TraceContext>,
}

/// The IDs in a W3C `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceContext {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
}

impl Origin {
    /// Reads the identifiers, and generates a request ID if there is none.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self { request_id: RequestId::of(headers), trace: TraceContext::of(headers) }
    }

    /// Combines a call's identifiers with those of the request that it describes.
    pub(crate) fn with(&self, described: &HeaderMap) -> Self {
        let request_id = RequestId::sent(described).unwrap_or_else(|| self.request_id.clone());
        Self { request_id, trace: self.trace.or_else(|| TraceContext::of(described)) }
    }
}

impl TraceContext {
    fn of(headers: &HeaderMap) -> Option<Self> {
        TraceParent::of(headers).map(|it| Self { trace_id: it.trace_id, span_id: it.span_id })
    }

    /// The trace ID as tracing systems display it.
    pub(crate) fn trace_id_hex(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.trace_id))
    }
}

/// Names this process in records after its gateway's port. A host may run several gateways.
pub(crate) fn name_gateway(listen: SocketAddr, node: Option<u64>, region: &str) {
    let name = format!("{}:{}", *HOST, listen.port());
    GATEWAY.get_or_init(|| OwnGateway { name, node, region: region.to_owned() });
}

/// `None` in a process without a gateway.
pub(crate) fn own_gateway() -> Option<&'static OwnGateway> {
    GATEWAY.get()
}

pub(crate) fn machine_name() -> &'static str {
    &HOST
}

pub(super) fn process_name() -> &'static str {
    GATEWAY.get().map_or_else(|| &*HOST, |gateway| &gateway.name)
}
