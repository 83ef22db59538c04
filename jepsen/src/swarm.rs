//! Workload w6: swarm testing of features, operator procedures and faults.
//!
//! A seed selects a [`plan`], which is a random subset of the [`feature`]s and a random sequence of
//! steps. During each step, [`traffic`] creates and retries [`intent`]s: things that a client wants
//! done once. The [`application`] writes its effects to the [`ledger`] by intent, and the
//! [`oracle`] compares them with what the clients were told. It knows nothing of record names,
//! fences or generations, so it also sees a retry that executes under another name.

mod application;
mod callers;
mod campaign;
mod coverage;
mod databases;
mod disaster;
mod expiry;
mod feature;
mod former_hosts;
mod growth;
mod intent;
mod journal;
mod leaked_secret;
mod ledger;
mod liveness;
mod long_outage;
mod oracle;
mod plan;
mod policy;
mod procedures;
mod records;
mod replica;
mod responses;
mod server;
mod shrink;
mod spelling;
mod tokens;
mod traffic;
mod trial;
mod upgrade;
mod wire;
mod world;

pub(crate) use self::campaign::{SwarmArgs, run};
