//! `oncegate policy add-lookup`: gives one route of a policy file a lookup, and keeps the rest.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use tempfile::NamedTempFile;
use toml_edit::{Document, Item, Table, Value};

use super::init::lookup::Lookup;
use super::inspect;
use crate::cli::ownership::quoted;
use crate::cli::{CliError, print_warnings};
use crate::config::Policy;

#[derive(Debug, Args)]
pub(super) struct AddLookupArgs {
    /// The policy file to change
    file: PathBuf,
    /// The "match" of one [[operation]] in that file, such as 'POST /api/payments'
    route: String,
    /// A URL that says whether an order is paid. oncegate adds the route's references to its query,
    /// unless it has placeholders
    #[arg(long, value_name = "URL")]
    url: String,
    /// How long your provider may take to show a charge, such as 5m. If it is too short, a customer
    /// pays twice
    #[arg(long, value_name = "DURATION")]
    release_after: String,
    /// Declare that your handler refuses a second payment of an order, whoever sends it
    #[arg(long)]
    unique: bool,
}

pub(super) fn run(args: &AddLookupArgs) -> Result<(), CliError> {
    let name = args.file.display();
    let failed = |cause: String| CliError::Message(format!("{name} was not changed: {cause}"));
    inspect(&args.file)?;
    let original = fs::read(&args.file).map_err(|error| failed(error.to_string()))?;
    let original = String::from_utf8(original).map_err(|_| failed("save it as UTF-8".into()))?;
    let (mark, text) = original.split_at(if original.starts_with('\u{feff}') { 3 } else { 0 });

    let changed = with_lookup(text, args).map_err(failed)?;
    let (_, warnings) = Policy::parse(&args.file, &changed).map_err(|error| {
        // The lines of a file that was never written would not help anyone.
        failed(Vec::from_iter(error.findings.iter().map(|finding| &*finding.message)).join("; "))
    })?;
    print_warnings(&warnings);
    replace(&args.file, &[mark, &changed].concat()).map_err(|error| failed(error.to_string()))?;

    println!(
        "Added the lookup to {name}. Read its comments, and then apply it:\n\n  \
         oncegate policy apply {}",
        quoted(&args.file)
    );
    Ok(())
}

/// Inserts the table below the operation's last setting.
fn with_lookup(text: &str, args: &AddLookupArgs) -> Result<String, String> {
    let route = &args.route;
    let document = Document::parse(text).map_err(|error| error.message().to_owned())?;
    let operations = document.get("operation").and_then(Item::as_array_of_tables);
    let has_route = |operation: &&Table| texts(operation.get("match")) == [route.clone()];
    let matching = Vec::from_iter(operations.into_iter().flatten().filter(has_route));
    let [operation] = matching[..] else {
        return Err(format!(
            "it needs exactly one [[operation]] table whose only \"match\" is {route:?}. \
             Otherwise copy the table that `oncegate policy init - --money ROUTE --lookup URL \
             --release-after DURATION` prints"
        ));
    };
    if operation.contains_key("reconcile") {
        return Err(format!("{route:?} already has a lookup"));
    }

    let lookup = Lookup::new(args.url.clone(), args.release_after.clone());
    let inherited = || document.get("defaults")?.get("references");
    let references = texts(operation.get("references").or_else(inherited));
    let mut table = lookup.table(route, &references);
    if args.unique {
        table = table.replace("\n# unique = true", "\nunique = true");
    }
    if text.contains("\r\n") {
        table = table.replace('\n', "\r\n");
    }

    let ends = operation.get_values().into_iter().filter_map(|(_, value)| Some(value.span()?.end));
    let last = ends.max().unwrap_or_default();
    let line_end = text[last..].find('\n').map_or(text.len(), |offset| last + offset + 1);
    Ok([&text[..line_end], &table, &text[line_end..]].concat())
}

/// The strings of a setting that takes one or a list.
fn texts(setting: Option<&Item>) -> Vec<String> {
    let values = match setting.and_then(Item::as_value) {
        Some(Value::Array(values)) => Vec::from_iter(values),
        value => Vec::from_iter(value),
    };
    values.into_iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Writes the whole file or nothing: half a policy could lack a money route and still be valid.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    file.write_all(text.as_bytes())?;

    let old = fs::metadata(&path)?;
    file.as_file().set_permissions(old.permissions())?;
    fchown(file.as_file(), Some(old.uid()), Some(old.gid()))
        .map_err(|error| io::Error::other(format!("cannot keep its owner and group: {error}")))?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    Ok(())
}
