//! How large the body of a request may be, as it is sent and after decompression.

use cluster::features::SAFER_MISSES;
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use http::request::Parts;

use super::Gateway;
use crate::admission::{MEDIUM_BODY_BYTES, SMALL_BODY_BYTES};
use crate::config::OperationSettings;
use crate::problem::{Code, Problem};
use crate::request::naming::key::brings_key;

/// From this feature version on, every gateway looks for the former record of an oversized request.
const OVERSIZED_RETRIES: u16 = SAFER_MISSES;

impl Gateway {
    /// The largest body that is buffered for the request with this head.
    pub(super) fn body_limit(&self, head: &Parts, operation: &OperationSettings) -> u64 {
        // An older gateway takes a larger body for one that no gateway can have protected. After
        // a change of the policy, it would pass the retry through.
        let is_safe_everywhere = self.shared.backend.feature_version() >= OVERSIZED_RETRIES;
        match brings_key(&head.headers, operation) && is_safe_everywhere {
            true => self.shared.settings.max_keyed_body.as_u64(),
            false => self.shared.settings.max_request_body.as_u64(),
        }
    }

    /// The same for a request that only a former record protects, and which starts no new one. Its
    /// key may be in a header that the active policy does not read.
    pub(super) fn former_body_limit(&self) -> u64 {
        self.shared.settings.max_keyed_body.as_u64()
    }
}

/// Runs `decode` on a body of `bytes` with growing limits, up to `limit`, until the result fits.
///
/// Decompression reserves its whole limit beforehand. With the last limit alone, every compressed
/// payment would count as an upload, and be refused with them.
pub(super) async fn decode_in_steps<T, F: Future<Output = Result<T, Problem>>>(
    headers: &HeaderMap,
    bytes: usize,
    limit: u64,
    decode: impl Fn(u64) -> F,
) -> Result<T, Problem> {
    let is_encoded = bytes > 0 && headers.contains_key(CONTENT_ENCODING);
    for step in [SMALL_BODY_BYTES, MEDIUM_BODY_BYTES] {
        if is_encoded && (bytes as u64..limit).contains(&step) {
            match decode(step).await {
                Err(problem) if problem.code() == Code::BodyTooLarge => {}
                decoded => return decoded,
            }
        }
    }
    decode(limit).await
}
