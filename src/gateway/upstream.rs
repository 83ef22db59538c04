//! The HTTP client for upstreams. It fails over only while nothing was sent, and reports whether a
//! failed request may have been sent.

mod backlog;
mod backup;
mod balancer;
mod checks;
mod dial;
mod empty_frames;
mod failures;
mod frames;
mod free_worker;
mod health;
mod health_check;
mod http2;
mod keepalive;
mod pool;
mod registry;
mod replica;
mod reply;
mod rewrite;
mod send_guard;
mod sender;
mod source;
mod streak;
mod version;

pub(crate) use balancer::Upstream;
pub(crate) use dial::ConnectError;
pub(crate) use pool::{Connection, SendError};
pub(crate) use registry::Upstreams;
pub(crate) use reply::Reply;
pub(crate) use rewrite::Prefixed;
pub(crate) use source::{Protection, Source};
