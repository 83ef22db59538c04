//! The command line.

use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Error, Result};
use clap::{Args, Parser, ValueEnum};

use crate::workloads::Workload;

/// Started by bench/run.sh.
#[derive(Parser)]
pub enum Command {
    /// Measures a running server and prints one JSON line per case
    Load(Options),
    /// Protects requests with another store
    Rival(RivalOptions),
}

#[derive(Args)]
pub struct RivalOptions {
    /// The store's protocol
    #[arg(long)]
    pub driver: Driver,
    /// HOST:PORT of each of the store's nodes
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// The index of the endpoint that receives this proxy's writes
    #[arg(long)]
    pub node: usize,
    /// HOST:PORT of this proxy
    #[arg(long)]
    pub listen: String,
    /// HOST:PORT of the API
    #[arg(long)]
    pub upstream: String,
}

#[derive(Args)]
pub struct Options {
    /// The client protocol
    #[arg(long)]
    pub driver: Driver,
    /// HOST:PORT of each node
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Process ID of each node
    #[arg(long, value_delimiter = ',', required = true)]
    pub pids: Vec<u32>,
    /// HOST:PORT of each oncegate node's /metrics
    #[arg(long, value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// WORKLOAD:CLIENTS pairs, measured in order; the default is one from each line of the input
    #[arg(long, value_delimiter = ',', value_parser = parse_case)]
    pub cases: Vec<Case>,
    /// Measured seconds per case
    #[arg(long, value_parser = parse_seconds)]
    pub seconds: Duration,
    /// Unmeasured seconds before each case
    #[arg(long, value_parser = parse_seconds)]
    pub warm_up: Duration,
    /// Claims per batch
    #[arg(long)]
    pub batch_size: NonZeroUsize,
    /// Completed keys to preload for replays
    #[arg(long)]
    pub replay_keys: NonZeroUsize,
    /// A file with one response on each line; the default is one of 512 bytes
    #[arg(long)]
    pub responses: Option<PathBuf>,
    /// The directory of one node's records, whose growth is measured
    #[arg(long)]
    pub records: Option<PathBuf>,
    /// Where Callgrind writes the nodes' profiles; selects counts instead of times
    #[arg(long)]
    pub profiles: Option<PathBuf>,
    /// The suite's name in the results
    #[arg(long)]
    pub suite: String,
    /// The server's name in the results
    #[arg(long)]
    pub server: String,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Driver {
    Oncegate,
    Etcd,
    Nats,
    Redis,
    Postgres,
    Http,
    Payments,
}

#[derive(Clone, Copy)]
pub struct Case {
    pub workload: Workload,
    pub clients: usize,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let workload = self.workload.to_possible_value().ok_or(fmt::Error)?;
        write!(f, "{}:{}", workload.get_name(), self.clients)
    }
}

pub fn parse_case(text: &str) -> Result<Case> {
    let (workload, clients) = text.split_once(':').context("expected WORKLOAD:CLIENTS")?;
    Ok(Case {
        workload: Workload::from_str(workload, false)
            .map_err(Error::msg)
            .context("unknown workload; see bench/README.md")?,
        clients: clients.parse::<NonZeroUsize>().context("CLIENTS must be at least 1")?.get(),
    })
}

fn parse_seconds(text: &str) -> Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}
