//! `oncegate policy show`, `history`, `diff` and `rollback`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use protocol::Timestamp;
use serde_json::{Map, Value, json};

use super::{APPLY_TIMEOUT, PATH, print};
use crate::api::record_view::time;
use crate::api::responses::{PolicyHistory, PolicyResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::audit::ReasonArgs;
use crate::cli::response::decode;
use crate::cli::toml_text::escapable;
use crate::service::policy::{difference, widened_access};
use crate::telemetry::text::printable;

/// Allows for downloading the largest policy.
const SHOW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    /// A version from `policy history` [default: the active one]
    #[arg(id = "policy_version", value_name = "VERSION")]
    version: Option<u64>,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// The version to compare from
    from: u64,
    /// The version to compare to [default: the active one]
    to: Option<u64>,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// The version to apply again
    #[arg(id = "policy_version", value_name = "VERSION")]
    version: u64,
    /// Only show what would change
    #[arg(long)]
    check: bool,
    /// Allow it to bring back API keys, admin tokens or admins' access that the active policy lacks
    #[arg(long)]
    revive_credentials: bool,
    /// As for `policy apply`
    #[arg(long)]
    abandon_old_names: bool,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

fn fetch(api: &ApiArgs, version: Option<u64>) -> Result<Value, CliError> {
    let query = version.map(|version| ("version".to_owned(), version.to_string().into()));
    api.get_within(PATH, &query.into_iter().collect(), SHOW_TIMEOUT)
}

pub(super) fn show(args: &ShowArgs) -> Result<(), CliError> {
    let shown = fetch(&args.api, args.version)?;
    if args.api.json {
        println!("{shown}");
        return Ok(());
    }
    let shown: PolicyResponse<'_> = decode(&shown)?;
    println!("# version {}, by {}", shown.version, json!(shown.author));
    print!("{}", escapable(shown.policy));
    Ok(())
}

pub(super) fn list(args: &HistoryArgs) -> Result<(), CliError> {
    let history = args.api.get(&format!("{PATH}/history"), &Map::new())?;
    if args.api.json {
        println!("{history}");
        return Ok(());
    }
    println!("{:<8} {:<25} AUTHOR", "VERSION", "APPLIED");
    for entry in decode::<PolicyHistory>(&history)?.versions {
        let at = time(Timestamp::from_millis(entry.at_ms));
        println!("{:<8} {at:<25} {}", entry.version, printable(&entry.author));
    }
    Ok(())
}

pub(super) fn diff(args: &DiffArgs) -> Result<(), CliError> {
    let (from, to) = (fetch(&args.api, Some(args.from))?, fetch(&args.api, args.to)?);
    let [from, to]: [PolicyResponse<'_>; 2] = [decode(&from)?, decode(&to)?];
    let lines = difference(from.policy, to.policy);
    if args.api.json {
        println!("{}", json!({ "from": from.version, "to": to.version, "difference": lines }));
    } else {
        lines.iter().for_each(|line| println!("{}", printable(line)));
    }
    Ok(())
}

pub(super) fn rollback(args: &RollbackArgs) -> Result<(), CliError> {
    let (active, earlier) = (fetch(&args.api, None)?, fetch(&args.api, Some(args.version))?);
    let [active, earlier]: [PolicyResponse<'_>; 2] = [decode(&active)?, decode(&earlier)?];
    let revived = revived_secrets(active.policy, earlier.policy);
    if !revived.is_empty() && !args.revive_credentials && !args.check {
        return Err(CliError::Message(format!(
            "version {} would bring back {}; pass --revive-credentials to allow that, or edit the \
             output of `oncegate policy show {0}` and apply it",
            args.version,
            printable(&revived.join(", "))
        )));
    }
    let mut body = Map::from_iter([
        ("policy".into(), earlier.policy.into()),
        ("base".into(), active.version.into()),
        ("check".into(), args.check.into()),
        ("abandon_old_names".into(), args.abandon_old_names.into()),
        ("rollback_to".into(), args.version.into()),
    ]);
    body.extend(args.reason.field());
    let label = format!("version {}", args.version);
    print(&args.api.post_file(PATH, (body, Path::new(&label)), APPLY_TIMEOUT)?, args.api.json)
}

/// The settings of `earlier` that hold the digest of a secret which `active` does not mention, or
/// that may give admins more access.
pub(in crate::cli) fn revived_secrets(active: &str, earlier: &str) -> Vec<String> {
    let digests = |text: &str| -> BTreeSet<String> {
        let words = text.split(|it: char| !it.is_ascii_hexdigit()).filter(|word| word.len() == 64);
        words.map(str::to_ascii_lowercase).collect()
    };
    // The flattened settings leave out comments.
    let known = digests(&difference("", active).concat());
    let revives = |line: &String| {
        let (setting, value) = line.strip_prefix("+ ")?.split_once("_sha256 = ")?;
        (!digests(value).is_subset(&known)).then(|| format!("{setting}_sha256"))
    };
    let changes = difference(active, earlier);
    let access = widened_access(&changes).into_iter().map(str::to_owned);
    let revived = difference("", earlier);
    BTreeSet::from_iter(revived.iter().filter_map(revives).chain(access)).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdrawn_access_counts_as_revived() {
        let sso = "[sso]\nissuer = 'https://id.test'\n";
        let group = format!("{sso}[[admin]]\nname = 'x'\ngroup = 'g'\nrole = 'viewer'\n");
        let limited = format!("{group}tenants = ['a']\n");
        let token = format!("[[admin]]\nname = 'x'\nrole = 'viewer'\ntoken_sha256 = '{:064}'\n", 1);
        let renamed = token.replace("'x'", "'y'") + "tenants = ['a']\n";
        for (active, earlier, expected) in [
            (&*renamed, &*token, r#"admin["x"].token_sha256"#),
            (sso, &token, r#"admin["x"].token_sha256"#),
            (sso, limited.as_str(), r#"admin["x"].group"#),
            (&limited, &group, r#"admin["x"].tenants"#),
            (&limited, &limited.replace("'a'", "'b'"), r#"admin["x"].tenants"#),
            (&group, &group.replace("id.test", "old.test"), "sso.issuer"),
            (&group, &limited, ""),
            (&limited, "", ""),
        ] {
            assert_eq!(revived_secrets(active, earlier).concat(), expected);
        }
    }
}
