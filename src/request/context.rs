//! The *context* of a request: the headers that say who sends it, for which account, and whether it
//! is only a dry run.
//!
//! Two users behind one staging password may send the same key and body. The second must not get
//! the first one's response. But it cannot get a record of its own either, because it may be the
//! first user with a new session, whose request would run again. So a record keeps a hash of each
//! such header, and a request that differs in one is refused.
//!
//! The shard compares contexts as bytes. If they differ, [`RequestContext::differences`] says
//! whether that matters, and the claim otherwise goes on with the stored context. For that it reads
//! the request under the record's [`Table`] of names.

mod collect;
mod hosts;
mod refusal;
mod sender;
mod stored;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::refusal::Differences;
pub(crate) use self::sender::{ContextReader, RequestContext};
pub(crate) use self::stored::{account_headers, names_user};
use crate::net::header_roles::Table;

/// Which parts of a caller's requests are compared. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Coverage {
    /// For an identified user, who may refresh any credential.
    Accounts = 1,
    /// For a caller that may be several users.
    Credentials = 2,
    /// For a request without a known credential, in which anything might be one.
    Everything = 3,
}

/// The kinds of entries. Their numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// The subject of a JWT, or the name of another user who shares keys.
    Subject = 1,
    Host = 2,
    DryRun = 3,
    Account = 4,
    Credential = 5,
    SessionCookie = 6,
    OtherHeader = 7,
    OtherCookie = 8,
    /// Shows that the policy ignores every cookie.
    AllCookies = 9,
    /// All the entries for which there was no room.
    Rest = 10,
    /// A cookie that only its entry in `from` shows to be a session.
    ListedCookie = 11,
}

/// A part, and what tells its entries apart. That is the name of a header of the table, so that an
/// error can name it. Any other name may hold personal data, and is hashed.
type Label = (Part, Vec<u8>);

/// The hash of a value.
type Hash = [u8; 8];

/// Stands for the value of a part that the policy ignores, also if the request lacks it. A later
/// policy may not ignore it, and must still accept the request's retry.
const IGNORED: Hash = [0; 8];

/// Marks the coverage of an import, whose request may have had more headers than are known.
const PARTIAL: u8 = 0x80;

/// The coverage takes the lowest bits of the first byte, and the table's index those above.
const COVERAGE_BITS: u8 = 2;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Context {
    coverage: Coverage,
    table: Table,
    is_partial: bool,
    entries: BTreeMap<Label, Hash>,
    /// The names that are hashed in labels. A stored context has none.
    names: BTreeMap<Label, String>,
    /// The headers that oncegate itself reads. They are not stored, but the policy of a stored
    /// context may not have read them yet.
    ours: BTreeSet<Label>,
    /// Whether the policy lets this caller share the responses of a user. It is not stored.
    ignores_subject: bool,
}

impl Part {
    const ALL: [Self; 11] = [
        Self::Subject,
        Self::Host,
        Self::DryRun,
        Self::Account,
        Self::Credential,
        Self::SessionCookie,
        Self::OtherHeader,
        Self::OtherCookie,
        Self::AllCookies,
        Self::Rest,
        Self::ListedCookie,
    ];

    /// The least coverage that includes it.
    fn coverage(self) -> Coverage {
        match self {
            Self::Subject | Self::Host | Self::DryRun | Self::Account | Self::Rest => {
                Coverage::Accounts
            }
            Self::Credential | Self::SessionCookie | Self::AllCookies | Self::ListedCookie => {
                Coverage::Credentials
            }
            Self::OtherHeader | Self::OtherCookie => Coverage::Everything,
        }
    }

    /// Whether it may be a credential.
    fn is_secret(self) -> bool {
        self.coverage() > Coverage::Accounts
    }

    fn is_cookie(self) -> bool {
        matches!(self, Self::SessionCookie | Self::OtherCookie | Self::ListedCookie)
    }
}

impl Context {
    fn empty(coverage: Coverage, table: Table) -> Self {
        Self {
            coverage,
            table,
            is_partial: false,
            entries: BTreeMap::new(),
            names: BTreeMap::new(),
            ours: BTreeSet::new(),
            ignores_subject: false,
        }
    }

    /// The coverage and the table, and then each entry as its part, the length of its label, the
    /// label and a hash.
    fn encode(&self) -> Vec<u8> {
        let head = self.coverage as u8 | self.table.index() << COVERAGE_BITS;
        let mut out = vec![head | if self.is_partial { PARTIAL } else { 0 }];
        for ((part, label), hash) in &self.entries {
            out.extend([*part as u8, u8::try_from(label.len()).expect("labels are short")]);
            out.extend(label.iter().chain(hash));
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, mut rest) = bytes.split_first()?;
        let coverages = [Coverage::Accounts, Coverage::Credentials, Coverage::Everything];
        let coverage = coverages.into_iter().find(|it| *it as u8 == head % (1 << COVERAGE_BITS))?;
        let table = Table::of_index((head & !PARTIAL) >> COVERAGE_BITS)?;

        let mut entries = BTreeMap::new();
        while let [tag, length, after @ ..] = rest {
            let part = Part::ALL.into_iter().find(|it| *it as u8 == *tag)?;
            let (label, after) = after.split_at_checked(usize::from(*length))?;
            let (hash, after) = after.split_first_chunk()?;
            entries.insert((part, label.to_vec()), *hash);
            rest = after;
        }
        let is_partial = head & PARTIAL != 0;
        rest.is_empty().then_some(Self { is_partial, entries, ..Self::empty(coverage, table) })
    }

    /// What keeps this request from being a retry of the one with the `stored` context, which has
    /// the same table.
    fn differences(self, stored: &Self) -> Option<Differences> {
        let labels = self.differing_labels(stored);
        let is_secret = |(part, _): &Label| match part {
            // The parts overflow in their order, so every account has an entry before any secret.
            Part::Rest => [&self, stored].iter().all(|it| !it.overflows() || it.keeps_secret()),
            part => part.is_secret(),
        };
        let are_only_credentials = labels.iter().all(is_secret);
        (!labels.is_empty()).then_some(Differences { context: self, labels, are_only_credentials })
    }

    fn overflows(&self) -> bool {
        self.entries.contains_key(&(Part::Rest, Vec::new()))
    }

    fn keeps_secret(&self) -> bool {
        self.entries.iter().any(|((part, _), hash)| part.is_secret() && *hash != IGNORED)
    }

    fn differing_labels(&self, stored: &Self) -> Vec<Label> {
        let both = [self, stored];
        let coverage = self.coverage.min(stored.coverage);
        let all_cookies = (Part::AllCookies, Vec::new());
        let ignores_cookies = both.iter().any(|it| it.entries.contains_key(&all_cookies));
        let differs = |label: &&Label| match both.map(|it| it.entries.get(*label)) {
            [Some(&IGNORED), _] | [_, Some(&IGNORED)] => false,
            [Some(own), Some(first)] => own != first,
            // A request may reach a node by its address, and `from` may have changed.
            _ if matches!(label.0, Part::Host | Part::ListedCookie) => false,
            // The first table does not show that a user has shared responses on purpose.
            _ if label.0 == Part::Subject => {
                self.table >= Table::SECOND && !self.ignores_subject && !stored.is_partial
            }
            [_, first] => first.is_some() || !stored.is_partial,
        };

        let labels = BTreeSet::from_iter(both.iter().flat_map(|it| it.entries.keys()));
        let is_compared = |label: &&Label| {
            let is_ignored = self.ours.contains(label) || (label.0.is_cookie() && ignores_cookies);
            label.0.coverage() <= coverage && !is_ignored && !is_dropped(label)
        };
        labels.into_iter().filter(is_compared).filter(differs).cloned().collect()
    }
}

/// Whether a record of an earlier table names a header that is no longer compared.
fn is_dropped((part, name): &Label) -> bool {
    let has_name = matches!(part, Part::DryRun | Part::Account | Part::Credential);
    has_name && str::from_utf8(name).is_ok_and(|name| Table::NEWEST.drops_header(name))
}
