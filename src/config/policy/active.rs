//! Reads the active policy, which another release or machine may have accepted.
//!
//! What cannot be read is disabled, never guessed: a default in its place could rename keys or
//! leave a route unprotected. Everything else is served, including revocations.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use http::{HeaderName, Method};
use protocol::record::Retention;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::route::RequestPath;
use crate::config::route::parse_unlisted;
use crate::config::syntax::diagnostic::{Diagnostic, Diagnostics, Severity, Validation};
use crate::config::syntax::section::Section;
use crate::config::{Policy, Route};
use crate::problem::Problem;

/// The requests that a process rejects because it cannot read their part of the policy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disabled {
    /// Unreadable operations, by name and route.
    operations: Vec<(String, Route)>,
    /// An unreadable setting may apply to any operation.
    all_operations: bool,
    /// The headers that must not reach the upstream are unknown.
    passthrough: bool,
    /// A tenant is unreadable, so a caller that seems unlisted may have a home or an API key.
    pub(crate) tenants: bool,
    /// The tenant headers of unreadable operations; callers still must not set them.
    tenant_headers: Vec<HeaderName>,
}

impl Policy {
    /// Reads as much as possible of a text that [`Policy::parse_accepted`] rejects.
    pub(crate) fn parse_partially(file: &Path, text: &str) -> Self {
        let mut disabled = Disabled::default();
        let mut table = match DeTable::parse(text) {
            Ok(table) => table.into_inner(),
            Err(_) => disabled.everything(),
        };
        super::route_lists::expand(&mut table);
        let mut previous = BTreeSet::new();
        loop {
            let diagnostics = Diagnostics::new(file, text).with(Validation::Accepted);
            let root = Section::new(&diagnostics, "the policy", 0..0, &table, None);
            let (policy, errors) = (super::read(&root, &[]), diagnostics.error_offsets());
            match policy {
                Some(mut policy) if errors.is_empty() => {
                    policy.tenant_headers.append(&mut disabled.tenant_headers);
                    // The unreadable part may be a longer retention.
                    return Self { disabled, audit_retention: Retention::Forever, ..policy };
                }
                // The errors belong to no part that could be removed. An empty policy is valid.
                _ if errors == previous => table = disabled.everything(),
                _ => {
                    let readable = table.into_iter().filter_map(|(key, mut value)| {
                        disabled.keeps(&key, &mut value, &errors).then_some((key, value))
                    });
                    table = readable.collect();
                }
            }
            previous = errors;
        }
    }
}

impl Disabled {
    /// Whether no key can be claimed.
    pub(crate) fn all_operations(&self) -> bool {
        self.all_operations
    }

    /// Rejects a gateway request whose settings are unreadable.
    pub(crate) fn check_request(&self, method: &Method, path: &str) -> Result<(), Problem> {
        let path = LazyCell::new(|| RequestPath::new(path));
        let matches = |(_, route): &(_, Route)| route.may_be_of(method, &path);
        reject_if(
            self.passthrough
                || (self.all_operations && !method.is_safe())
                || self.operations.iter().any(matches),
        )
    }

    /// Rejects an API call for an operation whose settings are unreadable.
    pub(crate) fn check_operation(&self, name: &str) -> Result<(), Problem> {
        // The name may start with a service.
        name.split_once(':').map_or(Ok(()), |(_, name)| self.check_name(name))?;
        self.check_name(name)
    }

    fn check_name(&self, name: &str) -> Result<(), Problem> {
        reject_if(self.all_operations || self.operations.iter().any(|(known, _)| known == name))?;
        parse_unlisted(name).map_or(Ok(()), |(method, path)| self.check_request(&method, path))
    }

    /// Disables all requests, and returns the table of an empty policy.
    fn everything<'a>(&mut self) -> DeTable<'a> {
        (self.all_operations, self.passthrough) = (true, true);
        DeTable::new()
    }

    /// Removes the unreadable items of a top-level setting. Returns whether the setting stays.
    fn keeps(
        &mut self,
        key: &Spanned<impl AsRef<str>>,
        value: &mut Spanned<DeValue<'_>>,
        errors: &BTreeSet<usize>,
    ) -> bool {
        let name = key.get_ref().as_ref();
        if let ("tenant" | "admin" | "operation", DeValue::Array(items)) = (name, value.get_mut()) {
            let (unreadable, readable): (Vec<_>, Vec<_>) =
                items.iter().cloned().partition(|item| has_error(item, errors));
            self.tenants |= name == "tenant" && !unreadable.is_empty();
            if name == "operation" {
                for item in &unreadable {
                    self.add_operation(item.get_ref());
                }
            }
            *items = readable.into_iter().collect();
            return true;
        }
        if !errors.contains(&key.span().start) && !has_error(value, errors) {
            return true;
        }
        self.all_operations |= !matches!(name, "cors" | "rate_limit" | "admin" | "sso" | "audit");
        self.passthrough |= matches!(name, "auth" | "operation" | "service")
            || value.get_ref().get("forward").is_some();
        false
    }

    fn add_operation(&mut self, operation: &DeValue<'_>) {
        let text = |name: &str| operation.get(name)?.get_ref().as_str();
        let route = text("match").and_then(|matched| Route::parse(matched).ok());
        // Its other routes and names must not pass for unlisted ones.
        self.all_operations |= operation.get("aliases").or(operation.get("former_names")).is_some();
        match text("name").or(text("match")).zip(route) {
            Some((name, route)) => self.operations.push((name.to_owned(), route)),
            None => self.all_operations = true,
        }
        let header = operation.get("forward").and_then(|it| it.get_ref().get("tenant_header"));
        match header.map(|header| header.get_ref().as_str().unwrap_or_default().parse()) {
            Some(Ok(header)) => self.tenant_headers.push(header),
            Some(Err(_)) => (self.all_operations, self.passthrough) = (true, true),
            None => {}
        }
    }
}

/// Whether an error starts at `value` or at anything inside it.
fn has_error(value: &Spanned<DeValue<'_>>, errors: &BTreeSet<usize>) -> bool {
    errors.contains(&value.span().start)
        || match value.get_ref() {
            DeValue::Array(items) => items.iter().any(|item| has_error(item, errors)),
            DeValue::Table(table) => table
                .iter()
                .any(|(key, value)| errors.contains(&key.span().start) || has_error(value, errors)),
            _ => false,
        }
}

fn reject_if(is_disabled: bool) -> Result<(), Problem> {
    if !is_disabled {
        return Ok(());
    }
    Err(Problem::unavailable(
        "this process cannot read the policy settings for this request; the request was not \
         executed, retry later",
    ))
}

/// Feature version 5 read `{*name}` as one segment, and named the keys of longer paths after those
/// paths. Widening such a route renames them, so only applying the policy again may do it.
impl Policy {
    /// The routes that match the rest of the path.
    pub(crate) fn rest_routes(&self) -> impl Iterator<Item = &Route> {
        self.operations.iter().filter_map(|it| it.route.as_ref()).filter(|it| it.has_rest())
    }

    /// Warns of each `{*name}` route in a stored policy that was activated under feature version 5.
    pub(crate) fn rest_route_warnings(&self, file: &Path) -> Vec<Diagnostic> {
        let warning = |route: &Route| {
            let message = format!(
                "{:?} matches only one segment, because release 0.1.0 activated this policy; run \
                 `oncegate policy apply` again to match the rest of the path",
                route.path()
            );
            let finding = Diagnostic::of_file(file, "rest-of-path", message);
            Diagnostic { severity: Severity::Warning, ..finding }
        };
        self.rest_routes().map(warning).collect()
    }

    /// Makes every `{*name}` match one segment.
    pub(crate) fn disable_rest_routes(&mut self) {
        let operations = self.operations.iter_mut().map(Arc::make_mut);
        operations.filter_map(|it| it.route.as_mut()).for_each(Route::disable_rest);
        self.routes.disable_rest();
    }
}
