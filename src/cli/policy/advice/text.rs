//! Writes the advice for a terminal, as one block for each route.
//!
//! A block has the route's counts and then its findings. Each finding says what happened, asks one
//! question, names the setting that follows from the answer, and links to the manual. The manual
//! and `--json` have the rest. A paragraph that several routes share stands once, with those
//! routes. Of the routes without a finding, only a few get a block.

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
    let items = Vec::from_iter(explained.iter().flat_map(Block::items));
    let mut text = String::new();
    for block in explained {
        text += &format!("\n{}", block.heading());
        text.extend(items.iter().filter(|it| it.route == block.route).map(|it| it.text(&items)));
    }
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

    fn items(&self) -> Vec<Item<'_>> {
        let codes = self.codes();
        let findings = self.counts.into_iter().flat_map(|view| {
            view.findings.iter().filter(|it| !is_explained(&it.code, view, &codes))
        });
        let findings = findings.map(|it| Item::of_finding(self.route, it));
        findings.chain(self.advice.iter().map(|it| Item::of_advice(self.route, it))).collect()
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

/// A finding or a piece of advice on one route.
struct Item<'a> {
    route: &'a str,
    happened: String,
    explanation: Explanation<'a>,
    to_copy: String,
}

#[derive(PartialEq)]
struct Explanation<'a> {
    cost: &'a str,
    remedy: &'a str,
    manual: &'a str,
}

impl<'a> Item<'a> {
    fn of_finding(route: &'a str, finding: &'a Finding) -> Self {
        let Finding { code, seen, cost, remedy, manual, .. } = finding;
        let explanation = Explanation { cost, remedy, manual };
        Self { route, happened: format!("{code}: {seen}."), explanation, to_copy: String::new() }
    }

    fn of_advice(route: &'a str, advice: &'a AdviceView) -> Self {
        let AdviceView { code, count, manual, entry, .. } = advice;
        let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
        Self {
            route,
            happened: format!("{code}, seen {times}: {}", entry.symptom),
            explanation: Explanation { cost: &entry.cost, remedy: &entry.remedy, manual },
            to_copy: to_copy(entry),
        }
    }

    /// What happened, the question, the setting and the link, each starting a line. Only the first
    /// route in `all` with this explanation has it in full.
    fn text(&self, all: &[Self]) -> String {
        let Self { route, happened, explanation, to_copy } = self;
        let alike = all.iter().filter(|other| other.explanation == *explanation);
        let mut routes = Vec::from_iter(alike.map(|other| other.route));
        routes.dedup();
        if routes[0] != *route {
            let text = format!("{happened} See {} above.", routes[0]);
            return format!("\n  -{}\n{to_copy}", wrap(&text, 3));
        }

        let Explanation { cost, remedy, manual } = explanation;
        let mut text = format!("\n  -{}\n", wrap(&format!("{happened} {cost}"), 3));
        let others = routes[1..].join(", ");
        let others = (!others.is_empty()).then(|| format!("This also applies to {others}."));
        let link = (!manual.is_empty()).then(|| format!("See {manual}"));
        let parts = remedy.split_inclusive("? ").map(str::trim_end);
        for part in parts.chain(others.as_deref()).chain(link.as_deref()) {
            text += &format!("   {}\n", wrap(part, 3));
        }
        text + to_copy
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraph_that_routes_share_stands_once_with_those_routes() {
        let advice = |route: &str, remedy: &str| {
            let entry = Entry { remedy: remedy.to_owned(), ..Entry::default() };
            AdviceView { route: route.to_owned(), entry, ..AdviceView::default() }
        };
        let advice = vec![
            advice("POST /a", "Do this."),
            advice("POST /b", "Do that."),
            advice("POST /c", "Do this."),
        ];
        let list = AdviceList {
            advice,
            routes: None,
            idle_money_routes: Vec::new(),
            uncounted_processes: 0,
        };

        let text = report(&list);
        for expected in
            ["Do this.", "Do that.", "This also applies to POST /c.", "See POST /a above."]
        {
            assert_eq!(text.matches(expected).count(), 1, "{expected}\n{text}");
        }
    }
}
