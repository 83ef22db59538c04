//! Detects format changes without a version change, which would make nodes misread data. Swapping
//! two enum variants with identical fields is not detected.

use protocol::machine::Directive;
use protocol::{Millis, Record};
use sha2::{Digest, Sha256};

use super::formats;
use crate::codec::{self, Encoding, Enveloped};
use crate::compact::tests::{completed, json, packed};

/// One line per format, with its version and a digest of its seeded sample values.
const PINNED: &str = include_str!("pinned.txt");

/// Every format that a release has stored, or that the previous one sends.
const RELEASED: &str = include_str!("released.txt");

/// The number of seeds. Seed bytes are mostly small, like variant tags, option tags and lengths.
const SEEDS: u16 = 3000;

#[test]
fn a_layout_that_changes_gets_a_new_version() {
    let found: Vec<String> = formats()
        .iter()
        .filter(|format| {
            !matches!(format.version, Some(crate::codec::ENVELOPE | crate::codec::COMPACT))
        })
        .map(|format| {
            let mut digest = Sha256::new();
            let mut values = 0;
            for seed in 0..SEEDS {
                let Some(value) = (format.sample)(&bytes(seed)) else { continue };
                values += 1;
                // The version has its own column.
                let value = &value[usize::from(format.version.is_some())..];
                digest.update((value.len() as u64).to_be_bytes());
                digest.update(value);
            }
            assert!(values >= SEEDS / 10, "{}: only {values} seeds lead to a value", format.name);
            let digest: String =
                digest.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
            let version = format.version.map_or("-".to_owned(), |version| version.to_string());
            format!("{} | {version} | {digest}", format.name)
        })
        .collect();
    let found = found.join("\n") + "\n";
    assert!(
        found == PINNED,
        "a layout has changed: give it a new version in codec.rs, then pin this:\n{found}"
    );
}

#[test]
fn every_released_format_is_still_read() {
    for format in RELEASED.lines() {
        let is_read = PINNED.lines().any(|line| line == format);
        assert!(is_read, "keep reading this format, and give its successor a new name: {format}");
    }
}

/// Each is pinned by how it differs from the released form of the same record.
#[test]
fn normalized_digest_and_clock_lag_are_pinned() {
    let released = completed(packed(&json(b"{}")));
    let mut generation = released.generation().unwrap().clone();

    generation.clock_lag = Millis::new(5);
    let lagging = Record::from(generation.clone());
    let mut expected = released.encode_as(Encoding::Envelope);
    expected.splice(expected.len() - 1.., [12, 5, 0]);
    assert_eq!(lagging.encode_as(Encoding::Envelope), expected);
    assert_eq!(codec::version_for(&lagging), 16);
    assert_eq!(codec::encode(0, &Directive::Lag(Millis::new(5))), [0, 3, 5]);

    // The variant follows the format's version and the fingerprint.
    let section = [&[1, 1][..], &[9; 32], &[0]].concat();
    let mut expected = [codec::encode(0, &generation.print), section.clone()].concat();
    assert_eq!(std::mem::replace(&mut expected[34], 2), 1);
    generation.print.set_normalized([9; 32]);
    assert_eq!(codec::encode(0, &generation.print), expected);

    generation.clock_lag = Millis::ZERO;
    let compact = Record::from(generation).encode_as(Encoding::Compact);
    let section = [&[6, 1][..], &section].concat();
    assert!(compact.windows(section.len()).any(|bytes| bytes == section));
    assert_eq!(compact.len(), released.encode_as(Encoding::Compact).len() + section.len());
}

#[test]
fn context_is_pinned() {
    let released = completed(packed(&json(b"{}")));
    let mut generation = released.generation().unwrap().clone();

    // The variant follows the format's version and the fingerprint.
    let mut expected = [codec::encode(0, &generation.print), vec![0, 2, 9, 9]].concat();
    assert_eq!(std::mem::replace(&mut expected[34], 3), 1);
    generation.print.set_context(vec![9, 9]);
    assert_eq!(codec::encode(0, &generation.print), expected);

    let compact = Record::from(generation).encode_as(Encoding::Compact);
    let section = [7, 2, 9, 9];
    assert!(compact.windows(section.len()).any(|bytes| bytes == section));
    assert_eq!(compact.len(), released.encode_as(Encoding::Compact).len() + section.len());
}

#[test]
fn predecessor_is_pinned() {
    let mut digest = completed(packed(&json(b"{}"))).generation().unwrap().print.clone();
    digest.set_context(vec![9, 9]);
    let fence = protocol::Fence::new(0, 7);

    let mut expected = [codec::encode(0, &digest), codec::encode(0, &fence)[1..].to_vec()].concat();
    assert_eq!(std::mem::replace(&mut expected[34], 4), 3);
    assert_eq!(codec::encode(0, &digest.succeeding(fence)), expected);
}

/// Expands a seed with a linear congruential generator. The output must never change.
pub(crate) fn bytes(seed: u16) -> Vec<u8> {
    let mut state = u32::from(seed);
    let bytes = (0..200).map(|at| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let byte = (state >> 24) as u8;
        match at {
            0 => (seed % 12) as u8,
            _ => byte % [2, 3, 5, 40][usize::from(seed % 4)],
        }
    });
    bytes.collect()
}
