//! Generates seeded commands for a few keys. Most are valid; the rest are late, duplicated, forged
//! or inapplicable.

use std::collections::BTreeMap;

use protocol::cause::Cause;
use protocol::command::{Claim, Grant, Verdict};
use protocol::lineage::Handover;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::response::{StoredBody, StoredResponse};
use protocol::{
    Batch, Command, CommandOutput, Fence, Fingerprint, HolderId, Millis, Outcome, RecordName,
    ReleaseEvidence, ShardPosition, Timestamp, Token,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// How many old shard positions a sender may still hold.
const REMEMBERED: usize = 8;

pub(crate) struct Generator {
    rng: StdRng,
    now: u64,
    positions: Vec<ShardPosition>,
    grants: BTreeMap<RecordName, Vec<Grant>>,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self {
            rng,
            now: 1_000_000,
            positions: vec![ShardPosition::default()],
            grants: BTreeMap::new(),
        }
    }

    /// Generates an entry with up to `most` commands. Its timestamp may go backwards.
    pub(crate) fn batch(&mut self, most: usize) -> Batch {
        self.now += self.pick(&[0, 0, 1, 100, 700, 1500, 4000, 10_000]);
        let at = Timestamp::from_millis(self.now - self.pick(&[0, 0, 0, 900]));
        let count = self.rng.random_range(1..=most);
        Batch { at, order: None, commands: (0..count).map(|_| self.command()).collect() }
    }

    /// Records the grants and positions in the outputs.
    pub(crate) fn learn(&mut self, batch: &Batch, decided: &[CommandOutput]) {
        for (command, decided) in batch.commands.iter().zip(decided) {
            let grants = self.grants.entry(command.name().clone()).or_default();
            match &decided.outcome {
                Outcome::Granted { grant, .. } => grants.push(*grant),
                // Pair the operator's fence with the holder's token, as a misbehaving holder might.
                Outcome::Resolved { fence } => {
                    let token = grants.last().map_or(Token::new([0; 16]), |grant| grant.token);
                    grants.push(Grant { fence: *fence, token });
                }
                _ => {}
            }
            if self.positions.last() != Some(&decided.basis) {
                self.positions.push(decided.basis);
            }
        }
        let forgotten = self.positions.len().saturating_sub(REMEMBERED);
        self.positions.drain(..forgotten);
    }

    fn command(&mut self) -> Command {
        let name = RecordName::from_bytes(vec![self.pick(b"abc")]);
        match self.rng.random_range(0..100) {
            0..38 => Command::Claim(self.claim(name)),
            38..46 => {
                let lease = Millis::new(self.pick(&[0, 1000, 5000, 20_000]));
                Command::Renew { grant: self.grant(&name), lease, name }
            }
            46..60 => {
                let response = self.response();
                Command::Complete { grant: self.grant(&name), response, name }
            }
            60..66 => Command::Release {
                grant: self.grant(&name),
                name,
                evidence: ReleaseEvidence::NotSent,
            },
            66..73 => Command::Unknown { grant: self.grant(&name), name, cause: Cause::Reported },
            73..81 => Command::Resolve {
                fence: self.grant(&name).fence,
                verdict: match self.rng.random_bool(0.4) {
                    true => Verdict::Completed(self.response()),
                    false => Verdict::Released(ReleaseEvidence::Operator),
                },
                by: "ann".to_owned(),
                reason: "checked".to_owned(),
                force: self.rng.random_bool(0.3),
                name,
                handover: Handover::None,
            },
            81..85 => Command::Forget { fence: self.grant(&name).fence, name },
            85..90 => Command::Revise {
                response: self.response(),
                operation: self.operation(),
                generation: None,
                name,
            },
            _ => Command::Expire { name },
        }
    }

    fn claim(&mut self, name: RecordName) -> Claim {
        let attempt = self.pick(&[1_u8, 2, 3]);
        Claim {
            naming: 0,
            name,
            operation: self.operation(),
            holder: holder(attempt),
            seen: self.seen(),
            print: Fingerprint { version: 1, digest: [self.pick(&[1, 1, 1, 1, 2]); 32] }.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: Millis::new(self.pick(&[0, 2000, 3000, 5000, 10_000, 20_000])),
            terms: RecordPolicy {
                retention: match self.pick(&[1000, 8000, 30_000, 0]) {
                    0 => Retention::Forever,
                    millis => Retention::For(Millis::new(millis)),
                },
                on_unknown: match self.pick(&[0, 0, 12_000, 40_000, 90_000]) {
                    0 => OnUnknown::FailClosed,
                    millis => OnUnknown::Takeover {
                        downstream_retention: Millis::new(millis),
                        by_client_key: true,
                    },
                },
                max_execution: Millis::new(self.pick(&[2000, 8000])),
                expires_unknown: false,
            },
            token: Token::new(self.rng.random()),
        }
    }

    /// Picks a shard position: usually the latest, sometimes stale, zero or from another epoch.
    fn seen(&mut self) -> ShardPosition {
        let newest = *self.positions.last().expect("at least the empty basis");
        let time = Timestamp::from_millis(self.now - self.pick(&[0, 0, 0, 400, 1600, 5000]));
        match self.rng.random_range(0..20) {
            0..13 => ShardPosition { time, ..newest },
            13..17 => {
                ShardPosition { time, ..*self.positions.choose(&mut self.rng).expect("a basis") }
            }
            17..19 => ShardPosition { index: 0, time, ..newest },
            _ => ShardPosition { epoch: newest.epoch.wrapping_add(1), time, ..newest },
        }
    }

    /// Mostly the newest grant of the name, sometimes an old or a forged one.
    fn grant(&mut self, name: &RecordName) -> Grant {
        let forged = Grant { fence: Fence::new(0, 1), token: Token::new([0; 16]) };
        let grants = self.grants.get(name).map_or(&[][..], Vec::as_slice);
        match self.rng.random_range(0..20) {
            0..16 => grants.last().copied().unwrap_or(forged),
            16..19 => grants.choose(&mut self.rng).copied().unwrap_or(forged),
            _ => Grant { token: forged.token, ..grants.last().copied().unwrap_or(forged) },
        }
    }

    fn operation(&mut self) -> Option<String> {
        self.pick(&[None, None, None, Some("other")]).map(str::to_owned)
    }

    fn response(&mut self) -> StoredResponse {
        let body = StoredBody::Whole(vec![self.pick(&[1, 2, 3])].into());
        StoredResponse { status: 200, headers: Vec::new(), body }
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        *values.choose(&mut self.rng).expect("something to choose from")
    }
}

pub(crate) fn holder(attempt: u8) -> HolderId {
    HolderId::of(b"random", &[attempt])
}
