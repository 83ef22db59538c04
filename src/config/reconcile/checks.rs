//! Reports lookups that can decide nothing, and those whose hits are of less use than they seem.

use std::ops::Range;

use protocol::reconcile::{Attribution, Hit, SearchedKey};

use super::Reconcile;
use super::identity::{LookupRule, tenants_with_strangers};
use super::sharing::sharers;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Policy};

const SUCCESS: u16 = 200;

pub(in crate::config) fn check_lookups(root: &Section<'_>, policy: &Policy) {
    for operation in policy.listed() {
        let Some(lookup) = &operation.reconcile else { continue };
        let (rule, at) = (LookupRule::new(policy, operation, lookup), place(root, operation));
        let subject = format!("the lookup of operation {:?}", operation.name);
        let route = policy.of_record(&operation.name);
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
        if lookup.is_unique && !rule.selects_reference() {
            let message = format!(
                "{subject} has \"unique\", but selects no reference; that setting says that an \
                 order is paid at most once, so add its field or route parameter to the lookup"
            );
            root.findings.error(&at, "wrong-value", message);
        }

        let warn = |rule, doubt: &str| root.findings.warn(&at, rule, format!("{subject} {doubt}"));
        let is_name_shared = !tenants_with_strangers(policy, operation).is_empty();
        let attribution = Attribution { is_name_shared, ..rule.attribution(None) };
        if rule.selects_key() && attribution.hit(SUCCESS) == Hit::Ambiguous {
            let doubt = "selects a key that other requests can have too, so a request that it \
                         finds waits for an operator; look up {upstream_key} with forward = { key \
                         = \"derived\" }, or an order number with unique = true";
            warn("shared-key-lookup", doubt);
        }
        let mut credentials = policy.tenants.iter().flat_map(|tenant| &tenant.credentials);
        let has_middleware =
            credentials.any(|it| it.claims) && !operation.callers.ignores_credentials;
        if has_middleware && attribution.key == SearchedKey::Chosen {
            let doubt = "can find a request through middleware, whose callers can choose the same \
                         key; look up {upstream_key} with forward = { key = \"scoped\" }";
            warn("middleware-lookup", doubt);
        }
        if let Some(risk) = risk_of_sharing(lookup)
            && let Some(other) = sharers(policy, operation, lookup).next()
        {
            let doubt = format!(
                "is also that of {:?}, so {risk}; give each its own lookup, unless both pay the \
                 same order",
                other.name
            );
            warn("shared-lookup", &doubt);
        }
    }
}

/// What goes wrong if the lookup's answer is about another operation.
fn risk_of_sharing(lookup: &Reconcile) -> Option<&'static str> {
    if lookup.release.is_some() {
        Some("its answer can decide the wrong key, as when \"not paid\" releases a refund that ran")
    } else {
        lookup.is_unique.then_some("a success of either completes the other's key")
    }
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
