//! The journal of `sdk/docs/contract.md`, with a map in place of its two tables.
//!
//! It sees only the `Idempotency-Journal` header, so wrong values there repeat an effect. No
//! journal is pruned within a run, but a request that is older than its retention gets none.

use std::collections::BTreeMap;
use std::time::Duration;

/// Why an attempt cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    Superseded,
    Blocked,
    /// The request has no journal, and is older than its retention.
    Pruned,
    /// The attempt may only continue a journal, and there is none.
    Missing,
    /// The request is pinned to another database than this one.
    WrongDatabase {
        own: String,
        has_journal: bool,
    },
}

#[derive(Clone, Default)]
pub(super) struct Journals {
    pub(super) identity: String,
    timeline: u32,
    journals: BTreeMap<String, Journal>,
    /// The result of each started step, by its provider key.
    steps: BTreeMap<String, Option<usize>>,
    holders: u64,
}

#[derive(Clone)]
struct Journal {
    began: u64,
    since: u64,
    digest: String,
    finished: bool,
    holder: u64,
}

/// An attempt's hold on a journal.
pub(super) struct Hold {
    key: String,
    began: u64,
    holder: u64,
    pin: Option<String>,
    /// Whether the request has moved to a database that may lack steps.
    is_lost: bool,
}

impl Hold {
    pub(super) fn provider_key(&self, step: &str) -> String {
        format!("{} {} {step}", self.key, self.began)
    }
}

/// The database that a request header pins, if its journal is required.
pub(super) fn pin(header: &str) -> Option<&str> {
    let mut parts = header.split(';').map(str::trim);
    parts.find_map(|part| part.strip_prefix("database=")).map(|value| value.trim_matches('"'))
}

impl Journals {
    /// A database whose identity has the form of PostgreSQL's.
    pub(super) fn new(token: &str) -> Self {
        Self { identity: format!("{token}-1-1-1-00000000"), ..Self::default() }
    }

    /// Returns to an earlier state under a new identity. Returns the keys of the lost steps.
    pub(super) fn rewind_to(&mut self, earlier: &Self) -> Vec<String> {
        self.timeline += 1;
        self.identity.replace_range(self.identity.len() - 8.., &format!("{:08X}", self.timeline));
        self.journals = earlier.journals.clone();
        let steps = std::mem::replace(&mut self.steps, earlier.steps.clone());
        steps.into_keys().filter(|key| !self.steps.contains_key(key)).collect()
    }

    /// Creates, takes over or replaces the journal that a request header names. `now` is Unix time
    /// by the database's clock.
    pub(super) fn begin(&mut self, header: &str, now: Duration) -> Result<Hold, Halt> {
        let parts = Vec::from_iter(header.split(';').map(str::trim));
        let value =
            |name| parts.iter().find_map(|it| it.strip_prefix(name)).ok_or(Halt::Superseded);
        let since = value("since=")?.parse().map_err(|_| Halt::Superseded)?;
        let (digest, restored) = (value("digest=")?.to_owned(), parts.contains(&"restored"));

        let has_journal = self.journals.get(parts[0]).is_some_and(|found| {
            found.digest == digest && (found.since == since || (restored && found.since < since))
        });
        let pin = pin(header).map(str::to_owned);
        if pin.as_ref().is_some_and(|pin| *pin != self.identity) {
            return Err(Halt::WrongDatabase { own: self.identity.clone(), has_journal });
        }
        if parts.contains(&"entry=existing") && !has_journal {
            return Err(Halt::Missing);
        }

        let retention = value("retention=").ok().and_then(|seconds| seconds.parse().ok());
        let expiry =
            retention.map(|seconds| Duration::from_millis(since) + Duration::from_secs(seconds));
        if expiry.is_some_and(|expiry| now >= expiry) && !self.journals.contains_key(parts[0]) {
            return Err(Halt::Pruned);
        }

        self.holders += 1;
        let (key, holder) = (parts[0].to_owned(), self.holders);
        let new = Journal { began: since, since, digest, finished: false, holder };
        let journal = self.journals.entry(key.clone()).or_insert_with(|| new.clone());
        let continues = !journal.finished || journal.since == since || restored;
        if journal.digest == new.digest && journal.since <= since && continues {
            (journal.since, journal.holder) = (since, holder);
        } else if journal.finished && journal.since < since && !restored {
            *journal = new;
        } else {
            return Err(Halt::Blocked);
        }
        Ok(Hold { key, began: journal.began, holder, pin, is_lost: parts.contains(&"lost") })
    }

    /// Returns a step's recorded result, or `None` if the attempt must now do the work.
    pub(super) fn start(
        &mut self,
        hold: &Hold,
        step: &str,
        repeatable: bool,
    ) -> Result<Option<usize>, Halt> {
        let finished = self.held(hold)?.finished;
        match self.steps.get(&hold.provider_key(step)) {
            Some(result) if result.is_some() || repeatable => Ok(*result),
            None if !finished => Ok(*self.steps.entry(hold.provider_key(step)).or_default()),
            _ => Err(Halt::Blocked),
        }
    }

    /// Starts a call that has no key. An accepted database cannot show that it is new.
    pub(super) fn start_once(&mut self, hold: &Hold, step: &str) -> Result<Option<usize>, Halt> {
        match self.start(hold, step, false)? {
            None if hold.is_lost => Err(Halt::Blocked),
            result => Ok(result),
        }
    }

    /// Records a result, and returns the first that was recorded.
    pub(super) fn record(&mut self, hold: &Hold, step: &str, result: usize) -> usize {
        *self.steps.entry(hold.provider_key(step)).or_default().get_or_insert(result)
    }

    pub(super) fn finish(&mut self, hold: &Hold) -> Result<(), Halt> {
        self.held(hold).map(|journal| journal.finished = true)
    }

    fn held(&mut self, hold: &Hold) -> Result<&mut Journal, Halt> {
        if hold.pin.as_ref().is_some_and(|pin| *pin != self.identity) {
            return Err(Halt::Superseded);
        }
        let journal = self.journals.get_mut(&hold.key);
        journal.filter(|journal| journal.holder == hold.holder).ok_or(Halt::Superseded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_request_continues_a_finished_journal_only_after_a_restore() {
        let mut journals = Journals::default();
        let first = journals.begin("k; since=1; digest=a", Duration::ZERO).unwrap();
        journals.record(&first, "mail", 7);
        journals.finish(&first).unwrap();
        let restored = journals.begin("k; since=2; digest=a; restored", Duration::ZERO).unwrap();
        assert_eq!(journals.start(&restored, "mail", false), Ok(Some(7)));
        let new = journals.begin("k; since=3; digest=a", Duration::ZERO).unwrap();
        assert_eq!(journals.start(&new, "mail", false), Ok(None));
        let retry = journals.begin("k; since=3; digest=a", Duration::ZERO).unwrap();
        assert_eq!(journals.start(&retry, "mail", false), Err(Halt::Blocked));
        assert_eq!(journals.finish(&new), Err(Halt::Superseded));
    }
}
