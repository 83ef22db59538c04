//! The HTTP edge of oncegate.
//!
//! The edge translates a request into a [`Command`](protocol::Command) and an
//! [`Outcome`](protocol::Outcome) into a response; the cluster makes every decision. There are two
//! entry points: the `gateway`, a reverse proxy in front of an upstream, and the claims `api`
//! for services that run the work themselves.
//!
//! Modules are layered, and each imports only from those before it: `telemetry`, `problem`,
//! `admission`, `net`, `protocols`, [`config`], then [`terms`] and `openapi`, `auth`, `schemes`,
//! `store`, `audit` and `request`, `recovery`, `policy` and `stats`, `claim`, `advice`, `gateway`,
//! `api`, `server`, [`cli`].

#![forbid(unsafe_code)]

mod admission;
mod advice;
mod api;
mod audit;
mod auth;
mod claim;
pub mod cli;
pub mod config;
mod gateway;
mod net;
mod openapi;
mod policy;
mod problem;
mod protocols;
mod recovery;
mod request;
mod schemes;
mod server;
mod stats;
mod store;
mod telemetry;
pub mod terms;
