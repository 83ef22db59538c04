//! Conversions between the untagged types (`old`) and those that the product runs (`new`).
//!
//! A field that an untagged type lacks takes its default in one direction, and is dropped in the
//! other. [`to_untagged`] detects such a loss, so the cluster never drops a stored field.

use super::extension::Extension;
use crate::ReleaseEvidence;
use crate::cause::Cause;

mod old {
    pub(super) use crate::untagged::{RequestDigest, annex::*, command::*, record::*};
}

mod new {
    pub(super) use crate::{annex::*, command::*, machine::*, record::*};
}

/// Returns the untagged form of `value`, or `None` if that form would lose a part of it.
pub fn to_untagged<T, L>(value: &T) -> Option<L>
where
    T: Clone + PartialEq + From<L>,
    L: Clone + From<T>,
{
    Some(L::from(value.clone())).filter(|untagged| T::from(untagged.clone()) == *value)
}

/// Builds `Self` from the listed fields of `$from`, and from the other fields as they are written.
macro_rules! fields {
    ($from:ident => [$($field:ident),*] $($other:tt)*) => {
        Self { $($field: $from.$field.into(),)* $($other)* }
    };
}

/// Converts the listed variants field by field, and the others with the match arms that follow. A
/// field that only the target has is listed after a semicolon, and takes its default.
macro_rules! variants {
    ($value:expr, $from:ty => $to:ty, [
        $($name:ident $(($inner:ident))? $({ $($field:ident),* $(; $($added:ident),*)? })?),*
    ] $({ $($arms:tt)* })?) => {{
        type Source = $from;
        type Target = $to;
        match $value {
            $(Source::$name $(($inner))? $({ $($field,)* .. })? => Target::$name
                $(($inner.into()))?
                $({ $($field: $field.into(),)* $($($added: Default::default(),)*)? })?,)*
            $($($arms)*)?
        }
    }};
}

/// Converts a struct in both directions. Fields after a semicolon exist only in the current type.
macro_rules! both_ways {
    ($name:ident: $($field:ident),* $(; $($added:ident),*)?) => {
        impl From<old::$name> for new::$name {
            fn from(it: old::$name) -> Self {
                fields!(it => [$($field),*] $($($added: Default::default(),)*)?)
            }
        }

        impl From<new::$name> for old::$name {
            fn from(it: new::$name) -> Self {
                fields!(it => [$($field),*])
            }
        }
    };
}

fn boxed<A, B: From<A>>(value: A) -> Box<B> {
    Box::new(value.into())
}

fn all<A, B: From<A>>(values: Vec<A>) -> Vec<B> {
    values.into_iter().map(B::from).collect()
}

both_ways!(Tombstone: watermark, keep_until, history);
both_ways!(RecordPolicy: retention, on_unknown, max_execution; expires_unknown);

impl From<old::Verdict> for new::Verdict {
    fn from(it: old::Verdict) -> Self {
        variants!(it, old::Verdict => new::Verdict, [Completed(response)] {
            old::Verdict::Released => Self::Released(ReleaseEvidence::Unstated),
        })
    }
}

impl From<old::Record> for new::Record {
    fn from(it: old::Record) -> Self {
        match it {
            old::Record::Live(generation) => Self::Live(boxed(*generation)),
            old::Record::Tombstone(tombstone) => Self::Tombstone(tombstone.into()),
        }
    }
}

impl From<new::Record> for old::Record {
    fn from(it: new::Record) -> Self {
        match it {
            new::Record::Live(generation) => Self::Live(boxed(*generation)),
            new::Record::Tombstone(tombstone) => Self::Tombstone(tombstone.into()),
        }
    }
}

impl From<old::Trail> for new::Trail {
    fn from(it: old::Trail) -> Self {
        fields!(it => [indeterminate_since, lookup, lookups, may_be_pending]
            outlasts_quarantine: false, listens_for: Default::default(), found_at: None)
    }
}

impl old::Trail {
    fn of(it: &new::Trail, release: Option<new::Release>) -> Self {
        fields!(it => [indeterminate_since, lookup, lookups, may_be_pending] release)
    }
}

impl From<old::Generation> for new::Generation {
    fn from(it: old::Generation) -> Self {
        let (provisional, cause) = (it.print.is_provisional(), it.print.cause());
        let old::Annex { terms, trail, .. } = it.print.annex().cloned().unwrap_or_default();
        fields!(it => [
                id, fence, token, holder, print, terms, first_granted_at, granted_at, lease,
                attempts, tainted, operation, state, history
            ]
            search_terms: terms,
            provisional,
            cause,
            lineage: None,
            stored: None,
            clock_lag: crate::Millis::ZERO,
            journal: None,
            release: trail.as_ref().and_then(|trail| trail.release),
            trail: trail.map(|trail| boxed(*trail)),
        )
    }
}

impl From<new::Generation> for old::Generation {
    fn from(it: new::Generation) -> Self {
        let trail = it.trail.map(|trail| Box::new(old::Trail::of(&trail, it.release)));
        let annex = old::Annex { terms: it.search_terms, quarantine: None, trail };
        let mut print = packed(it.print.into(), it.provisional, annex);
        if let Some(cause) = it.cause {
            print.set_cause(cause);
        }
        fields!(it => [
            id, fence, token, holder, terms, first_granted_at, granted_at, lease, attempts,
            tainted, operation, state, history
        ] print)
    }
}

impl From<old::Claim> for new::Claim {
    fn from(it: old::Claim) -> Self {
        fields!(it => [name, operation, holder, seen, lease, terms, naming, token]
            search_terms: it.print.search_terms().to_vec(),
            provisional: it.print.is_provisional(),
            quarantine: it.print.quarantine_rule(),
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            print: it.print.into(),
        )
    }
}

impl From<old::Import> for new::Import {
    fn from(it: old::Import) -> Self {
        fields!(it => [name, operation, terms, response, retain_until, token]
            search_terms: it.print.search_terms().to_vec(),
            print: it.print.into(),
        )
    }
}

/// Stores the fields of feature version 7 inside a digest, where that version expects them.
fn packed(
    mut digest: old::RequestDigest,
    provisional: bool,
    annex: old::Annex,
) -> old::RequestDigest {
    digest.set_provisional(provisional);
    if annex != old::Annex::default() {
        digest.update_annex(|stored| *stored = annex);
    }
    digest
}

impl From<old::Command> for new::Command {
    fn from(command: old::Command) -> Self {
        if let Some(extension) = command.extension() {
            let name = command.name().clone();
            return match extension {
                Extension::Unknown { grant, cause } => Self::Unknown { name, grant, cause },
                Extension::Erase { generation } => Self::Erase { name, generation },
                Extension::Withdraw { token } => Self::Withdraw { name, token },
            };
        }
        variants!(command, old::Command => new::Command, [
            Claim(claim), Renew { name, grant, lease }, Complete { name, grant, response },
            Resolve { name, fence, verdict, by, reason, force; handover },
            Forget { name, fence }, Revise { name, generation, operation, response },
            Expire { name }
        ] {
            old::Command::Release { name, grant } => {
                Self::Release { name, grant, evidence: ReleaseEvidence::Unstated }
            }
            old::Command::Unknown { name, grant } => {
                Self::Unknown { name, grant, cause: Cause::Reported }
            }
            old::Command::Import(it) => Self::Import(boxed(*it)),
            old::Command::Restore { name, record } => {
                Self::Restore { name, record: boxed(*record) }
            }
        })
    }
}

impl From<old::Batch> for new::Batch {
    fn from(it: old::Batch) -> Self {
        fields!(it => [at, order] commands: all(it.commands))
    }
}

impl From<old::LogEntry> for new::LogEntry {
    fn from(it: old::LogEntry) -> Self {
        fields!(it => [batch, directives])
    }
}
