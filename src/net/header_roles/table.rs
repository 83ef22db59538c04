//! The numbered versions of the table of names.
//!
//! A record notes the number of the table that selected its context, and its retries are read under
//! that table. Table 1 is in the other modules, and each later one is a file of changes. A released
//! table never changes. To add one, write its file, and let a new feature version select it in
//! `request::context`.

use std::collections::HashSet;
use std::sync::LazyLock;

use foldhash::fast::RandomState;
use serde::Deserialize;

use super::{Role, cookies, transit};

/// What each table after the first changes.
pub(super) const FILES: [&str; 1] = [include_str!("table_2.toml")];

static CHANGES: LazyLock<[Changes; FILES.len()]> =
    LazyLock::new(|| FILES.map(|text| toml::from_str(text).expect("a test reads each table")));

/// A version of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Table(u8);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    accounts: Names,
    credentials: Names,
    actions: Names,
    session_cookies: Names,
    dropped_headers: Names,
    dropped_cookies: Names,
}

#[derive(Deserialize)]
#[serde(from = "Vec<String>")]
struct Names {
    whole: HashSet<String, RandomState>,
    /// What stands before and after the `*` of each pattern.
    patterns: Vec<(String, String)>,
}

impl Table {
    pub(crate) const FIRST: Self = Self(0);
    pub(crate) const SECOND: Self = Self(1);
    pub(crate) const NEWEST: Self = Self(FILES.len() as u8);

    /// The table with this stored number, which counts from 0, if this release has it.
    pub(crate) fn of_index(index: u8) -> Option<Self> {
        Some(Self(index)).filter(|table| *table <= Self::NEWEST)
    }

    pub(crate) const fn index(self) -> u8 {
        self.0
    }

    /// The role of the header with this lowercase name.
    pub(crate) fn header_role(self, name: &str) -> Option<Role> {
        let added = self.changes().iter().rev().find_map(|changes| changes.role(name));
        added.or_else(|| Role::of_header_words(name)).filter(|_| !self.drops_header(name))
    }

    /// Whether a cookie names the caller or its account.
    pub(crate) fn is_session_cookie(self, name: &str) -> bool {
        // These prefixes only tell a browser how to keep the cookie.
        let bare = ["__Host-", "__Secure-"].iter().find_map(|prefix| name.strip_prefix(prefix));
        let name = bare.filter(|_| self >= Self::SECOND).unwrap_or(name);

        let is_added = self.changes().iter().any(|it| it.session_cookies.contains(name));
        (is_added || cookies::is_session(name)) && !self.drops_cookie(name)
    }

    /// Whether a retry may differ in the header with this lowercase name, whoever sends it.
    pub(crate) fn is_transit_header(self, name: &str) -> bool {
        // A pattern of the first table must not hide a credential.
        let has_role = || matches!(self.header_role(name), Some(Role::Credential | Role::Account));
        (transit::is_listed(name) && !has_role()) || self.drops_header(name)
    }

    /// Likewise for a cookie.
    pub(crate) fn is_transit_cookie(self, name: &str) -> bool {
        cookies::is_transit(name) || self.drops_cookie(name)
    }

    /// Whether the first table may compare this header, and this one does not.
    pub(crate) fn drops_header(self, name: &str) -> bool {
        self.changes().iter().any(|changes| changes.dropped_headers.contains(name))
    }

    /// Likewise for a cookie.
    pub(crate) fn drops_cookie(self, name: &str) -> bool {
        self.changes().iter().any(|changes| changes.dropped_cookies.contains(name))
    }

    fn changes(self) -> &'static [Changes] {
        &CHANGES[..self.0.into()]
    }
}

impl Changes {
    fn role(&self, name: &str) -> Option<Role> {
        let lists = [
            (&self.accounts, Role::Account),
            (&self.credentials, Role::Credential),
            (&self.actions, Role::DryRun),
        ];
        lists.into_iter().find_map(|(names, role)| names.contains(name).then_some(role))
    }
}

impl Names {
    fn contains(&self, name: &str) -> bool {
        let matches = |(start, end): &(String, String)| {
            name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
        };
        self.whole.contains(name) || self.patterns.iter().any(matches)
    }
}

impl From<Vec<String>> for Names {
    fn from(names: Vec<String>) -> Self {
        let patterns = names.iter().filter_map(|name| name.split_once('*'));
        let patterns = patterns.map(|(start, end)| (start.to_owned(), end.to_owned())).collect();
        Self { whole: names.into_iter().filter(|name| !name.contains('*')).collect(), patterns }
    }
}
