//! I/O without idempotency logic: listeners, clients, TLS, bodies, files and graceful shutdown.

pub(crate) mod body;
pub(crate) mod client;
pub(crate) mod connection_auth;
pub(crate) mod event_stream;
pub(crate) mod file_watch;
pub(crate) mod form;
pub(crate) mod header_case;
pub(crate) mod header_roles;
pub(crate) mod http1_sender;
pub(crate) mod idle;
pub(crate) mod json;
pub(crate) mod json_rpc;
pub(crate) mod listener;
pub(crate) mod object_storage;
pub(crate) mod offload;
pub(crate) mod otlp;
pub(crate) mod outbound;
pub(crate) mod raw_json;
pub(crate) mod read_buffers;
pub(crate) mod resolver;
pub(crate) mod rpc;
pub(crate) mod shutdown;
pub(crate) mod surrogates;
pub(crate) mod text_file;
pub(crate) mod tls;
