//! The envelope: an encoding to which a later release can add fields.
//!
//! An envelope holds the fields that every value has, then one *section* for each other field that
//! differs from its default, and then a zero byte. A section is a tag byte followed by the field's
//! value. An enum starts with the number of its variant.
//!
//! A new section therefore changes no existing value's bytes, and replicas of two releases keep
//! equal digests. An unknown tag is an error, because a replica that skipped a field would decide
//! differently from the others. So a new field keeps its default until its feature version is
//! active. The encoding relies on a serde format that does not store the length of a tuple.
//!
//! Each section and variant declares its feature version, so [`version_written`] can tell which
//! replicas would read a value.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The tag that ends an envelope.
pub const END: u8 = 0;

/// The tuple length that is passed to serde. It exceeds the number of elements in any envelope.
pub const ELEMENTS_MAX: usize = 1024;

/// The first feature version that reads envelopes.
pub const FIRST_VERSION: u16 = 8;

thread_local! {
    /// The newest feature version among the sections and variants that this thread has written.
    /// Envelopes nest inside types with a derived `Serialize`, which passes no context along.
    static WRITTEN: Cell<u16> = const { Cell::new(FIRST_VERSION) };
}

/// The oldest feature version that reads everything that `serialize` writes.
pub fn version_written(serialize: impl FnOnce()) -> u16 {
    WRITTEN.set(FIRST_VERSION);
    serialize();
    WRITTEN.get()
}

/// Notes that the value being written needs a feature version.
#[inline]
pub fn require<const VERSION: u16>() {
    if VERSION > FIRST_VERSION {
        WRITTEN.set(WRITTEN.get().max(VERSION));
    }
}

/// Declares the version of a derived enum's new variant, as `serialize_with` on one of its fields.
pub fn since<const VERSION: u16, T: Serialize, S: Serializer>(
    field: &T,
    to: S,
) -> Result<S::Ok, S::Error> {
    require::<VERSION>();
    field.serialize(to)
}

/// Like [`since`], on a variant without fields.
pub fn unit_since<const VERSION: u16, S: Serializer>(to: S) -> Result<S::Ok, S::Error> {
    since::<VERSION, _, _>(&(), to)
}

/// A type that [`envelope!`](crate::envelope) has given an encoding.
pub trait Envelope: Sized {
    /// Reads the value from its elements.
    fn read<'de, A: SeqAccess<'de>>(input: A) -> Result<Self, A::Error>;
}

/// Decodes an envelope.
pub fn deserialize<'de, T: Envelope, D: Deserializer<'de>>(input: D) -> Result<T, D::Error> {
    input.deserialize_tuple(ELEMENTS_MAX, EnvelopeVisitor(PhantomData))
}

struct EnvelopeVisitor<T>(PhantomData<T>);

impl<'de, T: Envelope> Visitor<'de> for EnvelopeVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an envelope")
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, input: A) -> Result<T, A::Error> {
        T::read(input)
    }
}

/// Reads the next element.
#[inline]
pub fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(input: &mut A) -> Result<T, A::Error> {
    input.next_element()?.ok_or_else(|| A::Error::custom("truncated envelope"))
}

/// Whether a field needs no section.
#[inline]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The error for a tag that is unknown, repeated or out of order.
#[cold]
pub fn unexpected<E: Error>(name: &str, tag: u8) -> E {
    E::custom(format_args!("unexpected tag {tag} in {name}; a newer release may have written it"))
}

/// Whether `tags` increase and none of them is [`END`].
pub const fn are_ascending(tags: &[u8]) -> bool {
    match tags {
        [] => true,
        [only] => *only != END,
        [rest @ .., last] => rest[rest.len() - 1] < *last && are_ascending(rest),
    }
}

/// Implements `Serialize` and `Deserialize` as an envelope. Fixed fields come before the semicolon,
/// and sections after it. Sections and variants are written as `number @ feature version => name`.
/// A field or variant that is not listed fails to compile.
#[doc(hidden)]
#[macro_export]
macro_rules! envelope {
    (struct $name:ident $fields:tt) => {
        $crate::envelope!(@impl $name, value, output, input, {
            let $crate::envelope!(@value [$name] $fields) = value;
            $crate::envelope!(@write output $fields);
        }, {
            $crate::envelope!(@read $name input $fields);
            Ok($crate::envelope!(@value [$name] $fields))
        });
    };
    (enum $name:ident { $($number:literal @ $version:literal => $variant:ident $fields:tt,)* }) => {
        $crate::envelope!(@impl $name, value, output, input, {
            match value {
                $($crate::envelope!(@value [$name::$variant] $fields) => {
                    $crate::envelope::require::<$version>();
                    output.serialize_element::<u8>(&$number)?;
                    $crate::envelope!(@write output $fields);
                })*
            }
        }, {
            match $crate::envelope::next::<u8, _>(&mut input)? {
                $($number => {
                    $crate::envelope!(@read $name input $fields);
                    Ok($crate::envelope!(@value [$name::$variant] $fields))
                })*
                other => Err($crate::envelope::unexpected(stringify!($name), other)),
            }
        });
    };

    (@value [$($path:tt)*] ($inner:ident)) => { $($path)*($inner) };
    (@value [$($path:tt)*] {
        $($fixed:ident),* $(; $($tag:literal @ $version:literal => $field:ident),* $(,)?)?
    }) => {
        $($path)* { $($fixed,)* $($($field,)*)? }
    };

    (@write $output:ident ($inner:ident)) => { $output.serialize_element($inner)?; };
    (@write $output:ident {
        $($fixed:ident),* $(; $($tag:literal @ $version:literal => $field:ident),* $(,)?)?
    }) => {
        const _: () = assert!($crate::envelope::are_ascending(&[$($($tag),*)?]));
        $($output.serialize_element($fixed)?;)*
        $($(if !$crate::envelope::is_default($field) {
            $crate::envelope::require::<$version>();
            $output.serialize_element::<u8>(&$tag)?;
            $output.serialize_element($field)?;
        })*)?
        $output.serialize_element(&$crate::envelope::END)?;
    };

    (@read $name:ident $input:ident ($inner:ident)) => {
        let $inner = $crate::envelope::next(&mut $input)?;
    };
    (@read $name:ident $input:ident {
        $($fixed:ident),* $(; $($tag:literal @ $version:literal => $field:ident),* $(,)?)?
    }) => {
        use $crate::envelope::{END, next, unexpected};
        $(let $fixed = next(&mut $input)?;)*
        let tag: u8 = next(&mut $input)?;
        $($(let ($field, tag) = match tag {
            $tag => (next(&mut $input)?, next::<u8, _>(&mut $input)?),
            _ => (Default::default(), tag),
        };)*)?
        if tag != END {
            return Err(unexpected(stringify!($name), tag));
        }
    };

    (@impl $name:ident, $value:ident, $output:ident, $input:ident, $write:block, $read:block) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeTuple;
                let $value = self;
                let mut $output = to.serialize_tuple($crate::envelope::ELEMENTS_MAX)?;
                $write
                $output.end()
            }
        }

        impl $crate::envelope::Envelope for $name {
            #[inline]
            fn read<'de, A: serde::de::SeqAccess<'de>>(mut $input: A) -> Result<Self, A::Error> {
                $read
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                $crate::envelope::deserialize(from)
            }
        }
    };
}
