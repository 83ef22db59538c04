//! A request as the table writes it, which is often as a change to another.

use serde::Deserialize;

use super::placeholders;
use crate::support::verdicts::Request;

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Draft {
    method: Option<String>,
    target: Option<String>,
    /// Lines, which replace all inherited lines of their names.
    #[serde(default)]
    headers: Vec<String>,
    /// The names of inherited headers to leave out.
    #[serde(default)]
    without: Vec<String>,
    body: Option<String>,
    /// Whom the application takes the sender for. It is empty for a guest.
    user: Option<String>,
}

/// The name and the value of a header line.
pub(super) fn split_line(line: &str) -> (&str, &str) {
    let (name, value) = line.split_once(':').unwrap_or_else(|| panic!("{line:?} is no header"));
    (name, value.trim())
}

impl Draft {
    pub(super) fn changed_by(&self, change: &Self) -> Result<Self, String> {
        let has_name = |line: &str, name: &str| split_line(line).0.eq_ignore_ascii_case(name);
        let is_inherited = |name: &str| self.headers.iter().any(|line| has_name(line, name));
        if let Some(name) = change.without.iter().find(|name| !is_inherited(name)) {
            return Err(format!("there is no header {name:?} to leave out"));
        }

        let replaced = change.headers.iter().map(|line| split_line(line).0);
        let dropped = Vec::from_iter(replaced.chain(change.without.iter().map(String::as_str)));
        let kept = self.headers.iter().filter(|line| !dropped.iter().any(|it| has_name(line, it)));
        Ok(Self {
            method: change.method.clone().or_else(|| self.method.clone()),
            target: change.target.clone().or_else(|| self.target.clone()),
            headers: kept.chain(&change.headers).cloned().collect(),
            without: Vec::new(),
            body: change.body.clone().or_else(|| self.body.clone()),
            user: change.user.clone().or_else(|| self.user.clone()),
        })
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.user.as_deref().filter(|user| !user.is_empty())
    }

    pub(super) fn method(&self) -> &str {
        self.method.as_deref().unwrap_or("POST")
    }

    /// A recorded `Content-Length` is left out, because placeholders change the body's length.
    pub(super) fn with_key(&self, key: &str) -> Request {
        let fill = |text: &str| placeholders::fill(&text.replace("$KEY", key));
        let lines = self.headers.iter().map(|line| split_line(line));
        let lines = lines.filter(|(name, _)| !name.eq_ignore_ascii_case("content-length"));
        Request {
            method: self.method().parse().unwrap(),
            target: fill(self.target.as_deref().expect("a request has a target")),
            headers: lines.map(|(name, value)| (name.to_owned(), fill(value))).collect(),
            body: fill(self.body.as_deref().unwrap_or_default()),
        }
    }
}
