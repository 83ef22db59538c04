//! The lines of `oncegate cluster status` about the resources of each process.

use bytesize::ByteSize;

use crate::api::responses::{HolderView, ResourceView};
use crate::telemetry::text::printable;

/// One line for each process, and one for each resource that is half full or has refused.
pub(super) fn lines(resources: &[ResourceView]) -> String {
    let mut lines = Vec::new();
    for of_process in resources.chunk_by(|left, right| left.process == right.process) {
        let uses = Vec::from_iter(of_process.iter().filter_map(usage));
        lines.push(format!("resources of {}: {}", of_process[0].process, uses.join(", ")));
        lines.extend(of_process.iter().filter_map(shortage));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

fn usage(view: &ResourceView) -> Option<String> {
    Some(format!("{} {} of {}", view.resource, amount(view, view.used?), amount(view, view.limit?)))
}

fn shortage(view: &ResourceView) -> Option<String> {
    let ResourceView { process, resource, recent_refusals, .. } = view;
    let mut line = match recent_refusals {
        0 if view.used? <= view.limit? / 2 => return None,
        0 => format!("warning: {process} uses over half of its {resource}"),
        count => format!("REFUSED for {resource} at {process}: {count} in the last minute"),
    };

    for holder in view.routes.iter().chain(view.tenants.first()) {
        line += &format!("; {} held by {}", amount(view, holder.amount), name(holder));
    }
    Some(line)
}

fn name(holder: &HolderView) -> String {
    let tenant = match holder.tenant.as_str() {
        "" => "unidentified callers".to_owned(),
        tenant => format!("tenant {tenant}"),
    };
    match holder.operation.as_deref() {
        None => format!("{tenant} in all"),
        Some("") => format!("unlisted routes of {tenant}"),
        Some(operation) => format!("{operation} of {tenant}"),
    }
}

fn amount(view: &ResourceView, amount: u64) -> String {
    match view.resource.as_str() {
        "body_memory" | "memory_limit" | "link" | "disk" => ByteSize::b(amount).to_string(),
        _ => amount.to_string(),
    }
}
