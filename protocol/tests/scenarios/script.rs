//! Parses script commands. Omitted arguments have defaults.
//!
//! | Command | Optional arguments |
//! |---|---|
//! | `claim NAME by=X` | `print=p lease=10s max=30s keep=60s unknown=closed seen=INDEX@TIME operation=o` |
//! | `renew NAME fence=N` | `lease=10s token=granted` |
//! | `complete NAME fence=N` | `body=ok token=granted` |
//! | `release NAME fence=N`, `unknown NAME fence=N` | `token=granted` |
//! | `resolve NAME fence=N completed` or `… released` | `body=ok force=no by=ann reason=checked` |
//! | `forget NAME fence=N`, `revise NAME body=B`, `expire NAME` | `operation=o` in `revise` |
//! | `import NAME body=B` | `print=p until=60s max=30s` |
//!
//! `keep` may be `forever`. `unknown` may be `takeover:5m`, which sets the downstream retention.
//! `token` may be `forged`, or the number of the claim that supplied it, which is required within
//! the entry that grants it. By default, a claim has seen all earlier entries. Fences from later
//! epochs are written as they appear in the output.

use std::collections::BTreeMap;

use protocol::cause::Cause;
use protocol::command::{Claim, Grant, Import, Verdict};
use protocol::lineage::Handover;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::response::{StoredBody, StoredResponse};
use protocol::{
    Command, Fence, Fingerprint, HolderId, Millis, RecordName, ReleaseEvidence, RequestDigest,
    ShardPosition, StoredResponse as Response, Timestamp, Token,
};

/// The parser state of a script.
#[derive(Default)]
pub(crate) struct Script {
    defaults: BTreeMap<String, String>,
    /// The number of claims so far, used to give each a unique token.
    claims: u8,
    /// The token that came with each fence.
    tokens: BTreeMap<Fence, Token>,
}

impl Script {
    /// Parses claim defaults from a `claims lease=5s …` line.
    pub(crate) fn read_defaults(&mut self, line: &str) {
        if let Some(words) = line.strip_prefix("claims ") {
            self.defaults.extend(Words::of(words).named);
        } else {
            assert!(line.is_empty() || line.starts_with('#'), "not understood: {line}");
        }
    }

    /// Records a grant so that later commands can omit its token.
    pub(crate) fn granted(&mut self, grant: Grant) {
        self.tokens.insert(grant.fence, grant.token);
    }

    /// Parses a command. `seen` is the default shard position for a claim.
    pub(crate) fn command(&mut self, line: &str, seen: ShardPosition) -> Command {
        let words = Words::of(line);
        let name = words.plain.get(1).unwrap_or_else(|| panic!("whose record? {line}"));
        let name = RecordName::from_bytes(name.as_bytes().to_vec());
        match words.plain[0].as_str() {
            "claim" => Command::Claim(self.claim(name, words, seen)),
            "renew" => {
                let lease = span(words.or("lease", "10s"));
                Command::Renew { name, grant: self.grant(&words), lease }
            }
            "complete" => {
                Command::Complete { name, grant: self.grant(&words), response: words.response() }
            }
            "release" => Command::Release {
                name,
                grant: self.grant(&words),
                evidence: ReleaseEvidence::NotSent,
            },
            "unknown" => {
                Command::Unknown { name, grant: self.grant(&words), cause: Cause::Reported }
            }
            "resolve" => Command::Resolve {
                handover: Handover::None,
                name,
                fence: words.fence(),
                verdict: match words.plain[2].as_str() {
                    "completed" => Verdict::Completed(words.response()),
                    "released" => Verdict::Released(ReleaseEvidence::Operator),
                    other => panic!("completed or released, not {other}"),
                },
                by: words.or("by", "ann").to_owned(),
                reason: words.or("reason", "checked").to_owned(),
                force: words.or("force", "no") == "yes",
            },
            "forget" => Command::Forget { name, fence: words.fence() },
            "revise" => Command::Revise {
                name,
                generation: words.named.contains_key("fence").then(|| words.fence()),
                operation: words.named.get("operation").cloned(),
                response: words.response(),
            },
            "expire" => Command::Expire { name },
            "import" => Command::Import(Box::new(Import {
                name,
                operation: None,
                print: words.request_digest(),
                search_terms: Vec::new(),
                terms: words.terms(),
                response: words.response(),
                retain_until: words.named.get("until").map(|text| time_of(text)),
                token: Token::new([200; 16]),
            })),
            other => panic!("no such command: {other}"),
        }
    }

    fn claim(&mut self, name: RecordName, mut words: Words, seen: ShardPosition) -> Claim {
        for (word, value) in &self.defaults {
            words.named.entry(word.clone()).or_insert_with(|| value.clone());
        }
        self.claims += 1;
        let seen = match words.named.get("seen") {
            None => seen,
            Some(text) => {
                let (index, time) = text.split_once('@').expect("seen is INDEX@TIME");
                let time = time_of(time);
                ShardPosition { index: index.parse().expect("an index"), time, ..seen }
            }
        };
        Claim {
            naming: 0,
            operation: words.named.get("operation").cloned(),
            name,
            holder: HolderId::of(b"script", words.named["by"].as_bytes()),
            seen,
            print: words.request_digest(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: span(words.or("lease", "10s")),
            terms: words.terms(),
            token: Token::new([self.claims; 16]),
        }
    }

    /// Returns the grant for a line's fence, by default with the token that was issued for it.
    fn grant(&self, words: &Words) -> Grant {
        let fence = words.fence();
        let forged = Token::new([0; 16]);
        let token = match words.or("token", "granted") {
            "granted" => self.tokens.get(&fence).copied().unwrap_or(forged),
            "forged" => forged,
            number => Token::new([number.parse().expect("granted, forged or a number"); 16]),
        };
        Grant { fence, token }
    }
}

/// A tokenized line, such as `resolve a released force=yes`.
struct Words {
    plain: Vec<String>,
    named: BTreeMap<String, String>,
}

impl Words {
    fn of(line: &str) -> Self {
        let mut words = Self { plain: Vec::new(), named: BTreeMap::new() };
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => {
                    words.named.insert(name.to_owned(), value.to_owned());
                }
                None => words.plain.push(word.to_owned()),
            }
        }
        words
    }

    fn or<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.named.get(name).map_or(default, String::as_str)
    }

    fn fence(&self) -> Fence {
        Fence::from_number(self.named["fence"].parse().expect("a fence"))
    }

    fn request_digest(&self) -> RequestDigest {
        match self.or("print", "p") {
            "unknown" => Fingerprint::UNKNOWN.into(),
            text => Fingerprint { version: 1, digest: digest(text) }.into(),
        }
    }

    fn response(&self) -> Response {
        let body = StoredBody::Whole(self.or("body", "ok").as_bytes().to_vec().into());
        StoredResponse { status: 201, headers: Vec::new(), body }
    }

    fn terms(&self) -> RecordPolicy {
        RecordPolicy {
            retention: match self.or("keep", "60s") {
                "forever" => Retention::Forever,
                text => Retention::For(span(text)),
            },
            on_unknown: match self.or("unknown", "closed") {
                "closed" | "expire" => OnUnknown::FailClosed,
                "forget" => OnUnknown::Forget,
                text => {
                    let text =
                        text.strip_prefix("takeover:").expect("closed, forget or takeover:TIME");
                    OnUnknown::Takeover { downstream_retention: span(text), by_client_key: true }
                }
            },
            max_execution: span(self.or("max", "30s")),
            expires_unknown: self.or("unknown", "closed") == "expire",
        }
    }
}

/// Parses an entry's timestamp and optional shard event.
pub(crate) fn stamp(line: &str) -> Option<(Timestamp, Option<&str>)> {
    let line = line.strip_prefix('@')?;
    let (time, event) = line.split_once(' ').map_or((line, None), |(at, it)| (at, Some(it)));
    Some((time_of(time), event))
}

/// Whether the line is a command of an entry.
pub(crate) fn is_command(line: &str) -> bool {
    line.starts_with(|first: char| first.is_ascii_lowercase())
}

fn time_of(text: &str) -> Timestamp {
    Timestamp::ZERO.plus(span(text))
}

fn span(text: &str) -> Millis {
    let digits = text.trim_end_matches(|unit: char| unit.is_ascii_lowercase());
    let factor = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        other => panic!("no such unit of time: {other}"),
    };
    Millis::new(digits.parse::<u64>().expect("a number of milliseconds, seconds, …") * factor)
}

fn digest(text: &str) -> [u8; 32] {
    let mut digest = [0; 32];
    digest[..text.len()].copy_from_slice(text.as_bytes());
    digest
}
