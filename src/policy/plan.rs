//! Works out what applying a policy involves, without contacting the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use cluster::meta::{Meta, PREVIOUS_SCHEMES_BYTES_MAX, PolicyDocument};

use super::apply::{ApplyError, ApplyReport, PolicyUpdate};
use super::diff::Difference;
use super::document::{document, has_rest_routes, is_staged, place, read};
use super::{RESTORE_AUTHOR, audit, earlier_keys, lockout};
use crate::config::{Diagnostic, Severity};
use crate::schemes::ClusterPolicy;
use crate::schemes::{
    Barrier, NO_BOUNDARY, PolicyChange, PreviousScheme, RULES_MAX, SchemeHistory,
};

/// What applying a policy involves.
pub(super) struct Plan {
    pub(super) report: ApplyReport,
    /// `None` if the policy is already active.
    pub(super) next: Option<PolicyDocument>,
    /// The previous key schemes afterwards.
    pub(super) history: SchemeHistory,
    pub(super) needs_barrier: bool,
    /// Whether the policy can become active before that barrier.
    pub(super) may_defer_barrier: bool,
    /// The `money` operations that must have no live key, because workers lose their names.
    pub(super) renamed_payments: BTreeSet<String>,
    /// The new policy, with `history` attached.
    pub(super) policy: ClusterPolicy,
    /// The active policy, if the last of `history` is what this change keeps of it.
    pub(super) replaced: Option<ClusterPolicy>,
}

impl Plan {
    /// Compares `policy` with the active one, whose previous key schemes are `stored`. This takes
    /// seconds for large policies.
    pub(super) fn new(
        update: PolicyUpdate,
        mut policy: ClusterPolicy,
        mut warnings: Vec<Diagnostic>,
        metadata: &Meta,
        stored: &Bytes,
    ) -> Result<Self, ApplyError> {
        let file = place(&update.folder);
        let regions = metadata.nodes.values().map(|member| member.region.as_str());
        warnings.extend(policy.unknown_regions(&file, regions));
        let active = metadata.policy.as_ref();
        let version = active.map_or(0, |active| active.version);
        if update.base.is_some_and(|base| base != version) {
            return Err(ApplyError::Overtaken(version));
        }
        let is_merged = SchemeHistory::is_merged(stored);
        let is_ranked = SchemeHistory::is_ranked(stored);
        let verifies_long_tokens = SchemeHistory::verifies_long_tokens(stored);
        policy.follow_rules_of(stored);
        let (difference, is_same) = compare(active, &policy, &update.text);
        // A restore stores its document even if the text is the same.
        let is_active = is_same && update.from_backup.is_none() && !active.is_some_and(is_staged);
        let (redacted, difference) = (audit::redacted(&difference), difference.lines());
        let report =
            ApplyReport { version, difference, redacted, warnings, ..ApplyReport::default() };
        let history = match (&update.from_backup, SchemeHistory::decode(stored)) {
            (Some(_), _) => SchemeHistory::decode(&update.backup_namings.former),
            (None, decoded) if update.abandon_old_names && (is_active || decoded.is_err()) => {
                let boundaries = decoded.unwrap_or_else(|_| SchemeHistory {
                    merged_at: is_merged.then_some(NO_BOUNDARY),
                    ranked_at: is_ranked.then_some(NO_BOUNDARY),
                    long_tokens_at: verifies_long_tokens.then_some(NO_BOUNDARY),
                    ..SchemeHistory::default()
                });
                Ok(SchemeHistory { namings: Vec::new(), ..boundaries })
            }
            (None, decoded) => decoded,
        };
        let history = history.map_err(|error| ApplyError::UnreadableNamings(error.to_string()))?;
        let mut plan = Self {
            report,
            next: None,
            history,
            needs_barrier: false,
            may_defer_barrier: false,
            renamed_payments: BTreeSet::new(),
            policy,
            replaced: None,
        };
        if update.from_backup.is_some() {
            // A replica must not report a former name as absent before it has the backup's records.
            plan.needs_barrier = !is_same
                || !plan.history.namings.is_empty()
                || plan.history.merged_at.is_some() != is_merged
                || plan.history.ranked_at.is_some() != is_ranked
                || plan.history.long_tokens_at.is_some() != verifies_long_tokens;
        } else if let Some(active) = active.filter(|_| !is_active) {
            plan.keep(active, stored, &update)?;
            plan.warn_of_stale_refusals(&file);
            if let Some(old) = &plan.replaced {
                plan.report.warnings.extend(earlier_keys::warnings(old, &plan.policy, &file));
                plan.report.warnings.extend(lockout::warning(old, &plan.policy, &file));
            }
        }
        if !is_active {
            plan.next = Some(document(&plan.policy, update.text, update.author));
        }
        plan.policy = plan.policy.with_previous_schemes(&plan.history.encode(), &file);
        Ok(plan)
    }

    /// Adds what the new policy replaces of `active` to the previous key schemes.
    fn keep(
        &mut self,
        active: &PolicyDocument,
        stored: &[u8],
        update: &PolicyUpdate,
    ) -> Result<(), ApplyError> {
        let old = match read(active, &update.folder) {
            Ok((old, _)) => old.with_previous_schemes(stored, &place(&update.folder)),
            // Any key may be renamed.
            Err(_) if update.abandon_old_names => {
                (self.needs_barrier, self.report.renames) = (true, true);
                return Ok(());
            }
            Err(error) => return Err(ApplyError::Unreadable(error)),
        };
        let change = PolicyChange { old: &old, new: &self.policy };
        let moves = change.move_warnings().into_iter().map(|message| ("route-moved", message));
        for (rule, message) in moves.chain(change.worker_warnings()) {
            let warning = Diagnostic::of_file(&place(&update.folder), rule, message);
            self.report.warnings.push(Diagnostic { severity: Severity::Warning, ..warning });
        }
        // A restore only repeats a change that the lost cluster has accepted.
        if !update.abandon_old_names && update.author != RESTORE_AUTHOR {
            self.renamed_payments = change.undeclared_money_renames();
        }

        let barrier = change.record(active, &mut self.history);
        self.needs_barrier = barrier != Barrier::Unneeded;
        self.may_defer_barrier = barrier == Barrier::Deferrable && !update.abandon_old_names;
        let naming = self.history.namings.last_mut().expect("the change was appended");
        self.report.renames = self.needs_barrier && naming.renames();
        if update.abandon_old_names {
            let raised = std::mem::take(&mut naming.raised);
            *naming = PreviousScheme { id: naming.id, raised, ..PreviousScheme::default() };
        } else if self.report.renames {
            self.check_limits(&place(&update.folder))?;
        }
        self.replaced = Some(old);
        Ok(())
    }

    /// Refuses a change that exceeds a limit on previous key schemes, and warns in its last
    /// quarter.
    fn check_limits(&mut self, file: &Path) -> Result<(), ApplyError> {
        let is_limited = self.history.namings.last().is_some_and(PreviousScheme::is_limited);
        let count = if is_limited { self.history.rules_count() } else { 0 };
        let bytes = self.history.encode().len();
        if count > RULES_MAX {
            // Abandoning any other naming would give up its keys for nothing.
            let limited = self.history.namings.iter().filter(|naming| naming.is_limited());
            let ids = Vec::from_iter(limited.take(count - 1).map(|naming| naming.id.to_string()));
            return Err(ApplyError::TooManyNamings(format!("the namings {}", ids.join(", "))));
        }
        if bytes > PREVIOUS_SCHEMES_BYTES_MAX {
            return Err(ApplyError::TooManyNamings("all namings".to_owned()));
        }

        let used = if count >= RULES_MAX / 4 * 3 {
            format!("{count} of the {RULES_MAX}")
        } else if bytes >= PREVIOUS_SCHEMES_BYTES_MAX / 4 * 3 {
            format!("{} of the {} MiB of", bytes >> 20, PREVIOUS_SCHEMES_BYTES_MAX >> 20)
        } else {
            return Ok(());
        };
        let message = format!(
            "with this change, {used} former namings are in use. Beyond that limit, a change that \
             renames records is refused, so combine such changes; `oncegate cluster status` shows \
             when each naming ends"
        );
        let warning = Diagnostic::of_file(file, "former-namings-low", message);
        self.report.warnings.push(Diagnostic { severity: Severity::Warning, ..warning });
        Ok(())
    }

    /// Warns of each operation that gains `resume` and `resume_for` at once. A process that misses
    /// the change has no sign that a request which it refuses may be stored elsewhere.
    fn warn_of_stale_refusals(&mut self, file: &Path) {
        let Some(old) = &self.replaced else { return };
        for operation in self.policy.listed().filter(|operation| operation.resume_for().is_some()) {
            let name = &operation.name;
            let former = old.successor(&self.policy.of_record(name));
            if former.is_some_and(|former| former.settings.resume().is_none()) {
                let message = format!(
                    "{name:?} gains \"resume\" and \"resume_for\" at once; keep traffic away from \
                     any process that is cut off now, because its 503 says executed: \"no\" even \
                     for a request that the cluster has stored"
                );
                let warning = Diagnostic::of_file(file, "resume-for-added", message);
                self.report.warnings.push(Diagnostic { severity: Severity::Warning, ..warning });
            }
        }
    }

    /// Leaves the barrier to the meta group's leader, and tells the operator.
    pub(super) fn defer_barrier(&mut self) {
        self.needs_barrier = false;
        if let Some(naming) = self.history.namings.last_mut() {
            naming.awaits_barrier = true;
        }
        self.report.former_namings = self.report.former_namings.updated(&self.history);
        let message = "a shard is unavailable: the revoked API keys get 401 from now on, but any \
                       added ones get 503 from the gateway until every shard is back";
        let warning = Diagnostic::of_file(&place(self.policy.folder()), "rename-deferred", message);
        self.report.warnings.push(Diagnostic { severity: Severity::Warning, ..warning });
    }

    /// What this change keeps of the active policy.
    pub(super) fn naming(&self) -> Option<&PreviousScheme> {
        self.replaced.as_ref().and(self.history.namings.last())
    }

    /// The one of `renamed_payments` that owns the records of the operation name `stored`.
    pub(super) fn renamed_payment(&self, stored: &str) -> Option<String> {
        let old = self.replaced.as_ref().filter(|_| !self.renamed_payments.is_empty())?;
        self.renamed_payments.get(&old.of_stored(stored).settings.name).cloned()
    }

    /// The change, if it may stop protecting an operation whose keys it keeps.
    pub(super) fn unprotecting(&self) -> Option<PolicyChange<'_>> {
        let change = PolicyChange { old: self.replaced.as_ref()?, new: &self.policy };
        (self.naming()?.rules.is_some() && change.may_end_protection()).then_some(change)
    }
}

/// The differences, and whether `active` already is `policy`.
fn compare(
    active: Option<&PolicyDocument>,
    policy: &ClusterPolicy,
    text: &str,
) -> (Difference, bool) {
    let mut difference = Difference::between(active.map_or("", |active| &active.text), text);
    let Some(active) = active.filter(|it| it.text == text) else { return (difference, false) };
    if has_rest_routes(&active.terms) == policy.rest_routes().next().is_some() {
        return (difference, true);
    }
    for route in policy.rest_routes() {
        difference.note(&[&route.to_string()], "one segment", "the rest of the path");
    }
    (difference, false)
}
