//! The lines of `oncegate cluster status` about the requests that have no outcome.
//!
//! Healthy nodes say nothing about these, and a count that failed must not pass for an empty queue.

use std::path::Path;
use std::time::Duration;

use protocol::next::Actor;
use serde_json::Map;

use crate::api::responses::{CauseGroup, ClusterView, StepGroups};
use crate::cli::admin_api::ApiArgs;
use crate::cli::ownership::quoted;
use crate::cli::response::decode;
use crate::telemetry::text::printable;

/// The server counts for two seconds at most, unless it waits for a shard.
const COUNT_TIMEOUT: Duration = Duration::from_secs(4);

const GROUPS_SHOWN: usize = 10;

pub(super) fn lines(api: &ApiArgs, status: &ClusterView<'_>) -> String {
    // A gateway may not have learnt the leaders yet.
    if status.node.is_some() && status.shards.iter().any(|shard| shard.leader.is_none()) {
        return "unfinished requests: unknown, because a shard has no leader\n".to_owned();
    }
    let response = api.get_within("/v1/admin/records/steps", &Map::new(), COUNT_TIMEOUT);
    match response.and_then(|response| decode(&response)) {
        Ok(counts) => of_counts(&counts),
        Err(_) => "unfinished requests: unknown, because the count has failed\n".to_owned(),
    }
}

fn of_counts(counts: &StepGroups) -> String {
    let total = counts.total();
    if total == 0 && !counts.partial {
        return "unfinished requests: none\n".to_owned();
    }

    let bound = if counts.partial { "at least " } else { "" };
    let mut lines = match counts.actors.get(Actor::Operator.name()) {
        Some(count) => {
            format!("OPERATOR NEEDED for {bound}{count} of {total} unfinished requests\n")
        }
        None => format!("unfinished requests: {bound}{total}\n"),
    };

    let shown = &counts.causes[..counts.causes.len().min(GROUPS_SHOWN)];
    lines.extend(shown.iter().map(group_lines));
    let rest = total.saturating_sub(shown.iter().map(|group| group.requests).sum());
    if rest > 0 {
        lines += &format!("{rest:>6}  others; see `oncegate records list`\n");
    }
    lines
}

fn group_lines(group: &CauseGroup) -> String {
    let CauseGroup { route, actor, requests, since, until, .. } = group;
    let mut subject = Vec::from_iter([route.clone()].into_iter().chain(group.cause.clone()));
    subject.extend(group.upstream_status.map(|status| format!("status {status}")));
    let period =
        if since == until { format!("at {since}") } else { format!("from {since} to {until}") };

    let mut lines = vec![
        format!("{requests:>6}  {}; next: {actor}", subject.join(", ")),
        format!("        {period}"),
    ];
    if group.needs_operator() {
        lines.push(format!("        {}", list_command(group)));
    }
    lines.iter().map(|line| format!("{}\n", printable(line))).collect()
}

/// The command that lists a group. A client chooses the name of an unlisted operation.
fn list_command(group: &CauseGroup) -> String {
    let mut command = "oncegate records list --next operator".to_owned();
    for (flag, value) in [("operation", &group.operation), ("cause", &group.cause)] {
        command.extend(value.as_ref().map(|it| format!(" --{flag}={}", quoted(Path::new(it)))));
    }
    command
}
