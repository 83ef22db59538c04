//! The load generator of the peer benchmark. See README.md.

mod cost;
mod counters;
mod http;
mod keys;
mod load;
mod metrics;
mod options;
mod overload;
mod procfs;
mod responses;
mod server;
mod stores;
mod throughput;
mod workloads;

use anyhow::Result;
use clap::Parser;
use serde::Serialize;

use options::Options;
use server::Server;
use workloads::Workload;

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    let mut server = Server::connect(&options).await?;
    for &case in &options.cases {
        server.preload(case.workload, options.replay_keys.get()).await?;
        if let Some(dir) = &options.profiles {
            print(&options, "counters", counters::measure(&options, &server, case, dir).await?)?;
        } else if case.workload == Workload::Overload {
            print(&options, "overload", overload::measure(&options, &server, case).await?)?;
        } else {
            let row = throughput::measure(&options, &server, case).await?;
            eprintln!("  {case}: {}", row.summary());
            print(&options, "throughput", row)?;
        }
    }
    Ok(())
}

/// Prints one line of results.jsonl.
fn print(options: &Options, kind: &str, row: impl Serialize) -> Result<()> {
    let mut line = serde_json::to_value(row)?;
    for (name, value) in [("kind", kind), ("suite", &options.suite), ("server", &options.server)] {
        line[name] = value.into();
    }
    println!("{line}");
    Ok(())
}
