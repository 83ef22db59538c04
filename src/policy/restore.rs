//! Chooses and activates the policy of a restored cluster.
//!
//! A backup's policy may predate a revocation or a stricter rule. It replaces the new cluster's
//! unasked only if that is a placeholder, or if every difference is known to be harmless. Any other
//! setting, including one added later, needs the operator's choice.
//!
//! The backup's policy is always installed first, because it names the backup's records. If it is
//! then replaced, it is only *staged*: stored as the active policy, but loaded by no process.

mod check;
mod homes;

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::meta::{PlacementError, PolicyDocument};
use thiserror::Error;

pub(crate) use self::check::PolicyCheck;
pub(crate) use self::homes::Regions;
use self::homes::RestoredHomes;
use super::census::Raise;
use super::diff::{Change, Difference, difference};
use super::document::{
    STAGING_AUTHOR, has_rest_routes, is_staged, place, read, rejecting_unlisted,
};
use super::{ApplyError, BackupNamings, PolicyUpdate, apply};
use crate::config::Policy;
use crate::schemes::ClusterPolicy;
use crate::store::{Store, latest_metadata};

/// The author of a restore, and of the policy that it activates.
pub(crate) const AUTHOR: &str = "restore";

/// The timeout for reading the cluster's metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);

/// The policy that the operator wants the restored cluster to use.
pub(crate) enum PolicyChoice {
    /// None was named, so the backup's must not be weaker than the cluster's.
    Unspecified,
    /// The backup's, whatever it changes.
    Backup,
    /// Another policy.
    Replacement { text: String, abandon_old_names: bool },
}

/// Why a restore cannot activate a policy.
#[derive(Debug, Error)]
pub(crate) enum RestoreError {
    /// Holds the changes from the cluster's policy to the backup's.
    #[error(
        "the backup's policy differs from this cluster's, so it could revive revoked credentials \
         or weaken protection; nothing was restored. Pass --policy FILE with your current policy, \
         or accept the backup's with --use-backup-policy"
    )]
    Differs(Vec<String>),
    #[error(
        "a restore with --policy is unfinished in this cluster; repeat it with --policy FILE, or \
         accept the backup's policy with --use-backup-policy"
    )]
    Unfinished,
    #[error("the backup's policy cannot be used: {0}")]
    Backup(ApplyError),
    #[error("the policy in --policy cannot be used: {0}")]
    InvalidReplacement(ApplyError),
    #[error(
        "the records are restored, but the cluster stays closed because the policy in --policy \
         was not applied: {0}. Restore again, with the same backup"
    )]
    Replacement(ApplyError),
    #[error("{0}, or place the home elsewhere with --policy FILE; nothing was restored")]
    Placement(#[from] PlacementError),
}

/// The policy changes of one restore.
pub(crate) struct RestorePolicy {
    install: PolicyUpdate,
    replacement: Option<PolicyUpdate>,
    /// The changes from the cluster's policy to the backup's, if that is activated. Otherwise the
    /// changes from the backup's policy to its replacement.
    pub(crate) difference: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl RestorePolicy {
    /// Validates the choice against the cluster. Changes nothing.
    pub(crate) async fn plan(
        backend: &Store,
        (backup, mut namings): (&PolicyDocument, BackupNamings),
        choice: PolicyChoice,
        folder: &Path,
    ) -> Result<Self, RestoreError> {
        let metadata = latest_metadata(backend, Instant::now() + METADATA_TIMEOUT).await;
        let metadata = metadata.map_err(|error| RestoreError::Backup(error.into()))?;
        let active = metadata.policy.as_ref();
        let nodes = metadata.nodes.iter().map(|(id, node)| (*id, node.region.as_str()));
        let regions = Regions::new(nodes, &backend.zones());
        let (stored, last) = policies(backup, &choice, folder)?;
        let last = last.as_ref().unwrap_or(&stored);
        let homes = RestoredHomes::plan(last, &stored, &namings.sets, &regions)?;
        homes.place_sets(&mut namings.sets);
        let RestoredHomes { placements, warnings } = homes;
        let base = Some(active.map_or(0, |it| it.version));
        let mut install =
            PolicyUpdate { base, placements, ..installation(backup, namings, folder) };
        let dry_run = |update: PolicyUpdate| apply(backend, PolicyUpdate { check: true, ..update });
        dry_run(install.clone()).await.map_err(RestoreError::Backup)?;
        let PolicyChoice::Replacement { text, abandon_old_names } = choice else {
            let difference = changes(active, backup);
            return match choice {
                PolicyChoice::Unspecified if active.is_some_and(is_staged) => {
                    Err(RestoreError::Unfinished)
                }
                PolicyChoice::Unspecified if may_weaken(active, &difference) => {
                    Err(RestoreError::Differs(difference.lines()))
                }
                _ => Ok(Self {
                    install,
                    replacement: None,
                    difference: difference.lines(),
                    warnings,
                }),
            };
        };
        let difference = difference(&backup.text, &text);
        let replacement = PolicyUpdate { text, from_backup: None, ..install.clone() };
        dry_run(replacement.clone()).await.map_err(RestoreError::InvalidReplacement)?;
        STAGING_AUTHOR.clone_into(&mut install.author);
        let replacement = Some(PolicyUpdate { abandon_old_names, ..replacement });
        Ok(Self { install, replacement, difference, warnings })
    }

    /// Installs the backup's policy and returns its version. The shards must be closed.
    pub(crate) async fn install(&self, backend: &Store) -> Result<u64, RestoreError> {
        Ok(apply(backend, self.install.clone()).await.map_err(RestoreError::Backup)?.version)
    }

    /// Applies the replacement, if any, as an ordinary change to version `installed`. The records
    /// must be restored, so that the change accounts for their names.
    pub(crate) async fn replace(
        &self,
        backend: &Store,
        installed: u64,
    ) -> Result<(), RestoreError> {
        if let Some(replacement) = self.replacement.clone() {
            let update = PolicyUpdate { base: Some(installed), ..replacement };
            apply(backend, update).await.map_err(RestoreError::Replacement)?;
        }
        // The lost cluster may have been upgraded since its backup.
        let Some(client) = backend.client() else { return Ok(()) };
        let merged = async {
            latest_metadata(backend, Instant::now() + METADATA_TIMEOUT).await?;
            Box::pin(super::path_variants::merge(client, &self.install.folder, Raise::None)).await
        };
        merged.await.map_err(RestoreError::Backup)
    }
}

/// Parses the backup's policy, and its replacement if there is one.
fn policies(
    backup: &PolicyDocument,
    choice: &PolicyChoice,
    folder: &Path,
) -> Result<(ClusterPolicy, Option<ClusterPolicy>), RestoreError> {
    let (stored, _) = read(backup, folder).map_err(|error| RestoreError::Backup(error.into()))?;
    let PolicyChoice::Replacement { text, .. } = choice else { return Ok((stored, None)) };
    let (replacement, _) = Policy::parse_at_startup(&place(folder), text)
        .map_err(|error| RestoreError::InvalidReplacement(error.into()))?;
    Ok((stored, Some(replacement.into())))
}

/// The update that installs the backup's policy.
fn installation(backup: &PolicyDocument, namings: BackupNamings, folder: &Path) -> PolicyUpdate {
    PolicyUpdate {
        text: backup.text.clone(),
        folder: folder.to_owned(),
        author: AUTHOR.to_owned(),
        purpose: Default::default(),
        base: None,
        // The cluster has no records of its own.
        abandon_old_names: true,
        // The operator has chosen the policy; see `may_weaken`.
        revive_credentials: true,
        check: false,
        from_backup: Some(backup.terms.clone()),
        backup_namings: namings,
        placements: Vec::new(),
    }
}

/// Whether this `difference` from the cluster's policy could revive a credential or weaken
/// protection.
fn may_weaken(active: Option<&PolicyDocument>, difference: &Difference) -> bool {
    let settings = Difference::between("", active.map_or("", |it| &it.text)).changes;
    let sets = |tables: &[&str]| settings.iter().any(|it| it.is_within(tables));
    let protection = ["operation", "defaults", "protect"];
    // A policy that admits no caller cannot be the current one, so it shows no revocation.
    let admits =
        |it: &Change| matches!(it.path.keys()[..], ["tenant" | "auth", ..] | [_, "tenant"]);
    if !settings.iter().any(admits) {
        return sets(&protection) && difference.changes.iter().any(|it| it.is_within(&protection));
    }
    let lists_operations = sets(&["operation"]);
    let is_harmless = |change: &Change| match change.path.keys()[..] {
        ["tenant" | "admin", ..] => change.after.is_none(),
        ["encryption", ..] => change.before.is_none(),
        // Such an operation has the defaults, and takes no request from a stricter one.
        ["operation", "match" | "name" | "references"] => !lists_operations,
        _ => false,
    };
    difference.changes.iter().any(|it| !is_harmless(it) || difference.may_widen(it))
}

/// What activating `backup` would change. The same settings can differ in meaning, if another
/// release activated them.
fn changes(active: Option<&PolicyDocument>, backup: &PolicyDocument) -> Difference {
    let mut difference = Difference::between(active.map_or("", |it| &it.text), &backup.text);
    let Some(active) = active else { return difference };
    let is_same = |table| !difference.changes.iter().any(|it| it.is_within(&[table]));
    let (has_same_routes, has_same_auth) = (is_same("operation"), is_same("auth"));
    let matches = |it: &PolicyDocument| match has_rest_routes(&it.terms) {
        true => "the rest of the path",
        false => "one segment",
    };
    if has_same_routes && matches(active) != matches(backup) {
        difference.note(&["{*name} in routes"], matches(active), matches(backup));
    }
    let accepts_unlisted = |it: &PolicyDocument| rejecting_unlisted(&it.terms).is_some();
    if has_same_auth && accepts_unlisted(backup) && !accepts_unlisted(active) {
        difference.note(&["auth", "unlisted_tenants"], "reject", "accept");
    }
    difference
}

#[cfg(test)]
mod tests {
    use cluster::meta::PolicyTerms;

    use super::*;
    use crate::config::is_name;
    use crate::policy::document;

    fn changes(active: Option<&PolicyDocument>, backup: &PolicyDocument) -> Vec<String> {
        super::changes(active, backup).lines()
    }

    fn stored(text: &str) -> PolicyDocument {
        let (policy, _) = Policy::parse(Path::new("policy.toml"), text).unwrap();
        document(&policy, text.to_owned(), String::new())
    }

    #[test]
    fn comments_and_layout_are_not_changes() {
        let (a, b) = ("[[operation]]\nmatch = 'POST /a'\n", "[[operation]]\nmatch = 'POST /b'\n");
        let backup = stored(&format!("# old\ndefaults.required = true\n{b}{a}"));
        let active = stored(&format!("[defaults]\nrequired = true\n{a}{b}"));
        assert_eq!(changes(Some(&active), &backup), [""; 0]);
        assert_eq!(changes(None, &backup).len(), 3);
    }

    #[test]
    fn any_setting_of_any_operation_is_a_change() {
        let policy = |first: &str, second: &str| {
            let table = |service, setting| {
                format!(
                    "[[service]]\nname = '{service}'\npath = '/{service}'\n[[operation]]\n\
                     match = 'POST /{{a}}/x'\nname = 'pay'\nservice = '{service}'\n{setting}\n"
                )
            };
            let defaults = "defaults.store = { 404 = 'release' }\n".to_owned();
            stored(&(defaults + &table("one", first) + &table("two", second)))
        };
        for setting in [
            "mode = 'shadow'",
            "required = true",
            "retention = '48h'",
            "tenant = 'guests'",
            "store = {}",
            "downstream = [{ idempotent = true }]\non_unknown = 'takeover'",
        ] {
            let variants = [policy("", ""), policy(setting, ""), policy("", setting)];
            for (a, active) in variants.iter().enumerate() {
                for (b, backup) in variants.iter().enumerate() {
                    assert_eq!(changes(Some(active), backup).is_empty(), a == b, "{setting}");
                }
            }
        }
    }

    #[test]
    fn same_text_is_a_change_if_its_stored_meaning_is_weaker() {
        let of_first_release =
            |text| PolicyDocument { terms: PolicyTerms::default(), ..stored(text) };
        let rest = "[[operation]]\nmatch = 'POST /a/{*rest}'\n";
        assert_eq!(changes(Some(&stored(rest)), &of_first_release(rest)).len(), 1);
        let proxy = "[auth.trusted_header]\nname = 'X-Tenant'\nclient_names = ['proxy']\n\
        [defaults]\nisolate = 'tenant'\n";
        assert_eq!(changes(Some(&of_first_release(proxy)), &stored(proxy)).len(), 1);
        assert_eq!(changes(Some(&stored(proxy)), &of_first_release(proxy)), [""; 0]);
        let with_tenant = format!("{proxy}[[tenant]]\nname = 'a'\n");
        let active = of_first_release(&with_tenant);
        assert!(may_weaken(Some(&active), &super::changes(Some(&active), &stored(proxy))));
    }

    #[test]
    fn only_a_placeholder_or_a_harmless_difference_needs_no_choice() {
        let tenant = |name: &str, key: &str| {
            let digest = key.repeat(64);
            format!(
                "[[tenant]]\nname = '{name}'\ncredentials = [{{ name = 'web', \
                 api_key_sha256 = '{digest}', use = ['gateway'] }}]\n"
            )
        };
        let (a, b, operation) =
            (tenant("a", "a"), tenant("b", "b"), "[[operation]]\nmatch = 'POST /a'\n");
        let shadow = format!("{a}{operation}mode = 'shadow'\n");
        let sso = format!("{a}[sso]\nissuer = 'https://id.test'\nclient_id = 'c'\n");
        let group = format!("{sso}[[admin]]\nname = 'a: b'\ngroup = 'g'\nrole = 'viewer'\n");
        let limited = format!("{group}tenants = ['a']\n");
        for (active, backup, expected) in [
            (limited.as_str(), sso.clone(), false),
            (&limited, group.clone(), true),
            (&sso, limited.clone(), true),
            (&a, sso.clone(), true),
            ("", shadow.clone(), false),
            (operation, a.clone() + operation, false),
            (&(a.clone() + &b), a.clone(), false),
            (&a, a.clone() + "[encryption]\ndigest_key = '2f8faa878e9b5f3d'", false),
            (&a, a.clone() + operation, false),
            (operation, shadow.clone(), true),
            (&a, shadow, true),
            (&a, a.clone() + &b, true),
            (&a, tenant("a", "c"), true),
            ("defaults.tenant = 'guests'", "defaults.tenant = 'guests'\n".to_owned() + &a, true),
        ] {
            let active = stored(active);
            let changes = super::changes(Some(&active), &stored(&backup));
            assert_eq!(may_weaken(Some(&active), &changes), expected, "{:?}", changes.lines());
        }
    }

    #[test]
    fn admin_cannot_stage_a_policy() {
        assert!(!is_name(STAGING_AUTHOR));
    }
}
