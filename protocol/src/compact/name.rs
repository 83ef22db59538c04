//! Short record names, for commands and for the index of due records.
//!
//! Most of a name is the zeros of its lengths, and a key in hexadecimal. A short name replaces them
//! with codes, which are bytes that UTF-8 never has. Short names do not sort like their names.

use super::hex::{self, Shape};
use crate::scope::{NAME_BYTES_MAX, RecordName};

/// The next byte stands for itself. This is the lowest code.
const ESCAPE: u8 = 0xf5;

/// Each stands for a final field of that shape and its length, and is followed by its bytes.
const KEYS: [(u8, Shape); 2] = [(0xf6, Shape::UUID), (0xf7, Shape::LONG)];

/// One zero. Each higher code stands for one more.
const ZEROS: u8 = 0xf8;

/// Appends the short form of `name`.
pub fn shorten(name: &RecordName, out: &mut Vec<u8>) {
    let name = name.as_bytes();
    for (code, shape) in KEYS {
        let (front, key) = name.split_at(name.len().saturating_sub(shape.text_bytes()));
        if let Some(scope) = front.strip_suffix(&length_of(shape))
            && shape.matches(key)
        {
            shorten_zeros(scope, out);
            out.push(code);
            return hex::shorten(key, out);
        }
    }
    shorten_zeros(name, out);
}

/// Reverses [`shorten`]. Returns `None` if the input is truncated, or the name too long to store.
pub fn expand(mut short: &[u8]) -> Option<RecordName> {
    // Fits most names.
    let mut name = Vec::with_capacity(128);
    while let Some(&byte) = short.split_off_first() {
        match byte {
            ..ESCAPE => name.push(byte),
            ESCAPE => name.push(*short.split_off_first()?),
            ZEROS.. => name.resize(name.len() + usize::from(byte - ZEROS) + 1, 0),
            _ => {
                let (_, shape) = KEYS.into_iter().find(|(code, _)| *code == byte)?;
                name.extend(length_of(shape));
                shape.expand(&mut short, &mut name)?;
            }
        }
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
    }
    Some(RecordName::from_bytes(name))
}

fn shorten_zeros(mut bytes: &[u8], out: &mut Vec<u8>) {
    while let Some(&byte) = bytes.split_off_first() {
        match byte {
            0 => {
                let further = bytes.iter().take(usize::from(u8::MAX - ZEROS));
                let further = further.take_while(|next| **next == 0).count();
                out.push(ZEROS + further as u8);
                bytes = &bytes[further..];
            }
            ESCAPE.. => out.extend([ESCAPE, byte]),
            _ => out.push(byte),
        }
    }
}

const fn length_of(shape: Shape) -> [u8; 4] {
    (shape.text_bytes() as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &[u8] =
        b"\x01\0\0\0\x03app\0\0\0\0\0\0\0\0\0\x2461626364-6566-6768-696a-6b6c6d6e6f70";

    fn round_trip(name: &[u8]) -> Vec<u8> {
        let mut short = Vec::new();
        shorten(&RecordName::from_bytes(name.to_vec()), &mut short);
        assert_eq!(expand(&short).unwrap().as_bytes(), name);
        short
    }

    /// An index entry is removed by shortening its name again, so the output must never change.
    #[test]
    fn short_names_have_a_fixed_format() {
        assert_eq!(round_trip(NAME), b"\x01\xfa\x03app\xfd\xf6abcdefghijklmnop");
        assert_eq!(round_trip(b"\0\0\0 6162636465666768696a6b6c6d6e6f70"), b"\xf7abcdefghijklmnop");
        assert_eq!(round_trip(b"\0\0\0\0\0\0\0\0\0\xf4\xf5"), b"\xff\xf8\xf4\xf5\xf5");
    }

    #[test]
    fn name_survives_with_any_byte_at_any_position() {
        for position in 0..NAME.len() {
            round_trip(&NAME[position..]);
            for byte in 0..=u8::MAX {
                let mut name = NAME.to_vec();
                name[position] = byte;
                round_trip(&name);
            }
        }
    }

    #[test]
    fn truncated_or_oversized_name_is_rejected() {
        for short in [&b"\xf5"[..], b"\xf6abc", &[0xff; NAME_BYTES_MAX / 8 + 1]] {
            assert_eq!(expand(short), None);
        }
    }
}
