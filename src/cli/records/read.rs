//! Finds the one record that `records show` and `records get` are asked for.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::session::{Session, block_on};
use super::{ReadArgs, summary};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::{decode, decode_record};

const NO_MATCH: &str = "no record has this reference, key, request ID or trace ID; a request may \
                        still have run, if its record has expired or was lost before a restore";
const SEVERAL: &str =
    "several records match; run `oncegate records list VALUE`, and choose one with --record";
const ONLY_KEY: &str = "no other record has this key; `oncegate records list VALUE` also scans \
                        for records that have it as another ID";
pub(super) const OTHERS_MAY_MATCH: &str =
    "other records may match too; scanning for them (Ctrl-C stops the scan)";

pub(super) fn show(args: &ReadArgs) -> Result<(), CliError> {
    let Some(value) = args.value.as_deref().filter(|_| !args.api.json) else {
        return summary::show(document(args)?, args.api.json);
    };

    let mut search = Search::new(&args.api, value);
    search.continue_until(|search| search.found.is_some())?;
    summary::show(search.read()?, false)?;

    // The exit status says that the match is the only one.
    if !search.is_finished && !search.has_only_key() {
        eprintln!("{OTHERS_MAY_MATCH}");
        search.continue_until(Search::has_only_key)?;
    }
    if !search.is_finished {
        eprintln!("{ONLY_KEY}");
    }
    Ok(())
}

/// Scripts act on this record, so a value is searched for to the end.
pub(super) fn document(args: &ReadArgs) -> Result<Value, CliError> {
    let Some(value) = &args.value else {
        return args.api.get("/v1/admin/record", &args.which.members());
    };
    let mut search = Search::new(&args.api, value);
    search.continue_until(|_| false)?;
    search.read()
}

#[derive(Deserialize)]
struct Page {
    records: Vec<Value>,
    next: Option<String>,
    #[serde(default)]
    has_all_keys: bool,
}

struct Match {
    id: String,
    is_by_key: bool,
}

/// A search that fails at its second match.
struct Search<'a> {
    api: &'a ApiArgs,
    value: &'a str,
    found: Option<Match>,
    after: Option<String>,
    has_all_keys: bool,
    is_finished: bool,
}

impl<'a> Search<'a> {
    fn new(api: &'a ApiArgs, value: &'a str) -> Self {
        Self { api, value, found: None, after: None, has_all_keys: false, is_finished: false }
    }

    fn has_only_key(&self) -> bool {
        self.has_all_keys && self.found.as_ref().is_some_and(|found| found.is_by_key)
    }

    fn continue_until(&mut self, suffices: impl Fn(&Self) -> bool) -> Result<(), CliError> {
        let access = self.api.access()?;
        let mut session = Session::new(&access);
        block_on(async {
            while !self.is_finished && !suffices(self) {
                let mut query = vec![("limit", "2".to_owned()), ("q", self.value.to_owned())];
                query.extend(self.after.take().map(|after| ("after", after)));

                let response = session.get("/v1/admin/records", &query).await;
                let (status, page) = response.map_err(CliError::Message)?;
                self.add(decode(&self.api.check_status(status, page)?)?)?;
            }
            Ok(())
        })?
    }

    fn add(&mut self, mut page: Page) -> Result<(), CliError> {
        for record in &mut page.records {
            let named = decode_record(record)?.named;
            let found = Match { is_by_key: named.key == self.value, id: named.record };
            if self.found.replace(found).is_some() {
                return Err(CliError::Message(SEVERAL.to_owned()));
            }
        }
        self.has_all_keys = page.has_all_keys;
        self.is_finished = page.next.is_none();
        self.after = page.next;
        Ok(())
    }

    fn read(&self) -> Result<Value, CliError> {
        let found = self.found.as_ref().ok_or_else(|| CliError::Message(NO_MATCH.to_owned()))?;
        let selector = Map::from_iter([("record".to_owned(), Value::from(found.id.as_str()))]);
        self.api.get("/v1/admin/record", &selector)
    }
}
