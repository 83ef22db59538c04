//! The record of a request that completed at its first attempt.

use serde_bytes::ByteBuf;

use super::request::{CompactRequest, Request};
use crate::journal::Journal;
use crate::lease::Fence;
use crate::record::{Generation, Record, Revision, State};
use crate::time::{Millis, Timestamp};
use crate::{envelope, packed};

/// A completed generation with one grant and one [packed] response.
#[derive(Debug)]
pub struct CompactRecord {
    fence: Fence,
    request: CompactRequest,
    /// In little-endian milliseconds, which reach beyond the year 10000.
    granted_at: [u8; 6],
    completed_after: Millis,
    status: u16,
    /// How many first bytes the response shares with the details: the ID of an encryption key.
    shared: u8,
    /// The rest of the packed response.
    response: ByteBuf,
    journal: Option<Box<Journal>>,
}

envelope! { struct CompactRecord {
    fence, request, granted_at, completed_after, status, shared, response;
    1 @ 12 => journal,
}}

impl CompactRecord {
    /// Returns `None` if this form cannot hold all of `record`. Replicas must agree on that, so the
    /// conditions may change only for fields of a later feature version.
    pub fn of(record: &Record) -> Option<Self> {
        let Record::Live(generation) = record else { return None };
        let Generation {
            id,
            fence,
            token,
            holder: Some(holder),
            ref print,
            ref search_terms,
            provisional: false,
            cause: None,
            trail: None,
            release: None,
            terms,
            first_granted_at,
            granted_at,
            lease,
            attempts: 1,
            tainted: false,
            ref operation,
            lineage: None,
            state: State::Done { completed_at, retain_until, ref revisions, by_operator: false },
            ref history,
            ref journal,
            stored: None,
            clock_lag: Millis::ZERO,
        } = **generation
        else {
            return None;
        };
        let [Revision { at, response }] = &revisions[..] else { return None };
        let value = packed::value_of(response)?;

        let has_one_grant = id == fence && first_granted_at == granted_at && history.is_empty();
        let has_usual_times = granted_at <= completed_at
            && *at == completed_at
            && retain_until == terms.retention.until(completed_at);
        let [granted_ms @ .., 0, 0] = granted_at.as_millis().to_le_bytes() else { return None };
        if !has_one_grant || !has_usual_times {
            return None;
        }

        let pairs = print.details().unwrap_or_default().iter().zip(value).take(u8::MAX.into());
        let shared = pairs.take_while(|(one, other)| one == other).count();
        let request = Request {
            token,
            holder,
            print: print.clone(),
            terms,
            lease,
            operation: operation.clone(),
            search_terms: search_terms.clone(),
        };
        Some(Self {
            fence,
            request: request.compact()?,
            granted_at: granted_ms,
            completed_after: completed_at.since(granted_at),
            status: response.status,
            shared: shared as u8,
            response: ByteBuf::from(&value[shared..]),
            journal: journal.clone(),
        })
    }

    /// Reverses [`Self::of`]. Returns `None` if the value is malformed.
    pub fn expand(self) -> Option<Record> {
        let value = match self.request.details.get(..self.shared.into())? {
            [] => self.response.into_vec(),
            shared => [shared, &self.response].concat(),
        };
        let Request { token, holder, print, terms, lease, operation, search_terms } =
            self.request.expand();

        let mut granted_ms = [0; 8];
        granted_ms[..6].copy_from_slice(&self.granted_at);
        let granted_at = Timestamp::from_millis(u64::from_le_bytes(granted_ms));
        let completed_at = granted_at.plus(self.completed_after);
        let response = packed::with_value(self.status, value);
        let state = State::Done {
            completed_at,
            retain_until: terms.retention.until(completed_at),
            revisions: vec![Revision { at: completed_at, response }],
            by_operator: false,
        };

        Some(Record::from(Generation {
            id: self.fence,
            fence: self.fence,
            token,
            holder: Some(holder),
            print,
            search_terms,
            provisional: false,
            cause: None,
            trail: None,
            release: None,
            terms,
            first_granted_at: granted_at,
            granted_at,
            lease,
            attempts: 1,
            tainted: false,
            operation,
            lineage: None,
            state,
            history: Vec::new(),
            journal: self.journal,
            stored: None,
            clock_lag: Millis::ZERO,
        }))
    }
}
