//! The terms as Markdown, for the documentation of an API.
//!
//! The page states the most common terms once, and then only what differs on other routes.

use super::wording::{self, Rows, code};
use super::{OperationTerms, PublishedTerms};
use crate::problem::{Code, PAGES};

const UNLISTED: &str = "Every route that this page does not name";

/// The one `key-reused` after which a new key may repeat the request.
const OTHER_CREDENTIAL: &str = "\nSend a retry with the same token or session cookie as its first \
    request, and to the same account.\nOtherwise it may get `key-reused` with the cause \
    `other-credential` or `other-context`.\n**The request may then have run,** so look up its \
    result before you use a new key.\n";

/// `retryable` is false for this error, but a released request runs only if its client returns.
const INDETERMINATE: &str = "\nAfter `outcome-indeterminate`, keep the key, and send the same \
    request again later, for example every\nfew minutes. Once the outcome is determined, that \
    retry gets the result. If the first request had no\neffect, **only your retry runs it.** If \
    the error has `expires_in_ms`, stop before that time has passed\nand look up the result, \
    because a later retry would run in any case.\n";

/// Routes that have the same terms.
struct Group {
    routes: Vec<String>,
    rows: Rows,
}

impl PublishedTerms {
    /// Renders the terms as a Markdown page.
    pub fn to_markdown(&self) -> String {
        let mut page = format!(
            "# Idempotency\n\n\
             Send a unique idempotency key with each request, and the same key with its retries. \
             A retry\nof a completed request gets the stored response, and does not run again. \
             Keys apply to {}\nrequests only.\n",
            self.methods.join(" and ")
        );
        if let Some(bytes) = self.max_request_body_bytes {
            let limit = wording::size(bytes);
            page += &format!("\nThe body of a request with a key is limited to {limit}.\n");
        }
        if let Some(bytes) = self.max_searched_body_bytes {
            let limit = wording::size(bytes);
            page += &format!("If the request has no key header, the limit is {limit}.\n");
        }

        let groups = self.groups();
        if let Some((common, others)) = groups.split_first() {
            page += &format!("\n## Terms\n\nThese terms apply to:\n\n{}", list(&common.routes));
            page += "\n| Topic | Rule |\n|---|---|\n";
            for (topic, rule) in &common.rows {
                page += &format!("| {topic} | {} |\n", rule.replace('|', "\\|"));
            }
            if !others.is_empty() {
                page += "\n## Routes with other terms\n\nThe terms above apply to these routes \
                         too, with the following differences.\n";
                page.extend(others.iter().map(|group| differences(group, &common.rows)));
            }
        }
        page += &self.unprotected();
        if !groups.is_empty() {
            page += &self.errors();
            page += if self.compares_credentials { OTHER_CREDENTIAL } else { "" };
        }
        page
    }

    /// The terms of unlisted routes come first, or else those of the most routes.
    fn groups(&self) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        for operation in self.operations.iter().chain(&self.unlisted) {
            let route = match (&operation.method, &operation.path) {
                (Some(method), Some(path)) => code(&format!("{method} {path}")),
                _ => UNLISTED.to_owned(),
            };
            let rows = wording::rows(operation);
            match groups.iter_mut().find(|group| group.rows == rows) {
                Some(group) => group.routes.push(route),
                None => groups.push(Group { routes: vec![route], rows }),
            }
        }
        groups.sort_by_key(|group| {
            let has_unlisted = group.routes.iter().any(|route| route == UNLISTED);
            std::cmp::Reverse((has_unlisted, group.routes.len()))
        });
        groups
    }

    fn unprotected(&self) -> String {
        let mut routes: Vec<_> = self.not_honoured.routes.iter().map(|it| code(it)).collect();
        if let Some(marker) = self.not_honoured.unlisted_marker {
            routes.push(format!("{UNLISTED}; its response includes {}", code(marker)));
        }
        if routes.is_empty() {
            return String::new();
        }
        format!(
            "\n## Routes that ignore keys\n\nA retry runs again on these routes:\n\n{}",
            list(&routes)
        )
    }

    /// The errors that a client of these routes can get, with their retry guidance.
    fn errors(&self) -> String {
        let operations = self.operations.iter().chain(&self.unlisted);
        let mut refusals: Vec<_> = operations.flat_map(OperationTerms::refusals).collect();
        refusals.extend([(400, vec![Code::InvalidRequest]), (500, vec![Code::Internal])]);
        let mut rows = Vec::new();
        for (status, codes) in refusals {
            rows.extend(codes.into_iter().map(|problem| {
                let again = match problem {
                    Code::OutcomeIndeterminate => "later",
                    _ if problem.retryable() => "yes",
                    _ => "no",
                };
                let executed = problem.executed().as_str();
                let (name, title) = (code(problem.name()), problem.title());
                format!("| {status} | {name} | {title} | {again} | {executed} |\n")
            }));
        }
        rows.sort();
        rows.dedup();
        format!(
            "\n## Errors\n\nThe API explains each code at `{PAGES}CODE`.\n\n\
             | Status | Code | Meaning | Send the same request again? | Did it run? |\n\
             |---|---|---|---|---|\n{}{INDETERMINATE}",
            rows.concat()
        )
    }
}

fn differences(group: &Group, common: &Rows) -> String {
    let mut text = match &group.routes[..] {
        [route] => format!("\n### {route}\n\n"),
        routes => format!(
            "\n### {} and others\n\nThese are the routes: {}.\n\n",
            routes[0],
            routes.join(", ")
        ),
    };
    for (topic, rule) in group.rows.iter().filter(|row| !common.contains(row)) {
        text += &format!("- **{topic}.** {rule}\n");
    }
    let is_absent = |topic: &str| !group.rows.iter().any(|(own, _)| *own == topic);
    for (topic, _) in common.iter().filter(|(topic, _)| is_absent(topic)) {
        text += &format!("- **{topic}.** The rule in the table above does not apply here.\n");
    }
    text
}

fn list(items: &[String]) -> String {
    items.iter().map(|item| format!("- {item}\n")).collect()
}
