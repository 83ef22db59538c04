//! Derives resource use per operation from samples at both ends of the measurement window.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::procfs::{self, Process};

type ProcessTree = BTreeMap<u32, Process>;

pub struct Sample {
    nodes: Vec<ProcessTree>,
    client: ProcessTree,
    machine_ticks: (f64, f64),
}

/// Samples each node's processes and the load generator at the given time.
pub async fn sample_at(time: Instant, trees: Vec<Vec<u32>>) -> Result<Sample> {
    sleep_until(time).await;
    tokio::task::spawn_blocking(move || {
        Ok(Sample {
            machine_ticks: procfs::machine_ticks().context("cannot read /proc/stat")?,
            client: sample_tree(&[std::process::id()])?,
            nodes: trees.iter().map(|pids| sample_tree(pids)).collect::<Result<_>>()?,
        })
    })
    .await?
}

fn sample_tree(pids: &[u32]) -> Result<ProcessTree> {
    let tree: ProcessTree =
        pids.iter().filter_map(|&pid| Some((pid, procfs::process(pid)?))).collect();
    let root = pids[0];
    let threads = &tree.get(&root).with_context(|| format!("server {root} has exited"))?.threads;
    ensure!(!threads.is_empty(), "/proc/{root}/schedstat is missing; enable CONFIG_SCHED_INFO");
    Ok(tree)
}

/// A process tree's resource use per second. CPU is in cores.
#[derive(Default)]
struct Usage {
    cpu: f64,
    system: f64,
    context_switches: f64,
    thread_cpu: Vec<(String, f64)>,
}

impl Usage {
    fn between(before: &ProcessTree, after: &ProcessTree) -> Self {
        let mut usage = Self::default();
        for (pid, end) in after {
            let Some(start) = before.get(pid) else { continue };
            // Sampling is slow on a saturated machine, so each process has its own interval.
            let seconds = (end.sampled_at - start.sampled_at).as_secs_f64();
            usage.cpu += (end.cpu_seconds - start.cpu_seconds) / seconds;
            usage.system += (end.system_seconds - start.system_seconds) / seconds;
            for (id, thread) in &end.threads {
                let earlier = start.threads.get(id);
                let (cpu, switches) =
                    earlier.map_or((0.0, 0.0), |it| (it.cpu_seconds, it.context_switches));
                usage.context_switches += (thread.context_switches - switches) / seconds;
                usage.thread_cpu.push((thread.name.clone(), (thread.cpu_seconds - cpu) / seconds));
            }
        }
        usage
    }

    fn busiest_thread_share(&self) -> f64 {
        self.thread_cpu.iter().map(|(_, cpu)| cpu / self.cpu).fold(0.0, f64::max)
    }
}

#[derive(Serialize)]
pub struct Cost {
    /// The sum over all nodes.
    pub server_cpu_us_per_op: f64,
    /// The part of that sum which was spent in the kernel.
    server_system_us_per_op: f64,
    node_cpu_us_per_op: Vec<f64>,
    client_cpu_us_per_op: f64,
    context_switches_per_op: f64,
    /// On the node that used the most CPU.
    busiest_thread_share: f64,
    /// Shares of all nodes' CPU time, by thread name without numeric suffixes.
    thread_shares: BTreeMap<String, f64>,
    idle_share: f64,
}

impl Cost {
    pub fn between(before: &Sample, after: &Sample, ops_per_s: f64) -> Self {
        let nodes: Vec<_> =
            before.nodes.iter().zip(&after.nodes).map(|(a, b)| Usage::between(a, b)).collect();
        let cpu: f64 = nodes.iter().map(|node| node.cpu).sum();
        let switches: f64 = nodes.iter().map(|node| node.context_switches).sum();
        let mut thread_shares = BTreeMap::new();
        for (name, used) in nodes.iter().flat_map(|node| &node.thread_cpu) {
            let name = name.trim_end_matches(|c: char| !c.is_alphabetic());
            *thread_shares.entry(name.to_owned()).or_default() += used / cpu;
        }
        let busiest_node = nodes.iter().max_by(|a, b| a.cpu.total_cmp(&b.cpu));
        let us_per_op = |cores: f64| cores * 1e6 / ops_per_s;
        let (idle, total) = before.machine_ticks;
        Self {
            server_cpu_us_per_op: us_per_op(cpu),
            server_system_us_per_op: us_per_op(nodes.iter().map(|node| node.system).sum()),
            node_cpu_us_per_op: nodes.iter().map(|node| us_per_op(node.cpu)).collect(),
            client_cpu_us_per_op: us_per_op(Usage::between(&before.client, &after.client).cpu),
            context_switches_per_op: switches / ops_per_s,
            busiest_thread_share: busiest_node.map_or(0.0, Usage::busiest_thread_share),
            thread_shares,
            idle_share: (after.machine_ticks.0 - idle) / (after.machine_ticks.1 - total),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::procfs::Thread;

    fn sample(sampled_at: Instant, thread_cpu: &[f64]) -> Sample {
        let node = || {
            let threads = (0..).zip(thread_cpu).map(|(id, &cpu_seconds)| {
                let name = format!("engine-{id}");
                (id, Thread { name, cpu_seconds, context_switches: cpu_seconds * 100.0 })
            });
            let cpu_seconds: f64 = thread_cpu.iter().sum();
            let system_seconds = cpu_seconds / 4.0;
            let threads = threads.collect();
            BTreeMap::from([(1, Process { sampled_at, cpu_seconds, system_seconds, threads })])
        };
        Sample { nodes: vec![node(), node()], client: node(), machine_ticks: (0.0, 0.0) }
    }

    #[test]
    fn cost_sums_nodes_and_includes_new_threads() {
        let start = Instant::now();
        let after = sample(start + Duration::from_secs(2), &[6.5, 0.5]);
        let cost = Cost::between(&sample(start, &[5.0]), &after, 1000.0);
        assert_eq!((cost.server_cpu_us_per_op, cost.client_cpu_us_per_op), (2000.0, 1000.0));
        assert_eq!(cost.server_system_us_per_op, 500.0);
        assert_eq!((cost.context_switches_per_op, cost.busiest_thread_share), (0.2, 0.75));
        assert_eq!(cost.thread_shares, BTreeMap::from([("engine".to_owned(), 1.0)]));
    }
}
