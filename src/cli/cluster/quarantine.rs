//! `oncegate cluster end-quarantine`, and what `restore` and `status` say about the quarantine.

use clap::Args;
use cluster::meta::PolicyDocument;
use cluster::{Client, Clock, SystemClock};
use protocol::Timestamp;
use serde_json::Map;

use super::coverage::absent_keys;
use crate::api::responses::{EndQuarantineResponse, HeldKeysView, OutlookView};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::policy::since_backup::EarlierPolicies;
use crate::recovery::quarantine::{Decider, Outlook, Times};
use crate::schemes::ClusterPolicy;
use crate::telemetry::text::printable;

/// The most operations that a message names.
const NAMES_MAX: usize = 20;

const RISK: &str = "\
warning: where the quarantine has ended, a request that executed after the backup and was not \
imported executes again if its client retries it";

const REMEDY: &str = "\
to keep new keys running, raise the reconciler's max_age or the downstream's retention if your API \
remembers requests for longer. Otherwise import what was executed since the backup, and run \
`oncegate cluster end-quarantine --force` before that time\n";

#[derive(Debug, Args)]
pub(super) struct EndQuarantineArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Why keys absent from the backup are safe to execute; recorded with the admin's name
    #[arg(long)]
    reason: String,
    /// End it only for this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// End it only for this operation
    #[arg(long)]
    operation: Option<String>,
    /// Also end it for operations that decide their own keys, and while the lost cluster's requests
    /// may still be running. A late retry can then execute twice
    #[arg(long)]
    force: bool,
}

pub(super) fn end(args: &EndQuarantineArgs) -> Result<(), CliError> {
    let (mut body, mut scope) = (Map::new(), String::new());
    body.insert("reason".into(), args.reason.as_str().into());
    body.insert("force".into(), args.force.into());
    for (name, value) in [("operation", &args.operation), ("tenant", &args.tenant)] {
        let Some(value) = value else { continue };
        body.insert(name.into(), value.as_str().into());
        scope += &format!(" {} {name} {value:?}", if scope.is_empty() { "for" } else { "of" });
    }
    let response = args.api.post("/v1/admin/cluster/end-quarantine", body)?;
    let EndQuarantineResponse { known_until, continues, held_money_keys, .. } = decode(&response)?;
    // On standard error, because scripts discard or parse the output.
    if let Some((at, operation)) = first_deadline(&continues) {
        let (at, operation) = (printable(at), label(operation));
        eprintln!("warning: {operation} stays in quarantine, and its new keys get 409 from {at}");
        eprintln!("{}", REMEDY.trim_end());
    }
    if args.api.json {
        println!("{response}");
        return Ok(());
    }
    if continues.is_empty() {
        println!("the quarantine has ended{scope}: keys absent from the backup now execute as new");
    } else {
        if args.operation.is_none() {
            println!("the quarantine has ended{scope} wherever new keys were blocked");
        }
        print!("it continues where it protects late retries:\n{}", lines(&continues));
        println!("--force ends it there too");
    }
    if let Some(known_until) = known_until {
        println!("{}", absent_keys(known_until.as_deref()));
    }
    if let Some(held) = &held_money_keys {
        print!("{}", held_payments(held));
    }
    println!("{RISK}");
    Ok(())
}

/// Says how many payments are held, and how to resolve them.
pub(super) fn held_payments(held: &HeldKeysView) -> String {
    let subject = match (held.count, held.complete) {
        (1, true) => "1 held money key is".to_owned(),
        (count, true) => format!("{count} held money keys are"),
        (count, false) => format!("{count} or more held money keys (the search has timed out) are"),
    };
    format!(
        "{subject} waiting for your decision. Complete those that were paid, and release the \
         others with `oncegate records release --cause quarantined`\n"
    )
}

/// When the first of these operations will block new keys, and its name.
fn first_deadline(operations: &[OutlookView]) -> Option<(&String, &String)> {
    operations.iter().filter_map(|it| Some((it.decided_until.as_ref()?, &it.operation))).min()
}

/// What happens to the keys that a backup lacks, if it is restored now.
pub(super) struct Forecast {
    policy: ClusterPolicy,
    known_until: Timestamp,
}

impl Forecast {
    /// `policy` becomes active in place of the `backup`'s.
    pub(super) fn new(
        mut policy: ClusterPolicy,
        backup: &PolicyDocument,
        known_until: Timestamp,
        was_quarantined: bool,
    ) -> Self {
        policy.precedents = EarlierPolicies::of_backup(backup.clone()).compare(&policy);
        if was_quarantined {
            policy.precedents.add_unknown();
        }
        Self { policy, known_until }
    }

    /// Also accounts for the other policies that the restored cluster has had, if it responds.
    pub(super) async fn refine(&mut self, client: &Client) {
        let metadata = client.meta().borrow().clone();
        if let Some(active) = &metadata.policy
            && let Ok(Some(earlier)) = EarlierPolicies::read(&client.clone().into(), active).await
        {
            self.policy.precedents = earlier.compare(&self.policy);
        }
    }

    pub(super) fn operations(&self) -> Vec<OutlookView> {
        let (policy, now) = (&self.policy, SystemClock.wall());
        let times = Times { known_until: self.known_until, restored_at: now, now };
        OutlookView::list(policy.with_unlisted().map(|it| Outlook::of(policy, it, times)))
    }

    pub(super) fn print(&self, is_restored: bool) {
        let subject = if is_restored { "the cluster is" } else { "a restored cluster would be" };
        println!("{subject} in quarantine, because keys absent from the backup may have executed");
        print!("{}", lines(&self.operations()));
    }
}

/// Says who decides the unknown keys of each operation. Operations that are alike share a line.
pub(super) fn lines(operations: &[OutlookView]) -> String {
    let mut text = String::new();
    let mut sorted = Vec::from_iter(operations.iter().map(|it| (describe(it), &it.operation)));
    sorted.sort();
    for group in sorted.chunk_by(|one, other| one.0 == other.0) {
        let mut names = Vec::from_iter(group.iter().take(NAMES_MAX).map(|it| label(it.1)));
        names
            .extend((group.len() > NAMES_MAX).then(|| format!("{} more", group.len() - NAMES_MAX)));
        let (heading, details) = &group[0].0;
        text += &format!("{heading}: {}\n{details}", names.join(", "));
    }
    if operations.iter().any(|it| it.decided_by == Decider::Operator) {
        text += "to open the BLOCKED operations, resolve their held keys or import what they \
                 executed since the backup, and run `oncegate cluster end-quarantine`\n";
    }
    if operations.iter().any(|outlook| outlook.decided_by == Decider::Journal) {
        text += "if operators have abandoned or completed requests since the backup, close those \
                 journals in the application, or a retry continues their steps\n";
    }
    text + first_deadline(operations).map_or("", |_| REMEDY)
}

/// An operation's name for the terminal.
pub(super) fn label(operation: &str) -> String {
    if operation.is_empty() {
        "(unlisted routes)".into()
    } else {
        printable(operation).into_owned()
    }
}

fn describe(outlook: &OutlookView) -> (&'static str, String) {
    let (heading, limit) = match outlook.decided_by {
        Decider::Journal => ("the handler's journal decides those of", ""),
        Decider::Takeover => ("the downstream recognizes those of", "the downstream's retention"),
        Decider::Lookup => ("the reconciler decides those of", "max_age"),
        Decider::Operator => ("new keys are BLOCKED for", ""),
    };
    let reason = outlook.reason.iter().map(|it| format!("because {it}"));
    let deadline =
        |at| format!("new keys will be BLOCKED from {at}, when the backup exceeds {limit}");
    let end = outlook.ends_at.iter().map(|at| format!("this quarantine ends by itself at {at}"));
    let details = reason.chain(outlook.decided_until.iter().map(deadline)).chain(end);
    (heading, Vec::from_iter(details.map(|it| format!("  {}\n", printable(&it)))).concat())
}
