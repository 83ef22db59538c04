//! `oncegate policy init`: writes a first policy for an API that authenticates its own callers.
//!
//! This is the only source of that policy. The README and the guide show this command.

pub(super) mod lookup;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches};

use self::lookup::Lookup;
use crate::cli::ownership::quoted;
use crate::cli::{CliError, print_warnings};
use crate::config::Policy;

const CALLERS: &str = r#"# Your API authenticates callers. oncegate only compares credentials.
[auth.passthrough]
# A name for all callers of this API. They share one set of keys, so keys must be random.
tenant = "app"
# Every header and cookie that identifies a caller.
from = FROM
# A request with a used key and another credential gets 422. It does not run or get a replay.
credentials = "rotating"
"#;

const DEFAULTS: &str = r#"
# The rules for every POST and PATCH that has an Idempotency-Key.
[defaults]
# A key is valid for one request across the whole API, and not once for each route.
scope = "account"
# Keep keys for as long as clients retry. A browser's background sync can do so for a week.
retention = "7d"
# If your API crashes in a request, block that key until it expires.
on_unknown = "expire"
"#;

const MONEY: &str = r#"
# A route that pays, refunds or ships.
[[operation]]
# Its method and its whole path, as clients send them. {id} stands for one segment of a path.
match = ROUTE
# After a crash or a 503, block the key until an operator has checked what happened.
money = true
# Refuse a request without a key, because its retry would pay again.
required = true
# After a 500, the card may have been charged. Block the key in that case too.
store = { "500" = "unknown" }
# A 429 blocks the key as well, because a handler can pass on its provider's 429 after a charge.
# Does a rate limiter stand between oncegate and this handler? Then let the limiter add the header
# Idempotency-Outcome: retryable to its refusals, or move it in front of oncegate. If you can do
# neither, and the handler never passes on a 429, add "429" = "release" to the line above.
"#;

const RATE_LIMITER: &str = "\
Does a rate limiter stand between oncegate and a money route? Its 429 would block the key.
Let it add the header Idempotency-Outcome: retryable to its refusals, or move it in front of
oncegate. See docs/start/policy.md#declare-your-rate-limiter.";

const REFERENCES: &str =
    "# The fields of the request by which an operator finds the payment of a blocked key.\n";

#[derive(Debug, Args)]
struct Flags {
    /// The file to create, or - to print the policy
    #[arg(default_value = "policy.toml")]
    file: PathBuf,
    /// The name of a cookie that identifies a caller, such as sessionid. Can be repeated
    #[arg(long, value_name = "NAME")]
    session_cookie: Vec<String>,
    /// A route that pays, refunds or ships, such as 'POST /api/payments'. Can be repeated
    #[arg(long, value_name = "ROUTE")]
    money: Vec<String>,
    /// A field that identifies a payment, for the --money routes just before it: /order_id in a
    /// JSON body, form:order_id or query:order_id. Can be repeated
    #[arg(long, value_name = "FIELD")]
    reference: Vec<String>,
    /// A URL that says whether an order is paid, for the --money route just before it. oncegate
    /// adds the route's references to its query, unless it has placeholders. Can be repeated
    #[arg(long, value_name = "URL")]
    lookup: Vec<String>,
    /// How long your provider may take to show a charge, such as 5m. After that, a lookup that
    /// finds none can release the key. Each --lookup needs one
    #[arg(long, value_name = "DURATION")]
    release_after: Vec<String>,
}

/// The flags, with each `--reference` and `--lookup` assigned to its routes by its position.
#[derive(Debug)]
pub(super) struct InitArgs {
    file: PathBuf,
    cookies: Vec<String>,
    groups: Vec<MoneyRoutes>,
}

/// Consecutive `--money` flags, and the flags that follow them.
#[derive(Debug, Default)]
struct MoneyRoutes {
    routes: Vec<String>,
    references: Vec<String>,
    lookup: Option<Lookup>,
}

enum Flag {
    Money(String),
    Reference(String),
    Lookup(Lookup),
}

impl FromArgMatches for InitArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Flags { file, session_cookie, money, reference, lookup, release_after } =
            Flags::from_arg_matches(matches)?;
        let lookup = Lookup::pair(lookup, release_after)?;
        let positions = |flag| matches.indices_of(flag).into_iter().flatten();
        let routes = positions("money").zip(money.into_iter().map(Flag::Money));
        let references = positions("reference").zip(reference.into_iter().map(Flag::Reference));
        let lookups = positions("lookup").zip(lookup.into_iter().map(Flag::Lookup));
        let misplaced =
            |message| clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message);

        let mut groups = Vec::<MoneyRoutes>::new();
        for flag in BTreeMap::from_iter(routes.chain(references).chain(lookups)).into_values() {
            match (flag, groups.last_mut()) {
                (Flag::Money(route), Some(group))
                    if group.references.is_empty() && group.lookup.is_none() =>
                {
                    group.routes.push(route);
                }
                (Flag::Money(route), _) => {
                    groups.push(MoneyRoutes { routes: vec![route], ..MoneyRoutes::default() });
                }
                (Flag::Reference(field), Some(group)) => group.references.push(field),
                (Flag::Reference(_), None) => {
                    let message = "put each --reference after the --money route that it belongs to";
                    return Err(misplaced(message));
                }
                (Flag::Lookup(lookup), Some(group))
                    if group.routes.len() == 1 && group.lookup.is_none() =>
                {
                    group.lookup = Some(lookup);
                }
                // A lookup that finds an order's payment would also complete its refund.
                (Flag::Lookup(_), _) => {
                    return Err(misplaced(
                        "a --lookup fits one route; give that --money route first, and then its \
                         own --reference and --lookup",
                    ));
                }
            }
        }
        Ok(Self { file, cookies: session_cookie, groups })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for InitArgs {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

pub(super) fn run(args: &InitArgs) -> Result<(), CliError> {
    let text = args.policy();
    let (_, warnings) = Policy::parse(&args.file, &text).map_err(|error| {
        // The lines of a file that was never written would not help anyone.
        let messages = Vec::from_iter(error.findings.iter().map(|finding| &*finding.message));
        CliError::Message(format!("nothing was written; check the flags: {}", messages.join("; ")))
    })?;
    print_warnings(&warnings);
    if args.file == Path::new("-") {
        print!("{text}");
        return Ok(());
    }

    let name = args.file.display();
    create(&args.file, &text).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => CliError::Message(format!(
            "{name} exists, and was not changed; name another file, or - to print the policy"
        )),
        _ => CliError::Message(format!("{name}: {error}")),
    })?;
    println!(
        "Wrote {name}. Read its comments, and then try it in front of a test instance of your \
         API:\n\n  oncegate dev --upstream http://127.0.0.1:3000 --policy {} --data-dir trial",
        quoted(&args.file)
    );
    if !args.groups.is_empty() {
        println!("\n{RATE_LIMITER}");
    }
    Ok(())
}

/// Writes a new file, or none: half a policy could lack a money route and still be valid.
fn create(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(text.as_bytes()).inspect_err(|_| {
        let _ = fs::remove_file(path);
    })
}

impl InitArgs {
    fn policy(&self) -> String {
        let cookies = self.cookies.iter().map(|name| format!("cookie:{name}"));
        let from = Vec::from_iter(["header:Authorization".to_owned()].into_iter().chain(cookies));
        let mut text = CALLERS.replace("FROM", &array(&from)) + DEFAULTS;

        for MoneyRoutes { routes, references, lookup } in &self.groups {
            for route in routes {
                text += &MONEY.replace("ROUTE", &string(route));
                if !references.is_empty() {
                    text += &format!("{REFERENCES}references = {}\n", array(references));
                }
                if let Some(lookup) = lookup {
                    text += &lookup.table(route, references);
                }
            }
        }
        text
    }
}

/// A TOML string with exactly this value.
fn string(value: &str) -> String {
    toml_edit::Value::from(value).to_string()
}

fn array(values: &[String]) -> String {
    toml_edit::Array::from_iter(values).to_string()
}
