//! Repairs torn fjall journals before migration.
//!
//! Journals are preallocated and their pages reach the disk in any order, so a power failure can
//! leave zeros before later data. fjall truncates a journal where parsing fails, but zeros inside a
//! large value parse successfully. The checksum then fails and the database never opens again.
//! fjall also truncates older journals, which were fully synced, and replays newer ones past the
//! gap.
//!
//! This module therefore truncates the newest journal after its last complete batch, and requires
//! older journals to be intact. That is safe: synced data is not torn, and the rest is replayed
//! from the Raft log. If the disk lost synced data, the shard's owner checks whether the log still
//! covers its position.
//!
//! No checksum covers a batch's sequence number, which decides whether and in which order fjall
//! replays it. The numbers must therefore increase.
//!
//! A fjall 3.1.13 journal is a sequence of batches followed by zeros. A batch is a start marker,
//! its items (changes or cleared keyspaces) and an end marker. Numbers are little endian; sizes
//! below are in bytes.
//!
//! - Start: `1`, item count (4), sequence number (8).
//! - Change: `2`, kind (1), compression (1), keyspace (8), key length (2), value length (4), stored
//!   value length (4), key, value.
//! - End: `3`, XXH3 of the items (8), `FJL\x03`.
//! - Cleared keyspace: `4`, keyspace (8).

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use crate::error::StartError;
use crate::storage::failed;

const START: u8 = 1;
const CHANGE: u8 = 2;
const END: u8 = 3;
const CLEARED: u8 = 4;

const TRAILER: &[u8] = b"FJL\x03";
const UNCOMPRESSED: u8 = 0;

/// Unlike other corruption, this is never the result of a crash.
const OUT_OF_ORDER: &str = "batch sequence numbers are out of order";

/// The read buffer size.
const READ_BYTES: usize = 256 << 10;

/// Used to check that only zeros follow the last batch.
static ZEROS: [u8; READ_BYTES] = [0; READ_BYTES];

/// Truncates the torn tail of the newest journal in `dir`.
///
/// # Errors
/// `Damaged` for corruption that no crash explains; `Io`.
pub(super) fn mend(dir: &Path) -> Result<(), StartError> {
    let mut journals = list(dir).map_err(failed("list", dir))?.into_iter().peekable();
    let mut sequence = None;
    while let Some((_, path)) = journals.next() {
        let scanned = File::open(&path).and_then(|file| scan(file, &mut sequence));
        let Scan { whole: offset, torn } = scanned.map_err(failed("read", &path))?;
        let Some(what) = torn else { continue };
        if journals.peek().is_some() || what == OUT_OF_ORDER {
            return Err(StartError::Damaged { file: path, offset, what: what.to_owned() });
        }
        tracing::warn!(offset, what, "truncating torn tail of the record journal");
        cut(&path, offset).map_err(failed("cut", &path))?;
    }
    Ok(())
}

/// The journals in `dir` with their numbers, oldest first.
pub(in crate::storage::records) fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let number = name.strip_suffix(".jnl").and_then(|number| number.parse().ok());
        journals.extend(number.map(|number| (number, path)));
    }
    journals.sort_unstable();
    Ok(journals)
}

fn cut(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.set_len(bytes)?;
    file.sync_all()
}

/// The result of scanning a journal.
#[derive(Debug, PartialEq, Eq)]
struct Scan {
    /// The total size of the complete batches.
    whole: u64,
    /// Describes the corruption, if anything other than zeros follows them.
    torn: Option<&'static str>,
}

/// Scans a journal. `last` is the sequence number of the previous batch, and is kept up to date.
fn scan(journal: impl Read, last: &mut Option<u64>) -> io::Result<Scan> {
    let mut reader = Reader::new(journal);
    let mut whole = 0;
    loop {
        match batch(&mut reader) {
            Ok(sequence) if Some(sequence) <= *last => {
                return Ok(Scan { whole, torn: Some(OUT_OF_ORDER) });
            }
            Ok(sequence) => (whole, *last) = (reader.position, Some(sequence)),
            Err(Stop::Zero) => {
                let torn = (!reader.is_zero()?).then_some("bytes follow the last batch");
                return Ok(Scan { whole, torn });
            }
            Err(Stop::Torn(what)) => return Ok(Scan { whole, torn: Some(what) }),
            Err(Stop::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let torn = (reader.position > whole).then_some("batch is truncated");
                return Ok(Scan { whole, torn });
            }
            Err(Stop::Io(error)) => return Err(error),
        }
    }
}

/// Why a scan stopped.
enum Stop {
    /// A zero where a batch would start.
    Zero,
    Torn(&'static str),
    Io(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Reads and checks one batch, and returns its sequence number.
fn batch(reader: &mut Reader<impl Read>) -> Result<u64, Stop> {
    match reader.byte()? {
        0 => return Err(Stop::Zero),
        START => {}
        _ => return Err(Stop::Torn("missing batch start marker")),
    }
    let items = u32::from_le_bytes(reader.array()?);
    let sequence = u64::from_le_bytes(reader.array()?);
    reader.checksum = Xxh3::new();
    for _ in 0..items {
        item(reader)?;
    }
    let checksum = reader.checksum.digest();
    if reader.byte()? != END {
        return Err(Stop::Torn("missing batch end marker"));
    }
    if u64::from_le_bytes(reader.array()?) != checksum {
        return Err(Stop::Torn("batch's checksum does not match"));
    }
    let trailer: [u8; TRAILER.len()] = reader.array()?;
    if trailer != TRAILER { Err(Stop::Torn("missing batch end marker")) } else { Ok(sequence) }
}

fn item(reader: &mut Reader<impl Read>) -> Result<(), Stop> {
    match reader.byte()? {
        CHANGE => {
            let [_kind, compression] = reader.array()?;
            if compression != UNCOMPRESSED {
                return Err(Stop::Torn("value is compressed"));
            }
            let _keyspace: [u8; 8] = reader.array()?;
            let key = u16::from_le_bytes(reader.array()?);
            let _value: [u8; 4] = reader.array()?;
            let stored = u32::from_le_bytes(reader.array()?);
            Ok(reader.skip(u64::from(key) + u64::from(stored))?)
        }
        CLEARED => Ok(reader.skip(8)?),
        _ => Err(Stop::Torn("unknown item type")),
    }
}

/// A reader that tracks its position and hashes its input.
struct Reader<R> {
    bytes: BufReader<R>,
    position: u64,
    checksum: Xxh3,
}

impl<R: Read> Reader<R> {
    fn new(journal: R) -> Self {
        let bytes = BufReader::with_capacity(READ_BYTES, journal);
        Self { bytes, position: 0, checksum: Xxh3::new() }
    }

    fn byte(&mut self) -> io::Result<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.bytes.read_exact(&mut bytes)?;
        self.checksum.update(&bytes);
        self.position += N as u64;
        Ok(bytes)
    }

    fn skip(&mut self, mut bytes: u64) -> io::Result<()> {
        while bytes > 0 {
            let piece = self.bytes.fill_buf()?;
            if piece.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let len = piece.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
            self.checksum.update(&piece[..len]);
            self.bytes.consume(len);
            self.position += len as u64;
            bytes -= len as u64;
        }
        Ok(())
    }

    /// Whether only zeros are left.
    fn is_zero(&mut self) -> io::Result<bool> {
        loop {
            let piece = self.bytes.fill_buf()?;
            if piece.is_empty() {
                return Ok(true);
            }
            let len = piece.len().min(ZEROS.len());
            if piece[..len] != ZEROS[..len] {
                return Ok(false);
            }
            self.bytes.consume(len);
        }
    }
}

#[cfg(test)]
mod tests;
