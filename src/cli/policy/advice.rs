//! `oncegate policy advice`, and the same advice as `dev` prints it.

use clap::Args;
use serde_json::Map;

use super::PATH;
use crate::api::responses::{AdviceList, AdviceView};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::output::wrap;
use crate::cli::response::decode;
use crate::service::advice::Entry;
use crate::service::advice::ledger::Advice;
use crate::telemetry::text::printable;

/// Traffic cannot show these, and their absence from the list must not reassure anyone.
const UNSEEN: &str = "Traffic does not show whether an unlisted header or cookie selects a user or \
    an account,\nor whether a proxy's error frees a key. `oncegate verify` tests those, with \
    --variant and --run.\nOnly you can say which routes move money or issue credentials.";

const MERGE: &str =
    "A policy has one [[operation]] for each route, so merge the lines for a route.";

#[derive(Debug, Args)]
pub(super) struct AdviceArgs {
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn list(args: &AdviceArgs) -> Result<(), CliError> {
    let document = args.api.get(&format!("{PATH}/advice"), &Map::new())?;
    if args.api.json {
        println!("{document}");
        return Ok(());
    }

    let AdviceList { advice } = decode(&document)?;
    if advice.is_empty() {
        println!("No advice: the policy fits the requests that the gateways have seen.");
    }
    let shares_routes = advice.windows(2).any(|pair| pair[0].route == pair[1].route);
    for AdviceView { route, code, count, last_seen_at, entry } in advice {
        let times = if count == 1 { "once".to_owned() } else { format!("{count} times") };
        let heading = format!("{route}: {code}, seen {times}, last at {last_seen_at}");
        println!("{}", block(&heading, &entry));
    }
    if shares_routes {
        println!("{MERGE}");
    }
    println!("{UNSEEN}");
    Ok(())
}

/// Prints advice as its symptom occurs.
pub(in crate::cli) fn announce(advice: &Advice) {
    let heading = format!("Advice for {}: {}", advice.site, advice.symptom.code());
    eprintln!("{}", block(&heading, &advice.entry));
}

fn block(heading: &str, entry: &Entry) -> String {
    let mut text = format!("{}\n {}\n", printable(heading), wrap(&entry.paragraph(), 1));
    for line in entry.lines.iter().flat_map(|lines| lines.lines()) {
        text += &format!("      {}\n", printable(line));
    }
    text
}
