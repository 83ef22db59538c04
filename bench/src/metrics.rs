//! Reads oncegate's counters from /metrics.

use anyhow::{Result, ensure};
use hyper::Request;
use hyper::body::Bytes;

use crate::http::{Connection, unexpected};

/// Sums over all nodes, or `None` if no node has the metric.
pub struct NodeCounters {
    pub fsyncs: Option<f64>,
    pub entries: Option<f64>,
    pub disk_reads: Option<f64>,
    pub indeterminate: Option<f64>,
}

pub async fn scrape(endpoints: &[String]) -> Result<NodeCounters> {
    let mut text = String::new();
    for endpoint in endpoints {
        let mut connection = Connection::open(endpoint).await?;
        let response = connection.send(Request::get("/metrics"), Bytes::new()).await?;
        ensure!(response.status().is_success(), unexpected(&response));
        text.push_str(str::from_utf8(response.body())?);
    }
    Ok(NodeCounters {
        fsyncs: sum(&text, "oncegate_wal_fsync_seconds_count"),
        entries: sum(&text, "oncegate_entry_commands_count"),
        disk_reads: sum(&text, "oncegate_store_disk_reads_total"),
        indeterminate: sum(&text, "oncegate_indeterminate_transitions_total"),
    })
}

fn sum(text: &str, metric: &str) -> Option<f64> {
    text.lines()
        .filter(|line| line.split([' ', '{']).next() == Some(metric))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .reduce(|a, b| a + b)
}
