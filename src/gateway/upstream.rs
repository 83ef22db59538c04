//! The HTTP client for upstreams. It fails over only while nothing was sent, and reports whether a
//! failed request may have been sent.

mod backlog;
mod backup;
mod balancer;
mod checks;
mod connection;
mod dial;
mod early_close;
mod empty_frames;
mod failures;
mod frames;
mod free_worker;
mod health;
mod health_check;
mod http2;
mod keepalive;
mod outage;
mod pool;
mod registry;
mod replica;
mod reply;
mod reuse;
mod rewrite;
mod send_guard;
mod sender;
mod source;
mod streak;
mod version;

pub(crate) use balancer::Upstream;
pub(crate) use connection::{Connection, SendError};
pub(crate) use dial::ConnectError;
pub(crate) use registry::Upstreams;
pub(crate) use reply::Reply;
pub(crate) use reuse::{ClosingServer, is_repeatable};
pub(crate) use rewrite::Prefixed;
pub(crate) use source::{Protection, Source};
