//! Holder IDs, fences, tokens and the timing bounds that make leases safe.
//!
//! The bounds depend on each other (see [`claim_ttl`]) and were checked with an explicit-state
//! model. `skew` is the maximum offset of a clock from the cluster median, so two clocks differ by
//! at most twice that.

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::time::Millis;

/// The maximum clock offset from the cluster median. Beyond it, a node stops issuing timestamps.
pub const MAX_CLOCK_SKEW: Millis = Millis::new(500);

/// The longest tolerated process pause between the last clock check and the network write.
pub const PAUSE: Millis = Millis::new(250);

/// The minimum lease: four times the skew, which leaves time for a claim's round trip.
pub const LEASE_MIN: Millis = Millis::new(4 * MAX_CLOCK_SKEW.get());

/// The longest time for which a copy of a claim may still be admitted.
pub const CLAIM_TTL_MAX: Millis = Millis::new(4000);

/// How long a forgotten record tells claimants to retry later.
///
/// A replica serves replays only within two seconds of contact with its leader, so after this
/// period no stale replica can replay the record.
pub const FORGET_WAIT: Millis = Millis::new(2000 + 2 * MAX_CLOCK_SKEW.get());

/// How long a tombstone outlives its watermark: until no earlier copy of a claim can be admitted,
/// plus two seconds of replica staleness.
pub const TOMBSTONE_LIFE: Millis =
    Millis::new(CLAIM_TTL_MAX.get() + 3 * MAX_CLOCK_SKEW.get() + 2000);

/// The clock skew allowance added to the lease and `max_execution` before an operator may release a
/// key.
pub const DRAIN_MARGIN: Millis = MAX_CLOCK_SKEW.times(2);

/// How long after its `seen` time a copy of a claim with this lease may be admitted.
///
/// The TTL is `min(4 s, (lease - 2 skew) / 2)`, saturating at zero. It is shorter than the lease,
/// so a copy cannot be granted after its sender has stopped waiting.
pub const fn claim_ttl(lease: Millis) -> Millis {
    let half = lease.minus(MAX_CLOCK_SKEW.times(2)).get() / 2;
    if half < CLAIM_TTL_MAX.get() { Millis::new(half) } else { CLAIM_TTL_MAX }
}

/// How long after sending the first copy of its claim a holder may start the upstream request.
pub const fn send_window(lease: Millis) -> Millis {
    lease.minus(MAX_CLOCK_SKEW.times(2)).minus(PAUSE)
}

/// A fencing token, greater than all earlier fences for the same record name.
///
/// It consists of the restore epoch (8 bits) and the shard's grant counter (45 bits), so a JSON
/// number represents it exactly. A generation is identified by its first fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fence(u64);

impl Fence {
    const COUNTER_BITS: u32 = 45;

    /// The fence of the `counter`th grant of a shard in a restore epoch.
    ///
    /// # Panics
    ///
    /// Panics if the counter exceeds 45 bits, which takes a million grants per second for a year.
    pub const fn new(epoch: u8, counter: u64) -> Self {
        assert!(counter >> Self::COUNTER_BITS == 0, "a shard's grant counter fits 45 bits");
        Self(((epoch as u64) << Self::COUNTER_BITS) | counter)
    }

    /// Returns the restore epoch in which the fence was issued.
    pub const fn epoch(self) -> u8 {
        (self.0 >> Self::COUNTER_BITS) as u8
    }

    /// Returns the shard's grant counter when the fence was issued.
    pub(crate) const fn counter(self) -> u64 {
        self.0 & ((1 << Self::COUNTER_BITS) - 1)
    }

    /// Wraps a client-supplied number without validating it.
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// The fence as a number of at most 53 bits.
    pub const fn as_number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a claimant by a digest of its credential and attempt ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HolderId(pub(crate) [u8; 16]);

impl HolderId {
    /// Computes the ID as the truncated SHA-256 of both length-prefixed inputs.
    pub fn of(credential: &[u8], attempt: &[u8]) -> Self {
        let mut digest = Context::new(&SHA256);
        digest.update(b"oncegate holder 1\0");
        for part in [credential, attempt] {
            digest.update(&(part.len() as u64).to_be_bytes());
            digest.update(part);
        }
        let mut half = [0; 16];
        half.copy_from_slice(&digest.finish().as_ref()[..16]);
        Self(half)
    }
}

/// Shows only the first bytes, because an anonymous holder has those of its token.
impl fmt::Debug for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HolderId").field(&&self.0[..4]).finish_non_exhaustive()
    }
}

/// The secret issued with a grant, required by `renew`, `complete`, `release` and `unknown`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Token([u8; 16]);

impl Token {
    /// Creates a token from random bytes.
    pub const fn new(random: [u8; 16]) -> Self {
        Self(random)
    }

    /// The token's bytes.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(secret)")
    }
}

/// The holder of a claim without an attempt ID. Nobody can name it again, so it needs no digest,
/// and the claim's random token identifies it. A [compact](crate::compact) form stores those bytes
/// once.
pub fn anonymous_holder(token: Token) -> HolderId {
    HolderId(*token.as_bytes())
}

#[cfg(test)]
mod tests;
