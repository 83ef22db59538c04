//! Writes the report by route and its advice for a terminal.

use std::collections::BTreeMap;

use crate::api::responses::{AdviceList, AdviceView, RouteView};
use crate::cli::output::wrap;
use crate::service::advice::{Entry, Finding};
use crate::telemetry::text::printable;

const COLUMNS: [&str; 8] = [
    "  ROUTE",
    "REQUESTS",
    "WITH KEY",
    "EXECUTIONS",
    "REPLAYS",
    "REFUSALS",
    "STORED ERRORS",
    "LEFT OUT OF REPLAYS",
];

/// How many routes a kind of finding names. A scanner's paths would otherwise bury the other kinds.
const ROUTES_PER_FINDING: usize = 12;

const STRANGERS: &str =
    "Anyone can send a request, so ignore the routes and headers that your clients do not use.\n";

/// What was seen, and in how many requests.
pub(in crate::cli) fn table(list: &AdviceList) -> String {
    let Some(routes) = &list.routes else {
        return "This node's release does not count requests by route.\n".to_owned();
    };
    let requests = routes.iter().map(|route| route.requests).fold(0, u64::saturating_add);
    let mut text = format!(
        "Seen in the last day at most: {} to {}. Reads are not counted.\n",
        plural(requests, "request"),
        plural(routes.len() as u64, "route")
    );
    if list.uncounted_processes > 0 {
        let processes = list.uncounted_processes;
        text += &format!("Processes of an earlier release count none ({processes}).\n");
    }
    if routes.is_empty() {
        return text;
    }

    let rows =
        Vec::from_iter([COLUMNS.map(str::to_owned)].into_iter().chain(routes.iter().map(row)));
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.max().unwrap_or(0)
    });
    text += "\n";
    for row in &rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  "));
        text.extend([String::from_iter(cells).trim_end(), "\n"]);
    }

    let is_unprotectable =
        |route: &RouteView| route.route.contains("PUT /") || route.route.contains("DELETE /");
    if routes.iter().any(is_unprotectable) {
        text += "\nA PUT or DELETE is never protected, so each of its retries runs again.\n";
    }

    let has_questions =
        !list.advice.is_empty() || routes.iter().any(|route| !route.findings.is_empty());
    text + &match routes.iter().filter(|route| route.needs_attention).count() {
        0 if has_questions => {
            "\nNo route is marked, but questions from before its last change are open.\n".to_owned()
        }
        0 => "\nNothing in these requests needs attention.\n".to_owned(),
        1 => format!("\n1 route needs attention (!).\n{STRANGERS}"),
        count => format!("\n{count} routes need attention (!).\n{STRANGERS}"),
    }
}

fn row(route: &RouteView) -> [String; COLUMNS.len()] {
    let mark = if route.needs_attention { '!' } else { ' ' };
    let notes = [route.money.then_some("money"), route.shadow.then_some("shadow")];
    let notes =
        Vec::from_iter(route.name.as_deref().into_iter().chain(notes.into_iter().flatten()));
    let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join(", ")) };

    // It rounds down, so that 100% means every request.
    let share = route.keyed.saturating_mul(100).checked_div(route.requests);
    let counted = |counts: &BTreeMap<String, u64>| {
        listed(counts.iter().map(|(name, count)| format!("{name} ({count})")))
    };
    let cells = [
        format!("{mark} {}{notes}", route.route),
        route.requests.to_string(),
        share.map_or_else(|| "-".to_owned(), |share| format!("{share}%")),
        route.executions.to_string(),
        route.replays.to_string(),
        counted(&route.refusals),
        counted(&route.stored_errors),
        listed(route.omitted_headers.iter().cloned()),
    ];
    cells.map(|cell| printable(&cell).into_owned())
}

/// Each kind of finding with its routes, and with its meaning if it `is_new`.
pub(in crate::cli) fn findings(list: &AdviceList, mut is_new: impl FnMut(&str) -> bool) -> String {
    let routes = list.routes.iter().flatten();
    let all = routes.flat_map(|route| route.findings.iter().map(move |finding| (route, finding)));

    let mut text = String::new();
    for group in grouped(all, |(_, one), (_, other)| one.meaning == other.meaning) {
        text += "\n";
        for (route, Finding { code, seen, .. }) in group.iter().take(ROUTES_PER_FINDING) {
            text += &format!("{}\n", printable(&format!("{}: {code}: {seen}", route.route)));
        }
        if group.len() > ROUTES_PER_FINDING {
            text += &format!("and {} more, which --json lists\n", group.len() - ROUTES_PER_FINDING);
        }
        let meaning = &group[0].1.meaning;
        if is_new(meaning) {
            text += &paragraph(meaning);
        }
    }
    text
}

/// The entries, with each explanation and each line once for all their routes.
pub(super) fn advice(list: &AdviceList) -> String {
    let is_alike = |one: &&AdviceView, other: &&AdviceView| {
        one.entry.remedy == other.entry.remedy && one.entry.condition == other.entry.condition
    };

    let mut text = String::new();
    for group in grouped(list.advice.iter(), is_alike) {
        let first = &group[0].entry;
        let shares_symptom = group.iter().all(|advice| advice.entry.symptom == first.symptom);
        let shares_cost = group.iter().all(|advice| advice.entry.cost == first.cost);
        let parts = |entry: &Entry, is_shared: bool| {
            let parts = [(&entry.symptom, shares_symptom), (&entry.cost, shares_cost)];
            let wanted = parts.into_iter().filter(|(_, shares)| *shares == is_shared);
            Vec::from_iter(wanted.map(|(part, _)| part.clone()))
        };

        text += "\n";
        for AdviceView { route, code, count, last_seen_at, entry, .. } in &group {
            let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
            let heading = format!("{route}: {code}, seen {times}, last at {last_seen_at}");
            text +=
                &format!("{}\n{}", printable(&heading), paragraph(&parts(entry, false).join(" ")));
        }

        let mut shared = parts(first, true);
        shared.extend([first.remedy.clone(), first.condition.clone()]);
        text += &paragraph(&shared.join(" "));
        let blocks = group.iter().map(|advice| to_copy(&advice.entry));
        text.extend(grouped(blocks, String::eq).into_iter().map(|mut same| same.remove(0)));
    }
    text
}

/// The lines and the commands of an entry.
pub(in crate::cli) fn to_copy(entry: &Entry) -> String {
    let indented = |block: &String| {
        String::from_iter(block.lines().map(|line| format!("      {}\n", printable(line))))
    };
    let commands = entry.commands.as_ref().map(|commands| {
        let introduction = "Once the cause is cured, an operator can free the keys that never ran. \
            Keep these commands, because this advice then ends:";
        paragraph(introduction) + &indented(commands)
    });
    entry.lines.iter().map(indented).chain(commands).collect()
}

pub(in crate::cli) fn paragraph(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" {}\n", wrap(text, 1)) }
}

/// The groups are in the order of their first items.
fn grouped<T>(items: impl Iterator<Item = T>, is_alike: impl Fn(&T, &T) -> bool) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| is_alike(&group[0], &item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}

fn listed(items: impl Iterator<Item = String>) -> String {
    let text = Vec::from_iter(items).join(", ");
    if text.is_empty() { "-".to_owned() } else { text }
}

fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
