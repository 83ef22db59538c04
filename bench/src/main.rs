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
mod rival;
mod server;
mod stores;
mod throughput;
mod workloads;

use anyhow::Result;
use clap::Parser;
use serde::Serialize;

use options::{Case, Command, Options, parse_case};
use server::Server;
use workloads::Workload;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> Result<()> {
    match Command::parse() {
        Command::Load(options) => measure_all(&options).await,
        Command::Rival(options) => rival::serve(options).await,
    }
}

async fn measure_all(options: &Options) -> Result<()> {
    let mut server = Server::connect(options).await?;
    for &case in &options.cases {
        measure(options, &mut server, case).await?;
    }
    if options.cases.is_empty() {
        println!("ready");
        // This blocks only the main thread, which runs none of the spawned tasks.
        for line in std::io::stdin().lines() {
            measure(options, &mut server, parse_case(&line?)?).await?;
        }
    }
    Ok(())
}

async fn measure(options: &Options, server: &mut Server, case: Case) -> Result<()> {
    server.preload(case.workload, options.replay_keys.get()).await?;
    if let Some(dir) = &options.profiles {
        print(options, "counters", counters::measure(options, server, case, dir).await?)
    } else if case.workload == Workload::Overload {
        print(options, "overload", overload::measure(options, server, case).await?)
    } else {
        let row = throughput::measure(options, server, case).await?;
        eprintln!("  {}, {case}: {}", options.server, row.summary());
        print(options, "throughput", row)
    }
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
