//! Identifiers in lower-case hexadecimal, which take half the space as bytes.

/// How an identifier is written: `x` stands for a digit.
#[derive(Clone, Copy, Debug)]
pub struct Shape(&'static [u8]);

impl Shape {
    /// A UUID.
    pub const UUID: Self = Self(b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx");
    /// 128 bits without separators.
    pub const LONG: Self = Self(&[b'x'; 32]);
    /// 64 bits without separators.
    pub const SHORT: Self = Self(&[b'x'; 16]);

    /// The length of the text.
    pub const fn text_bytes(self) -> usize {
        self.0.len()
    }

    /// Whether `text` has exactly this shape.
    pub fn matches(self, text: &[u8]) -> bool {
        let fits = |(expected, found): (&u8, &u8)| match expected {
            b'x' => matches!(found, b'0'..=b'9' | b'a'..=b'f'),
            separator => separator == found,
        };
        text.len() == self.0.len() && self.0.iter().zip(text).all(fits)
    }

    /// Takes an identifier's bytes from `input`, and appends its text. `None` if they are too few.
    pub fn expand(self, input: &mut &[u8], text: &mut Vec<u8>) -> Option<()> {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        for (position, group) in self.0.split(|byte| *byte == b'-').enumerate() {
            if position > 0 {
                text.push(b'-');
            }
            for byte in input.split_off(..group.len() / 2)? {
                text.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
            }
        }
        Some(())
    }
}

/// Appends the bytes of a `text` that [matches](Shape::matches) a shape.
pub fn shorten(text: &[u8], out: &mut Vec<u8>) {
    let value = |digit: u8| if digit >= b'a' { digit - b'a' + 10 } else { digit - b'0' };
    for group in text.split(|byte| *byte == b'-') {
        out.extend(group.chunks_exact(2).map(|pair| value(pair[0]) << 4 | value(pair[1])));
    }
}
