//! Reports lookups that cannot identify a request, and those for which the policy cannot show it.

use std::ops::Range;

use super::identity::{KeyKind, LookupRule, strangers_share_keys};
use super::{Placeholder, Reconcile};
use crate::config::syntax::section::Section;
use crate::config::{KeyScope, OperationSettings, Policy};

pub(in crate::config) fn check_lookups(root: &Section<'_>, policy: &Policy) {
    let mut earlier: Vec<(&OperationSettings, &Reconcile)> = Vec::new();
    for operation in policy.listed() {
        let Some(lookup) = &operation.reconcile else { continue };
        let (rule, at) = (LookupRule::new(policy, operation, lookup), place(root, operation));
        let subject = format!("the lookup of operation {:?}", operation.name);
        let route = policy.of_stored(&operation.name);
        let mut statuses = lookup.response.status.listed().into_iter();
        if let Some(status) = statuses.find(|it| *it >= 400 && !route.can_store(*it)) {
            let message = format!(
                "{subject} cannot complete a key with {status}, because the operation stores only \
                 2xx responses"
            );
            root.findings.error(&at, "forbidden-store", message);
        }
        if let Err(flaw) = rule.check_operation() {
            let message = format!("{subject} decides nothing: {flaw}");
            root.findings.error(&at, "ambiguous-lookup", message);
            continue;
        }
        // Only a live record keeps such callers apart, and the API may remember a key for longer.
        if operation.is_key_scoped && strangers_share_keys(policy, operation) {
            let message = format!(
                "{subject} finds another caller's request if a client reuses that caller's expired \
                 key, because rotating credentials and guests have no keys of their own; use \
                 forward = {{ key = \"derived\" }} unless keys are random and secret; that \
                 change is safe under traffic (docs/guides/reconciler.md)"
            );
            root.findings.warn(&at, "expired-key-lookup", message);
        }
        if rule.is_unique(KeyKind::of(operation)) {
            continue;
        }
        let warn = |rule, doubt: &str| {
            let message = format!(
                "{subject} {doubt}; look up {{upstream_key}} with forward = {{ key = \"scoped\" }}"
            );
            root.findings.warn(&at, rule, message);
        };
        let mut credentials = policy.tenants.iter().flat_map(|tenant| &tenant.credentials);
        if credentials.any(|it| it.claims) && !operation.callers.ignores_credentials {
            let doubt = "decides nothing for requests through middleware, because its callers can \
                         choose the same key";
            warn("middleware-lookup", doubt);
        }
        if !rule.selects_key() {
            let doubt = "does not use the key, so it is correct only if no two requests have the \
                         same values";
            warn("lookup-without-key", doubt);
        }
        let twin = earlier.iter().find(|other| finds_same((operation, lookup), **other));
        if let Some((other, _)) = twin {
            let doubt = format!("also finds requests of {:?} that have the same key", other.name);
            warn("shared-lookup", &doubt);
        }
        earlier.push((operation, lookup));
    }
}

/// Whether two operations with separate keys send the same lookup for the same key.
fn finds_same(
    one: (&OperationSettings, &Reconcile),
    other: (&OperationSettings, &Reconcile),
) -> bool {
    let uses_path =
        one.1.request.placeholders().any(|it| matches!(it, Placeholder::PathSegment(_)));
    (one.0.scope == KeyScope::Route || other.0.scope == KeyScope::Route)
        && (&one.1.request, &one.1.found) == (&other.1.request, &other.1.found)
        && !uses_path
}

/// The span of the operation's `reconcile` table.
fn place(root: &Section<'_>, operation: &OperationSettings) -> Range<usize> {
    let tables = root.tables("operation", "[[operation]]", None).unwrap_or_default();
    let is_own = |table: &&Section<'_>| {
        let text = |name| table.text(name).map(|it| it.value);
        let name = text("name").or(text("match")).unwrap_or_default();
        operation.name == crate::config::policy::services::qualify(text("service"), name.to_owned())
    };
    tables.iter().find(is_own).map_or_else(|| root.place("operation"), |it| it.place("reconcile"))
}
