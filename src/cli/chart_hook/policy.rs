//! Applies the release's policy, without undoing what an operator applied in another way.
//!
//! An annotation on the ConfigMap holds the digest of the release's previous policy, which tells a
//! changed policy from one that is merely out of date.

use cluster::meta::PolicyDocument;
use http::Method;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::kubernetes::ResourcePath;
use super::{AUTHOR, Hook, Obstacle};
use crate::cli::FIRST_AUTHOR;
use crate::policy::{self, ApplyError, PolicyUpdate, difference, widened_access};

const ANNOTATION: &str = "oncegate/applied-policy";

/// What to do with the release's policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Only checks that the cluster would accept it.
    Check,
    /// Activates it if it may withdraw access, or if no pod can be ready without it.
    ApplyIfUrgent,
    Apply,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Apply,
    /// The release's policy is unchanged, and an operator has replaced it in the cluster.
    Keep,
    /// Both have changed.
    Conflict,
}

fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// `previous` is the digest of the release's previous policy.
fn verdict(wanted: &str, previous: Option<&str>, (active, author): (&str, &str)) -> Verdict {
    let was_released = |text| previous == Some(digest(text).as_str());
    if [AUTHOR, FIRST_AUTHOR].contains(&author)
        || was_released(active)
        || difference(active, wanted).is_empty()
    {
        Verdict::Apply
    } else if was_released(wanted) {
        Verdict::Keep
    } else {
        Verdict::Conflict
    }
}

fn path(hook: &Hook<'_>) -> ResourcePath {
    ResourcePath::core(format!("configmaps/{}", hook.release.config_map))
}

async fn config_map(hook: &Hook<'_>) -> Result<Value, Obstacle> {
    Ok(hook.kubernetes.get(&path(hook)).await?.unwrap_or_default())
}

async fn note(hook: &Hook<'_>, text: &str) -> Result<(), Obstacle> {
    let patch = json!({ "metadata": { "annotations": { ANNOTATION: digest(text) } } });
    hook.kubernetes.change(Method::PATCH, &path(hook), patch).await
}

/// Annotates a release that has run no hooks yet, before Helm overwrites its policy.
pub(super) async fn note_previous(hook: &Hook<'_>) -> Result<(), Obstacle> {
    let map = config_map(hook).await?;
    match map["data"]["policy.toml"].as_str() {
        Some(text) if map["metadata"]["annotations"][ANNOTATION].is_null() => {
            note(hook, text).await
        }
        _ => Ok(()),
    }
}

/// Checks or activates the release's policy.
pub(super) async fn apply(hook: &Hook<'_>, step: Step) -> Result<(), Obstacle> {
    let Some(wanted) = &hook.policy else { return Ok(()) };
    let map = config_map(hook).await?;
    let previous = map["metadata"]["annotations"][ANNOTATION].as_str();
    let meta = hook.metadata().await?;
    let active = meta.policy.as_ref();
    match active {
        Some(active) if active.text == *wanted => {}
        Some(active)
            if step == Step::ApplyIfUrgent && widened_access(wanted, &active.text).is_empty() => {}
        Some(PolicyDocument { text, author, version, .. }) => {
            let origin = format!("policy version {version} was applied by {author:?}, not by Helm");
            match verdict(wanted, previous, (text, author)) {
                Verdict::Apply => activate(hook, wanted, *version, step).await?,
                Verdict::Keep => println!("{origin}; it stays, because the release's is unchanged"),
                Verdict::Conflict => {
                    return Err(Obstacle::Refusal(format!(
                        "{origin}, and would be lost; upgrade with the output of `oncegate policy \
                         show` first, or set an empty policy in the release"
                    )));
                }
            }
        }
        None => activate(hook, wanted, 0, step).await?,
    }
    if step == Step::Apply { note(hook, wanted).await } else { Ok(()) }
}

async fn activate(hook: &Hook<'_>, text: &str, base: u64, step: Step) -> Result<(), Obstacle> {
    let check = step == Step::Check;
    let update = PolicyUpdate {
        text: text.to_owned(),
        folder: hook.folder.clone(),
        author: AUTHOR.to_owned(),
        purpose: Default::default(),
        base: Some(base),
        abandon_old_names: false,
        revive_credentials: false,
        check,
        from_backup: None,
        backup_namings: Default::default(),
        placements: Vec::new(),
    };
    let report = policy::apply(&hook.backend(), update).await.map_err(obstacle)?;
    if !check {
        println!("policy version {} is active", report.version);
    }
    Ok(())
}

fn obstacle(error: ApplyError) -> Obstacle {
    let reason = format!("policy: {error}");
    if error.is_transient() { Obstacle::Wait(reason) } else { Obstacle::Refusal(reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_of_an_operator_is_never_overwritten_unseen() {
        let [old, new, theirs] = ["a = 1", "a = 2", "a = 3"];
        let previous = digest(old);
        for (wanted, active, expected) in [
            (new, (theirs, AUTHOR), Verdict::Apply),
            (old, (theirs, FIRST_AUTHOR), Verdict::Apply),
            (new, (old, "ops"), Verdict::Apply),
            ("# version 2\na = 3", (theirs, "ops"), Verdict::Apply),
            (old, (theirs, "ops"), Verdict::Keep),
            (new, (theirs, "ops"), Verdict::Conflict),
        ] {
            assert_eq!(verdict(wanted, Some(&previous), active), expected, "{wanted} {active:?}");
        }
        assert_eq!(verdict(new, None, (theirs, "ops")), Verdict::Conflict);
    }
}
