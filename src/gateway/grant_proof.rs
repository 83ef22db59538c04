//! Lets middleware recognize a request whose key the gateway in front of it already holds.
//!
//! The two can name the same record. The middleware's claim would then always find the gateway's
//! in progress, and the request would never execute. A fence could be guessed, so the gateway sends
//! a digest of its token, which allows no command on the record and is useless after the grant.

use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderValue};
use protocol::decide::{RecordStatus, standing};
use protocol::record::Generation;
use protocol::{Record, RecordName, Token};
use ring::digest::{Context, SHA256};
use sha2::{Digest, Sha256};

use crate::problem::Problem;
use crate::request::naming::GRANT;
use crate::store::Store;

/// The proof that a request is sent under the grant with this token.
pub(super) fn of(token: &Token) -> HeaderValue {
    let mut digest = Context::new(&SHA256);
    digest.update(b"oncegate grant");
    digest.update(token.as_bytes());
    let text = URL_SAFE_NO_PAD.encode(&digest.finish().as_ref()[..16]);
    HeaderValue::try_from(text).expect("Base64 is a valid header value")
}

/// The generation of an in-progress key, if its gateway sent the request with these headers.
///
/// # Errors
///
/// If the record cannot be read.
pub(crate) async fn held_by_sender(
    store: &Store,
    name: &RecordName,
    headers: &HeaderMap,
    deadline: Instant,
) -> Result<Option<Generation>, Problem> {
    let Some(proof) = headers.get(GRANT) else { return Ok(None) };
    let found = store.read(name, deadline).await?;
    // A key can be reported as in progress after its lease, which then lets nobody run.
    let is_leased = |it: &Record| standing(found.basis.time, Some(it)) == RecordStatus::Claimed;
    let record = found.record.filter(is_leased);
    let Some(generation) = record.as_ref().and_then(Record::generation) else { return Ok(None) };
    // Comparing digests takes a time that is independent of the proof.
    let is_proven = Sha256::digest(of(&generation.token)) == Sha256::digest(proof);
    Ok(is_proven.then(|| generation.clone()))
}
