//! `oncegate policy advice`: the report by route, its questions, and raised timeouts as a diff.

mod merge;
mod overlaps;
mod patch;
pub(in crate::cli) mod text;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Map, Value};

use self::patch::Patch;
use super::{PATH, history, inspect};
use crate::api::responses::{AdviceList, PolicyResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::policy::difference;
use crate::telemetry::text::printable;

/// What the report cannot show. Its absence must not reassure anyone.
const UNSEEN: &str = "Anyone can send a request, so answer from your API's code. Traffic cannot \
    show which\nheader selects an account, or what a proxy does; `oncegate verify` tests both.";

const ASK_FOR_DIFF: &str = "To get these timeouts as a diff against your policy, add the name of \
    its file to this command.";

/// How many differences in admins and API keys are listed.
const ACCESS_CHANGES_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct AdviceArgs {
    /// The file of the active policy, against which to print raised timeouts as a diff. It is not
    /// changed
    file: Option<PathBuf>,
    /// Print the report to stderr, so that stdout has only the diff
    #[arg(long, requires = "file", conflicts_with = "json")]
    diff: bool,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn list(args: &AdviceArgs) -> Result<(), CliError> {
    let document = args.api.get(&format!("{PATH}/advice"), &Map::new())?;
    let list: AdviceList = decode(&document)?;
    let active = args.file.is_some().then(|| active_text(&args.api)).transpose()?;
    let file = args.file.as_deref().zip(active.as_deref());
    let change = file.map(|(file, active)| FileChange::new(file, active, &list));
    if args.api.json {
        return print_json(document, change.transpose()?);
    }

    let say = |text: &str| if args.diff { eprintln!("{text}") } else { println!("{text}") };
    say(&text::report(&list));
    say(UNSEEN);

    let Some(FileChange { file, patch, warning }) = change.transpose()? else {
        if list.advice.iter().any(|advice| advice.entry.lines.is_some()) {
            say(ASK_FOR_DIFF);
        }
        return Ok(());
    };
    for advice in patch.left_out {
        say(&format!("\nThe diff lacks the lines for {}.", printable(&advice)));
    }
    if let Some(warning) = warning {
        say(&format!("\n{warning}"));
    }

    if patch.diff.is_empty() {
        say(&format!("\nThe advice has no change for {file}. A diff only ever raises timeouts."));
        return Ok(());
    }
    say(&format!(
        "\nNothing was changed. To raise these timeouts, add `--diff | patch {file}` to this \
         command.\n"
    ));
    print_exactly(&patch.diff)
}

fn active_text(api: &ApiArgs) -> Result<String, CliError> {
    let active = history::fetch(api, None)?;
    Ok(decode::<PolicyResponse<'_>>(&active)?.policy.to_owned())
}

/// Prints the node's document, with the diff if there is a file.
fn print_json(mut document: Value, change: Option<FileChange>) -> Result<(), CliError> {
    if let Some(FileChange { patch, warning, .. }) = change {
        warning.iter().for_each(|warning| eprintln!("{warning}"));
        document["diff"] = patch.diff.into();
    }
    println!("{document}");
    Ok(())
}

/// What the advice means for the user's file.
struct FileChange {
    /// Its name, for printing.
    file: String,
    patch: Patch,
    /// What else applying the file would change.
    warning: Option<String>,
}

impl FileChange {
    fn new(path: &Path, active: &str, list: &AdviceList) -> Result<Self, CliError> {
        let (_, text) = inspect(path)?;
        let file = printable(&path.to_string_lossy()).into_owned();

        // The advice is about the active policy's operations, on which access has no bearing.
        let (of_access, others): (Vec<_>, Vec<_>) =
            difference(active, &text).into_iter().partition(|change| {
                matches!(change.split([' ', '[', '.']).nth(1), Some("admin" | "tenant"))
            });
        if let Some(change) = others.first() {
            return Err(CliError::Message(format!(
                "the advice is for the active policy, from which {file} differs ({}). To get a \
                 diff, apply the file or restart `dev` first, or use the output of `oncegate \
                 policy show`",
                printable(change)
            )));
        }

        let warning = (!of_access.is_empty()).then(|| access_warning(&file, &of_access));
        Ok(Self { patch: Patch::new(path, &text, &list.advice)?, file, warning })
    }
}

fn access_warning(file: &str, changes: &[String]) -> String {
    let mut text = format!(
        "warning: {file} has other admins, tenants or API keys than the active policy, and \
         applying it would change them:\n"
    );
    for change in changes.iter().take(ACCESS_CHANGES_MAX) {
        text += &format!("  {}\n", printable(change));
    }
    if changes.len() > ACCESS_CHANGES_MAX {
        text += &format!("  and {} more\n", changes.len() - ACCESS_CHANGES_MAX);
    }
    text + "To keep the active ones, edit the output of `oncegate policy show` instead."
}

/// A diff must repeat the file's bytes, such as a byte order mark, which a terminal gets escaped.
fn print_exactly(diff: &str) -> Result<(), CliError> {
    if io::stdout().is_terminal() {
        print!("{diff}");
        return Ok(());
    }
    match io::stdout().write_all(diff.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::Message(format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}
