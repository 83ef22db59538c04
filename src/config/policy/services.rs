//! Reads `[[service]]` and assigns requests to services.
//!
//! The service is part of a record's name, as the prefix of its operation: `billing:POST /run`.
//! Selection therefore belongs to the replicated policy. A process file only supplies addresses.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::ops::Range;

use http::HeaderMap;
use http::header::HOST;

use crate::config::OperationSettings;
use crate::config::syntax::section::Section;
use crate::config::{Route, normalize_path};

const NAME_BYTES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 1024;

/// The selection rules of all services, most specific first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Services(Vec<Rule>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    service: String,
    /// A lowercase host, `*.suffix`, or `*` for any host.
    host: String,
    /// A path prefix without a trailing slash; empty for any path.
    path: String,
}

impl Rule {
    fn precedence(&self) -> (bool, usize, usize) {
        (!self.host.starts_with('*'), self.host.len(), self.path.len())
    }

    fn has_host(&self, host: &str) -> bool {
        self.host.strip_prefix('*').map_or(self.host == host, |suffix| host.ends_with(suffix))
    }

    fn has_path(&self, path: &str) -> bool {
        self.path.is_empty() || strip_path_prefix(path, &self.path).is_some()
    }
}

impl Services {
    /// Reports invalid services, which fails the whole policy, and returns the rest.
    pub(crate) fn read(root: &Section<'_>) -> Self {
        let mut rules: Vec<Rule> = Vec::new();
        for table in root.tables("service", "[[service]]", None).unwrap_or_default() {
            let service = table.require("name", name(&table, "name"));
            let (hosts, path) = (hosts(&table), prefix(&table, "path"));
            table.finish();
            if !table.has("hosts") && !table.has("path") {
                root.findings.error(&table.at, "missing", "a service needs \"hosts\" or \"path\"");
            }
            let Some(service) = service else { continue };
            if rules.iter().any(|rule| rule.service == service) {
                table.wrong_value("name", "is already used by another service");
            }
            for host in hosts {
                if let Some(other) = rules.iter().find(|it| it.host == host && it.path == path) {
                    let other = &other.service;
                    let message = format!("\"{service}\" and \"{other}\" both match {host}{path}");
                    root.findings.error(&table.at, "ambiguous-service", message);
                }
                rules.push(Rule { service: service.to_owned(), host, path: path.to_owned() });
            }
        }
        rules.sort_by_key(|it| (Reverse(it.precedence()), it.host.clone(), it.path.clone()));
        Self(rules)
    }

    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.0.iter().map(|rule| rule.service.as_str()).collect()
    }

    /// The service of a request, if any.
    pub(crate) fn select(&self, path: &str, headers: &HeaderMap) -> Option<&str> {
        if self.0.is_empty() {
            return None;
        }
        let host = request_host(headers);
        let path = normalize_path(path);
        let rule = self.0.iter().find(|rule| rule.has_host(&host) && rule.has_path(&path))?;
        Some(&rule.service)
    }

    /// Whether the service of a request for this path may depend on its host.
    pub(crate) fn selects_by_host(&self, path: &str) -> bool {
        self.0.iter().any(|rule| rule.host != "*" && rule.has_path(&normalize_path(path)))
    }

    /// Whether requests for these paths belong to different services on some host.
    pub(crate) fn separates(&self, one: &str, other: &str) -> bool {
        self.0.iter().any(|rule| rule.has_path(one) != rule.has_path(other))
    }

    /// Whether any service lists hosts.
    pub(crate) fn lists_hosts(&self) -> bool {
        self.0.iter().any(|rule| rule.host != "*")
    }

    /// Splits an operation name into its service, if it has one, and the rest.
    pub(crate) fn split<'n>(&self, name: &'n str) -> (Option<&str>, &'n str) {
        let (prefix, rest) = name.split_once(':').unwrap_or_default();
        let rule = self.0.iter().find(|rule| rule.service == prefix);
        rule.map_or((None, name), |rule| (Some(rule.service.as_str()), rest))
    }

    /// Rejects unknown services, and names under which two operations would share records.
    pub(crate) fn check(
        &self,
        root: &Section<'_>,
        all: &[(Range<usize>, Option<OperationSettings>)],
    ) {
        let all = || all.iter().filter_map(|(at, it)| Some((at, it.as_ref()?)));
        for (at, operation) in all() {
            if operation.reconcile.is_some() && operation.service.is_none() && !self.0.is_empty() {
                let message = "\"reconcile\" skips the records of named services; set \"service\"";
                root.findings.warn(at, "reconcile-without-service", message);
            }
            let shape = operation.route.as_ref().map(Route::shape);
            let is_taken = |name: &str| {
                all().any(|(_, it)| it.name == name && it.route.as_ref().map(Route::shape) != shape)
            };
            let (rule, message) = match (&operation.service, self.split(&operation.name)) {
                (Some(service), (None, _)) => {
                    ("unknown-service", format!("no [[service]] is named \"{service}\""))
                }
                (None, (Some(service), _)) => (
                    "ambiguous-name",
                    format!("the prefix \"{service}:\" is reserved for a service"),
                ),
                (Some(_), (Some(_), name)) if is_taken(name) => {
                    ("duplicate", format!("two operations are named \"{name}\""))
                }
                _ => continue,
            };
            root.findings.error(at, rule, message);
        }
    }
}

/// The name of an operation within a service.
pub(crate) fn qualify(service: Option<&str>, name: String) -> String {
    service.map(|service| format!("{service}:{name}")).unwrap_or(name)
}

/// The rest of `path`, if it starts with the whole segments of `prefix`.
pub(crate) fn strip_path_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
}

/// Reads a service name.
pub(crate) fn name<'a>(section: &Section<'a>, setting: &'static str) -> Option<&'a str> {
    let name = section.own_text(setting)?.value;
    if !is_label(name) || name.len() > NAME_BYTES_MAX {
        let message = format!("must be 1 to {NAME_BYTES_MAX} letters, digits, \"-\" or \"_\"");
        section.wrong_value(setting, &message);
        return None;
    }
    Some(name)
}

/// Reads a path prefix and removes its trailing slash. The default is empty.
pub(crate) fn prefix<'a>(section: &Section<'a>, setting: &'static str) -> &'a str {
    let path = section.text(setting).map_or("/", |text| text.value);
    if !is_prefix(path) {
        section.wrong_value(setting, "must be a literal path prefix such as \"/billing\"");
    }
    path.trim_end_matches('/')
}

pub(crate) fn is_prefix(path: &str) -> bool {
    let is_literal =
        |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()+,;=:@".contains(&byte);
    path.starts_with('/')
        && path.len() <= PREFIX_BYTES_MAX
        && path.bytes().all(is_literal)
        && !path.contains("//")
        && !path.contains("/:")
        && normalize_path(path) == path
}

fn hosts(table: &Section<'_>) -> BTreeSet<String> {
    let Some(texts) = table.text_or_texts("hosts") else { return ["*".to_owned()].into() };
    let hosts: BTreeSet<_> = texts.iter().map(|text| canonical_host(text.value)).collect();
    let is_valid = |host: &String| match host.strip_prefix('[').and_then(|it| it.strip_suffix(']'))
    {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label),
    };
    if hosts.is_empty() || !hosts.iter().all(is_valid) {
        let message = "must list hosts without a port, such as \"api.example\" or \"*.example\"";
        table.wrong_value("hosts", message);
    }
    hosts
}

/// A request's host in lowercase, without its port; empty if it has none.
pub(crate) fn request_host(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    canonical_host(without_port(host))
}

pub(crate) fn without_port(host: &str) -> &str {
    let with_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
    with_port.map_or(host, |(host, _port)| host)
}

pub(crate) fn canonical_host(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

fn is_label(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
}

#[cfg(test)]
mod tests;
