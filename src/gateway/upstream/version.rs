//! Chooses the HTTP version of an upstream connection.
//!
//! By default gRPC uses HTTP/2, and everything else HTTP/1.1. A replica that turns out to speak
//! only the other version gets that one instead.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::UPGRADE;
use http::{HeaderMap, Version};
use tokio::time::Instant;

use crate::net::rpc::RpcProtocol;

/// How long gRPC calls use HTTP/1.1 before HTTP/2 is tried again.
const FALLBACK_DURATION: Duration = Duration::from_secs(60);

/// The kinds of requests that differ in their HTTP version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequestKind {
    #[default]
    Plain,
    Grpc,
    /// A WebSocket handshake, which needs HTTP/1.1.
    Upgrade,
}

impl RequestKind {
    /// `headers` are those sent upstream.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        if headers.contains_key(UPGRADE) { Self::Upgrade } else { Self::of_body(headers) }
    }

    pub(super) fn of_body(headers: &HeaderMap) -> Self {
        match RpcProtocol::of_body(headers) {
            Some(RpcProtocol::Grpc) => Self::Grpc,
            _ => Self::Plain,
        }
    }
}

/// What is configured and known about the versions of one replica.
pub(super) struct Versions {
    configured: Option<Version>,
    known: Mutex<Known>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Nothing,
    OnlyHttp2,
    OnlyHttp1 { until: Instant },
}

impl Versions {
    pub(super) fn new(configured: Option<Version>) -> Self {
        Self { configured, known: Mutex::new(Known::Nothing) }
    }

    pub(super) fn choose(&self, kind: RequestKind) -> Version {
        match (kind, self.configured, *self.known()) {
            (RequestKind::Upgrade, ..) => Version::HTTP_11,
            (_, Some(version), _) => version,
            (_, _, Known::OnlyHttp1 { until }) if Instant::now() < until => Version::HTTP_11,
            (RequestKind::Grpc, ..) | (_, _, Known::OnlyHttp2) => Version::HTTP_2,
            (RequestKind::Plain, ..) => Version::HTTP_11,
        }
    }

    pub(super) fn rejected(&self, version: Version) {
        *self.known() = match version {
            Version::HTTP_2 => Known::OnlyHttp1 { until: Instant::now() + FALLBACK_DURATION },
            _ => Known::OnlyHttp2,
        };
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
