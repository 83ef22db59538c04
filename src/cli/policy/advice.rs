//! `oncegate policy advice`: the report by route, its advice, and that advice as a diff.

mod merge;
mod patch;
pub(in crate::cli) mod text;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Map;

use self::patch::Patch;
use super::{PATH, history, inspect};
use crate::api::responses::{AdviceList, PolicyResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::service::policy::difference;
use crate::telemetry::text::printable;

/// Traffic cannot show these, and their absence from the list must not reassure anyone.
const UNSEEN: &str = "Traffic does not show whether an unlisted header or cookie selects a user or \
    an account,\nor whether a proxy's error frees a key. `oncegate verify` tests those, with \
    --variant and --run.\nOnly you can say which routes move money or issue credentials, and \
    whether a client takes a new key\nfor its retry.";

const ASK_FOR_DIFF: &str =
    "To get these lines as a diff against your policy, add the name of its file to this command.";

#[derive(Debug, Args)]
pub(super) struct AdviceArgs {
    /// The file of the active policy, against which to print the lines as a diff. It is not changed
    file: Option<PathBuf>,
    /// Print the report to stderr, so that stdout has only the diff
    #[arg(long, requires = "file", conflicts_with = "json")]
    diff: bool,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn list(args: &AdviceArgs) -> Result<(), CliError> {
    let mut document = args.api.get(&format!("{PATH}/advice"), &Map::new())?;
    let list: AdviceList = decode(&document)?;
    let patch = args.file.as_deref().map(|file| patch_for(file, &list, &args.api));
    if args.api.json {
        if let Some(patch) = patch {
            document["diff"] = patch?.diff.into();
        }
        println!("{document}");
        return Ok(());
    }

    let say = |text: &str| if args.diff { eprintln!("{text}") } else { println!("{text}") };
    say(&[text::table(&list), text::findings(&list, |_| true), text::advice(&list)].concat());
    say(UNSEEN);

    let Some((file, patch)) = args.file.as_deref().zip(patch) else {
        if list.advice.iter().any(|advice| advice.entry.lines.is_some()) {
            say(ASK_FOR_DIFF);
        }
        return Ok(());
    };
    let Patch { diff, left_out } = patch?;
    for advice in left_out {
        say(&format!("\nThe diff lacks the lines for {}.", printable(&advice)));
    }

    let file = printable(&file.to_string_lossy()).into_owned();
    if diff.is_empty() {
        say(&format!("\nThe advice has no change for {file}."));
        return Ok(());
    }
    say(&format!(
        "\nNothing was changed. If the conditions above hold, add `--diff | patch {file}` to this \
         command.\n"
    ));
    print_exactly(&diff)
}

fn patch_for(file: &Path, list: &AdviceList, api: &ApiArgs) -> Result<Patch, CliError> {
    let (_, text) = inspect(file)?;

    // A line is safe only under the policy that it was written for. Access has no bearing.
    let active = history::fetch(api, None)?;
    let mut changes = difference(decode::<PolicyResponse<'_>>(&active)?.policy, &text);
    changes.retain(|change| {
        let setting = change.split([' ', '[', '.']).nth(1);
        !matches!(setting, Some("admin" | "tenant"))
    });
    if let Some(change) = changes.first() {
        return Err(CliError::Message(format!(
            "the advice is for the active policy, from which {} differs ({}). To get a diff, apply \
             the file or restart `dev` first, or use the output of `oncegate policy show`",
            file.display(),
            printable(change)
        )));
    }

    Patch::new(file, &text, &list.advice)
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
