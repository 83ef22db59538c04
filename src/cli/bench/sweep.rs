//! Measures how mass key expiry affects claim latency, memory and disk use.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Latency, SweepArgs, fresh_key, latency, print, record};
use crate::net::client::Client;

/// How long claims are measured before there is anything to sweep.
const IDLE: Duration = Duration::from_secs(5);

/// The interval between checks of the record count.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The timeout for the sweep, from the last completion.
const GIVE_UP: Duration = Duration::from_secs(60);

/// A cluster's resource usage.
#[derive(Clone, Copy)]
struct Taken {
    records: f64,
    memory_mib: u64,
    disk_mib: u64,
}

pub(super) async fn run(args: &SweepArgs) -> Result<(), String> {
    let before = taken(args).await?;
    let idle = probe(args, Instant::now() + IDLE).await?;
    let begun = Instant::now();
    fill(args).await?;
    let filled = Instant::now();
    let full = taken(args).await?;
    let mut sweeping = latency();
    let mut now = full;
    // The latency probe itself holds one key at a time.
    while now.records > before.records + 1.0 {
        if filled.elapsed() > GIVE_UP {
            return Err(format!("{} records are left after {GIVE_UP:?}", now.records));
        }
        let probed = probe(args, Instant::now() + LOOK_EVERY).await?;
        sweeping.add(probed).map_err(|error| error.to_string())?;
        now = taken(args).await?;
    }
    let swept = filled.elapsed();
    tokio::time::sleep(GIVE_UP.saturating_sub(swept)).await;
    let after = taken(args).await?;
    let p99 = |latency: &Latency| latency.value_at_quantile(0.99) as f64 / 1000.0;
    let sizes = [before, full, after];
    let measured = json!({
        "what": format!("sweep of {} keys", args.keys),
        "filled_in_s": (filled - begun).as_secs_f64(),
        "swept_after_s": swept.as_secs_f64(),
        "idle_p99_ms": p99(&idle),
        "sweeping_p99_ms": p99(&sweeping),
        "memory_mib_before_full_after": sizes.map(|taken| taken.memory_mib),
        "disk_mib_before_full_after": sizes.map(|taken| taken.disk_mib),
    });
    print(args.json, &measured);
    Ok(())
}

/// Claims and releases keys sequentially, and returns the claim latencies.
async fn probe(args: &SweepArgs, until: Instant) -> Result<Latency, String> {
    let mut caller = Caller::connect(args, 0).await?;
    let mut measured = latency();
    while Instant::now() < until {
        let key = fresh_key();
        let sent = Instant::now();
        let grant = caller.claim(&key).await?;
        record(&mut measured, sent.elapsed());
        caller.call("/v1/claims/release", grant, StatusCode::OK).await?;
    }
    Ok(measured)
}

/// Claims and completes `--keys` keys.
async fn fill(args: &SweepArgs) -> Result<(), String> {
    let connections = usize::from(args.connections);
    let mut callers = tokio::task::JoinSet::new();
    for number in 0..connections {
        let mut caller = Caller::connect(args, number).await?;
        let share = args.keys / connections + usize::from(number < args.keys % connections);
        callers.spawn(async move {
            for _ in 0..share {
                let mut done = caller.claim(&fresh_key()).await?;
                done["json"] = json!({ "order": "bench" });
                caller.call("/v1/claims/complete", done, StatusCode::OK).await?;
            }
            Ok::<_, String>(())
        });
    }
    while let Some(filled) = callers.join_next().await {
        filled.map_err(|error| error.to_string())??;
    }
    Ok(())
}

/// A caller of the claims API.
struct Caller {
    client: Client,
    authorization: String,
}

impl Caller {
    async fn connect(args: &SweepArgs, number: usize) -> Result<Self, String> {
        let client = Client::connect(args.api[number % args.api.len()]).await?;
        Ok(Self { client, authorization: format!("Bearer {}", args.api_key) })
    }

    /// Claims a key and returns the fields that identify the grant.
    async fn claim(&mut self, key: &str) -> Result<Value, String> {
        let claim =
            json!({ "operation": "bench", "key": key, "attempt": key, "fingerprint": "bench" });
        let granted = self.call("/v1/claims", claim, StatusCode::CREATED).await?;
        Ok(json!({ "operation": "bench", "key": key,
                   "fence": granted["fence"], "token": granted["token"] }))
    }

    async fn call(&mut self, path: &str, body: Value, wanted: StatusCode) -> Result<Value, String> {
        let headers =
            [("authorization", self.authorization.as_str()), ("content-type", "application/json")];
        let (status, response) = self.client.post(path, &headers, body.to_string().into()).await?;
        if status != wanted {
            return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&response)));
        }
        serde_json::from_slice(&response).map_err(|error| error.to_string())
    }
}

async fn taken(args: &SweepArgs) -> Result<Taken, String> {
    let mut client = Client::connect(args.api[0]).await?;
    let text = client.send(Method::GET, "/metrics", &[], Bytes::new()).await?.into_body();
    let text = String::from_utf8_lossy(&text);
    // Ignore tombstones, which the latency probe creates by releasing keys.
    let is_live = |line: &&str| line.starts_with("oncegate_records{") && line.contains("\"live\"");
    let records = text.lines().filter(is_live);
    let records = records.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
    let memory = args.pid.iter().filter_map(|pid| resident_kib(*pid)).sum::<u64>();
    let disk = args.data_dir.iter().map(|folder| bytes_under(folder)).sum::<u64>();
    Ok(Taken { records, memory_mib: memory >> 10, disk_mib: disk >> 20 })
}

/// A process's resident memory in KiB.
fn resident_kib(pid: u32) -> Option<u64> {
    if !cfg!(target_os = "linux") {
        let ps = Command::new("ps").args(["-o", "rss=", "-p", &pid.to_string()]).output().ok()?;
        return String::from_utf8_lossy(&ps.stdout).trim().parse().ok();
    }
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

/// The total size of a directory. Tolerates concurrent deletions.
fn bytes_under(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    let bytes = |path: &PathBuf| match fs::symlink_metadata(path) {
        Ok(data) if data.is_dir() => bytes_under(path),
        Ok(data) => data.len(),
        Err(_) => 0,
    };
    paths.iter().map(bytes).sum()
}
