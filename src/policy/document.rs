//! Converts between a parsed policy and its replicated document.

use std::path::{Path, PathBuf};

use cluster::meta::{PolicyDocument, PolicyTerms};

use crate::config::{ConfigError, Diagnostic, Kind, Policy, TenantBlocks};
use crate::schemes::ClusterPolicy;

/// The file name shown in diagnostics.
const NAME: &str = "policy.toml";

/// The entry of [`PolicyTerms::prefer`] that marks a policy with rest-of-path routes. The text
/// cannot show this, and the stored format has no spare field.
const REST_ROUTES: (&str, &str) = ("", "rest-routes");

/// Likewise marks a policy that accepts unlisted tenants. Earlier releases used the tenant list as
/// an allowlist, and an upgrade alone must not widen access. No home name starts with a space.
const UNLISTED_TENANTS: (&str, &str) = (" unlisted-tenants", "accept");

/// The author of a policy that a restore has [staged](super::restore). No admin has this name,
/// because admin names are ASCII.
pub(super) const STAGING_AUTHOR: &str = "restoring…";

/// Whether a restore installed this policy only to replace it.
pub(super) fn is_staged(policy: &PolicyDocument) -> bool {
    policy.author == STAGING_AUTHOR
}

/// The nominal path of the replicated policy, for resolving relative paths.
pub(crate) fn place(folder: &Path) -> PathBuf {
    folder.join(NAME)
}

/// Rejects an empty policy, which would lock out all tenants and admins.
///
/// # Errors
///
/// If the text has no settings.
pub(crate) fn refuse_empty(file: &Path, text: &str) -> Result<(), Diagnostic> {
    let message = "the file has no settings; expected an oncegate.toml or a policy.toml";
    Kind::of(text).map(drop).ok_or_else(|| Diagnostic::of_file(file, "empty", message))
}

/// Builds the document to replicate. The cluster assigns its version and timestamp.
pub(crate) fn document(policy: &Policy, text: String, author: String) -> PolicyDocument {
    let quotas = policy.quotas().into_iter().collect();
    let prefer = policy.homes.iter().map(|home| (home.name.clone(), home.prefer.clone())).collect();
    let mut terms = PolicyTerms { quotas, prefer };
    if policy.rest_routes().next().is_some() {
        terms.prefer.insert(REST_ROUTES.0.to_owned(), REST_ROUTES.1.to_owned());
    }
    if policy.accepts_unlisted_tenants() {
        terms.prefer.insert(UNLISTED_TENANTS.0.to_owned(), UNLISTED_TENANTS.1.to_owned());
    }
    PolicyDocument { text, author, terms, ..PolicyDocument::default() }
}

/// Whether the policy had rest-of-path routes when it was applied.
pub(super) fn has_rest_routes(terms: &PolicyTerms) -> bool {
    terms.prefer.contains_key(REST_ROUTES.0)
}

/// Returns `terms` changed to reject unlisted tenants, or `None` if they already do.
pub(super) fn rejecting_unlisted(terms: &PolicyTerms) -> Option<PolicyTerms> {
    let mut terms = terms.clone();
    terms.prefer.remove(UNLISTED_TENANTS.0).map(|_| terms)
}

/// Gives a policy the meaning that it had when it was stored with `terms`. Returns a warning for
/// each route that changes.
pub(super) fn pin_meaning(policy: &mut Policy, terms: &PolicyTerms) -> Vec<Diagnostic> {
    policy.auth.rejects_unlisted |= !terms.prefer.contains_key(UNLISTED_TENANTS.0);
    if has_rest_routes(terms) {
        return Vec::new();
    }
    let warnings = policy.rest_route_warnings(&place(policy.folder()));
    policy.disable_rest_routes();
    warnings
}

/// Parses a replicated policy and returns any warnings. Paths are relative to this process's
/// `folder`.
///
/// # Errors
///
/// If this release cannot read part of the policy.
pub(crate) fn read(
    document: &PolicyDocument,
    folder: &Path,
) -> Result<(ClusterPolicy, Vec<Diagnostic>), ConfigError> {
    let (mut policy, mut warnings) = Policy::parse_accepted(&place(folder), &document.text)?;
    warnings.extend(pin_meaning(&mut policy, &document.terms));
    Ok((ClusterPolicy::from(policy).named_by(document.naming), warnings))
}

/// Like [`read`], without the tenants and with the previous key schemes in `namings`.
pub(crate) fn read_rules(
    document: &PolicyDocument,
    namings: &[u8],
    folder: &Path,
) -> Result<ClusterPolicy, ConfigError> {
    let (file, text) = (place(folder), TenantBlocks::without_tenants(&document.text));
    let (mut policy, _) = Policy::parse_accepted(&file, &text)?;
    pin_meaning(&mut policy, &document.terms);
    Ok(ClusterPolicy::from(policy).with_previous_schemes(namings, &file))
}
