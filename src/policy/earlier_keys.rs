//! Warns where a safer policy cannot help the keys that were used before it.

use std::path::Path;

use crate::config::{Diagnostic, OperationSettings, Route, Severity};
use crate::schemes::ClusterPolicy;

const FORWARD_AUTH_REPLACED: &str = "keys that were used under [auth.forward] are still found \
    through its endpoint, so keep that running until they expire. A retry whose credential the \
    endpoint refuses cannot find its key, and executes again. Until then, all credentials of one \
    caller can also still replay that caller's earlier responses";

pub(super) fn warnings(old: &ClusterPolicy, new: &ClusterPolicy, file: &Path) -> Vec<Diagnostic> {
    let warning = |rule, message: String| Diagnostic {
        severity: Severity::Warning,
        ..Diagnostic::of_file(file, rule, message)
    };
    let mut warnings = Vec::new();
    if old.auth.forward.is_some() && new.auth.passthrough.is_some() {
        warnings.push(warning("forward-auth-replaced", FORWARD_AUTH_REPLACED.to_owned()));
    }

    for operation in new.with_unlisted().filter(|operation| operation.money) {
        if !expired_under(old, operation) {
            continue;
        }
        let label = match operation.name.as_str() {
            "" => "[defaults]".to_owned(),
            name => format!("{name:?}"),
        };
        let message = format!(
            "{label} gains \"money\", but its earlier unknown outcomes still expire, and their \
             retries then execute again; find them with `oncegate records list --next nobody`, \
             and resolve them"
        );
        warnings.push(warning("money-added", message));
    }
    warnings
}

/// Whether `old` let the unknown outcomes of requests for `operation` expire.
fn expired_under(old: &ClusterPolicy, operation: &OperationSettings) -> bool {
    if operation.route.is_none() {
        return old.defaults().on_unknown.expires_requests();
    }
    let expired = |route: &Route| {
        let former = old.matching_in(operation.service.as_deref(), route.method(), route.path());
        old.honours(&former) && former.settings.on_unknown.expires_requests()
    };
    let expired_as = |name: &String| {
        old.named(name)
            .is_some_and(|former| former.listed && former.settings.on_unknown.expires_requests())
    };
    operation.routes().any(expired) || operation.former_names().iter().any(expired_as)
}
