//! Writes the advice for a terminal, as one block for each route.
//!
//! A block has the route's counts and then its findings. Each finding says what happened, asks one
//! question, names the setting that follows from the answer, and links to the manual. The manual
//! and `--json` have the rest. Of the routes without a finding, only a few get a block.

use std::collections::BTreeMap;

use super::overlaps::is_explained;
use crate::advice::{Entry, Finding};
use crate::api::responses::{AdviceList, AdviceView, RouteView};
use crate::cli::output::wrap;
use crate::telemetry::text::printable;

/// How many routes have their findings in full. A scanner's paths would otherwise fill the screen.
const EXPLAINED_ROUTES_MAX: usize = 20;

/// How many more routes get one line, with the codes of their findings.
const NAMED_ROUTES_MAX: usize = 30;

/// How many routes without a finding have their counts. The report puts money routes first.
const QUIET_ROUTES_MAX: usize = 10;

/// One route, with all that the report has about it.
pub(in crate::cli) struct Block<'a> {
    pub(in crate::cli) route: &'a str,
    /// `None` from a node whose release does not count requests.
    counts: Option<&'a RouteView>,
    advice: Vec<&'a AdviceView>,
}

/// The routes in the order of the report, which puts those that need attention first.
pub(in crate::cli) fn blocks(list: &AdviceList) -> Vec<Block<'_>> {
    let counted = list.idle_money_routes.iter().chain(list.routes.iter().flatten());

    let mut blocks = Vec::from_iter(counted.map(|view| Block {
        route: &view.route,
        counts: Some(view),
        advice: Vec::new(),
    }));

    for advice in &list.advice {
        match blocks.iter_mut().find(|block| block.route == advice.route) {
            Some(block) => block.advice.push(advice),
            None => blocks.push(Block { route: &advice.route, counts: None, advice: vec![advice] }),
        }
    }
    // A money route without requests follows the routes on which something has happened.
    blocks.sort_by_key(|block| (!block.needs_attention(), block.is_idle()));
    blocks
}

/// The whole report.
pub(in crate::cli) fn report(list: &AdviceList) -> String {
    let blocks = blocks(list);
    let summary = summary(list, &blocks);
    let (quiet, flagged): (Vec<_>, Vec<_>) = blocks.into_iter().partition(Block::is_quiet);
    summary + &in_full(&flagged) + &in_brief(&quiet)
}

/// The text of these blocks, each after an empty line.
pub(in crate::cli) fn in_full(blocks: &[Block<'_>]) -> String {
    let (explained, rest) = blocks.split_at(blocks.len().min(EXPLAINED_ROUTES_MAX));
    let explained = explained.iter().map(|it| format!("\n{}{}", it.heading(), it.findings()));
    let mut text = String::from_iter(explained);
    if rest.is_empty() {
        return text;
    }

    text += &format!("\n--json explains the findings of {}:\n", plural_more(rest.len()));
    for block in rest.iter().take(NAMED_ROUTES_MAX) {
        let line = format!("{} {}: {}", block.mark(), block.route, block.codes().join(", "));
        text += &format!("{}\n", printable(&line));
    }
    if rest.len() > NAMED_ROUTES_MAX {
        text += &format!("  and {}\n", plural_more(rest.len() - NAMED_ROUTES_MAX));
    }
    text
}

/// The counts of the first few of these blocks, which have no findings, and a sum of the others.
fn in_brief(blocks: &[Block<'_>]) -> String {
    let (shown, rest) = blocks.split_at(blocks.len().min(QUIET_ROUTES_MAX));
    let mut text = String::from_iter(shown.iter().map(|block| format!("\n{}", block.heading())));
    if !rest.is_empty() {
        let views = rest.iter().filter_map(|block| block.counts);
        let requests = views.map(|view| view.requests).fold(0, u64::saturating_add);
        text += &format!(
            "\nNothing needs attention in {} to {}. --json lists them.\n",
            plural(requests, "request"),
            plural_more(rest.len())
        );
    }
    text
}

fn plural_more(routes: usize) -> String {
    plural(routes as u64, "more route")
}

fn summary(list: &AdviceList, blocks: &[Block<'_>]) -> String {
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

    let has_questions = blocks.iter().any(|block| !block.codes().is_empty());
    text + &match blocks.iter().filter(|block| block.needs_attention()).count() {
        0 if has_questions => {
            "No route is marked, but questions from before its last change are open.\n".to_owned()
        }
        0 if routes.is_empty() => String::new(),
        0 => "Nothing in these requests needs attention.\n".to_owned(),
        1 => "1 route needs attention (!).\n".to_owned(),
        count => format!("{count} routes need attention (!).\n"),
    }
}

impl Block<'_> {
    /// The codes of its findings and its advice.
    pub(in crate::cli) fn codes(&self) -> Vec<&str> {
        let findings = self.counts.into_iter().flat_map(|view| &view.findings);
        let advice = self.advice.iter().map(|advice| advice.code.as_str());
        findings.map(|finding| finding.code.as_str()).chain(advice).collect()
    }

    /// Whether the route has had no request.
    pub(in crate::cli) fn is_idle(&self) -> bool {
        self.counts.is_some_and(|view| view.requests == 0) && self.advice.is_empty()
    }

    fn needs_attention(&self) -> bool {
        self.counts.is_none_or(|view| view.needs_attention)
    }

    fn is_quiet(&self) -> bool {
        !self.needs_attention() && self.codes().is_empty()
    }

    fn mark(&self) -> char {
        if self.needs_attention() { '!' } else { ' ' }
    }

    /// The route and its counts.
    fn heading(&self) -> String {
        let mut heading = format!("{} {}", self.mark(), self.route);
        let Some(view) = self.counts else { return format!("{}\n", printable(&heading)) };

        let notes =
            [view.name.as_deref(), view.money.then_some("money"), view.shadow.then_some("shadow")];
        let notes = Vec::from_iter(notes.into_iter().flatten());
        if !notes.is_empty() {
            heading += &format!(" ({})", notes.join(", "));
        }
        format!("{}\n{}", printable(&heading), paragraph(&counts(view)))
    }

    fn findings(&self) -> String {
        let mut text = String::new();
        if let Some(view) = self.counts {
            let codes = self.codes();
            let open = view.findings.iter().filter(|it| !is_explained(&it.code, view, &codes));
            text.extend(open.map(finding));
        }
        text.extend(self.advice.iter().copied().map(advice));
        text
    }
}

fn counts(view: &RouteView) -> String {
    let mut text = plural(view.requests, "request");
    // It rounds down, so that 100% means every request.
    if let Some(share) = view.keyed.saturating_mul(100).checked_div(view.requests) {
        let executions = plural(view.executions, "execution");
        text += &format!(", {share}% with a key, {executions}, {}", plural(view.replays, "replay"));
    }

    let counted = |counts: &BTreeMap<String, u64>| {
        Vec::from_iter(counts.iter().map(|(name, count)| format!("{name} ({count})")))
    };
    let predicted_replays = view.predicted_replays;
    let replayed = (predicted_replays > 0).then(|| plural(predicted_replays, "request"));
    let (stored, left_out) = match view.shadow {
        true => ("Enforcement would have stored", "Its replays would have lacked"),
        false => ("Stored errors", "Left out of replays"),
    };
    for (label, items) in [
        ("Refused", counted(&view.refusals)),
        ("Enforcement would have replayed", Vec::from_iter(replayed)),
        ("Enforcement would have refused", counted(&view.predicted_refusals)),
        (stored, counted(&view.stored_errors)),
        (left_out, view.omitted_headers.clone()),
    ] {
        if !items.is_empty() {
            text += &format!(". {label}: {}", items.join(", "));
        }
    }
    if view.route.contains("PUT /") || view.route.contains("DELETE /") {
        text += ". A PUT or DELETE is never protected";
    }
    text + "."
}

fn finding(Finding { code, seen, cost, remedy, manual, .. }: &Finding) -> String {
    item(&format!("{code}: {seen}. {cost}"), remedy, manual)
}

fn advice(AdviceView { code, count, manual, entry, .. }: &AdviceView) -> String {
    let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
    let happened = format!("{code}, seen {times}: {} {}", entry.symptom, entry.cost);
    item(&happened, &entry.remedy, manual) + &to_copy(entry)
}

/// What happened, the question, the setting and the link, each starting a line.
fn item(happened: &str, remedy: &str, manual: &str) -> String {
    let mut text = format!("\n  -{}\n", wrap(happened, 3));
    let link = (!manual.is_empty()).then(|| format!("See {manual}"));
    for part in remedy.split_inclusive("? ").map(str::trim_end).chain(link.as_deref()) {
        text += &format!("   {}\n", wrap(part, 3));
    }
    text
}

/// The lines and the commands of an entry.
pub(in crate::cli) fn to_copy(entry: &Entry) -> String {
    let indented = |block: &String| {
        String::from_iter(block.lines().map(|line| format!("      {}\n", printable(line))))
    };
    let commands = entry.commands.as_ref().map(|commands| {
        let introduction = "After the fix, these commands release the keys that never ran. Keep \
            them, because this finding then disappears:";
        format!("   {}\n{}", wrap(introduction, 3), indented(commands))
    });
    entry.lines.iter().map(indented).chain(commands).collect()
}

pub(in crate::cli) fn paragraph(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" {}\n", wrap(text, 1)) }
}

fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
