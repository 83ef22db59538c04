//! The three commands of an ordinary key's life.

use std::borrow::Cow;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use super::name;
use super::request::{CompactRequest, Request};
use crate::command::{Claim, Command, Grant, ShardPosition};
use crate::envelope;
use crate::journal::JournalClaim;
use crate::response::StoredResponse;
use crate::scope::RecordName;
use crate::time::Millis;

/// Encodes any command, in a compact form if it has one.
#[derive(Debug)]
pub struct CompactCommand<'a>(pub Cow<'a, Command>);

impl Serialize for CompactCommand<'_> {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        Form::of(&self.0).unwrap_or(Form::Envelope(Cow::Borrowed(&self.0))).serialize(output)
    }
}

impl<'de> Deserialize<'de> for CompactCommand<'_> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let command = Form::deserialize(input)?.expand();
        command.map(Cow::Owned).map(Self).ok_or_else(|| D::Error::custom("invalid short name"))
    }
}

/// Each compact form starts with a short name.
#[derive(Serialize, Deserialize)]
enum Form<'a> {
    Envelope(Cow<'a, Command>),
    Claim(ByteBuf, CompactClaim),
    Complete(ByteBuf, Grant, Cow<'a, StoredResponse>),
    Expire(ByteBuf),
}

impl<'a> Form<'a> {
    fn of(command: &'a Command) -> Option<Self> {
        let short = |name: &RecordName| {
            let mut short = Vec::with_capacity(name.as_bytes().len());
            name::shorten(name, &mut short);
            ByteBuf::from(short)
        };
        match command {
            _ if command.name().is_too_long() => None,
            Command::Claim(claim) => {
                Some(Self::Claim(short(&claim.name), CompactClaim::of(claim)?))
            }
            Command::Complete { name, grant, response } => {
                Some(Self::Complete(short(name), *grant, Cow::Borrowed(response)))
            }
            Command::Expire { name } => Some(Self::Expire(short(name))),
            _ => None,
        }
    }

    fn expand(self) -> Option<Command> {
        Some(match self {
            Self::Envelope(command) => command.into_owned(),
            Self::Claim(short, claim) => Command::Claim(claim.expand(name::expand(&short)?)),
            Self::Complete(short, grant, response) => {
                let response = response.into_owned();
                Command::Complete { name: name::expand(&short)?, grant, response }
            }
            Self::Expire(short) => Command::Expire { name: name::expand(&short)? },
        })
    }
}

struct CompactClaim {
    request: CompactRequest,
    seen: ShardPosition,
    naming: u64,
    provisional: bool,
    lookup_max_age: Option<Millis>,
    journal: Option<Box<JournalClaim>>,
    caller_tag_bytes: u8,
}

envelope! { struct CompactClaim {
    request, seen, naming, provisional;
    1 @ 12 => lookup_max_age,
    2 @ 12 => journal,
    3 @ 21 => caller_tag_bytes,
}}

impl CompactClaim {
    fn of(claim: &Claim) -> Option<Self> {
        let Claim {
            name: _,
            ref operation,
            holder,
            seen,
            ref print,
            ref search_terms,
            provisional,
            quarantine: None,
            lease,
            terms,
            keeps_attempts: true,
            caller_tag_bytes,
            lookup_max_age,
            naming,
            token,
            ref journal,
        } = *claim
        else {
            return None;
        };
        let request = Request {
            token,
            holder,
            print: print.clone(),
            terms,
            lease,
            operation: operation.clone(),
            search_terms: search_terms.clone(),
        };
        let request = request.compact()?;
        let journal = journal.clone();
        Some(Self { request, seen, naming, provisional, lookup_max_age, journal, caller_tag_bytes })
    }

    fn expand(self, name: RecordName) -> Claim {
        let Self { request, seen, naming, provisional, lookup_max_age, journal, caller_tag_bytes } =
            self;
        let Request { token, holder, print, terms, lease, operation, search_terms } =
            request.expand();
        Claim {
            name,
            operation,
            holder,
            seen,
            print,
            search_terms,
            provisional,
            quarantine: None,
            lease,
            terms,
            keeps_attempts: true,
            caller_tag_bytes,
            lookup_max_age,
            naming,
            token,
            journal,
        }
    }
}
