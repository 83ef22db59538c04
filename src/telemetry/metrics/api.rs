//! Names of the listener and claims API metrics.

use metrics::{counter, histogram};

/// Problem responses, by `code`.
pub(crate) const PROBLEMS: &str = "oncegate_problems_total";

/// Those among them that have a `cause`, by `code` and `cause`.
pub(crate) const PROBLEM_CAUSES: &str = "oncegate_problem_causes_total";

/// Requests to any entry point, by `operation` and `outcome`.
pub(crate) const OPERATION_REQUESTS: &str = "oncegate_operation_requests_total";

/// Requests of operations with `money`, by `operation` and `result`.
pub(crate) const MONEY_REQUESTS: &str = "oncegate_money_requests_total";

/// 1 while no process has had a success for an `operation` with `money` that keeps failing.
pub(crate) const MONEY_STOPPED: &str = "oncegate_money_stopped";

/// The errors of requests that also count as passed, by `operation`.
pub(crate) const PASSED_PROBLEMS: &str = "oncegate_passed_problems_total";

/// Writes that ran without a record although their route is not exempt, by `operation`.
pub(crate) const UNPROTECTED_REQUESTS: &str = "oncegate_unprotected_requests_total";

/// Requests that passed unprotected although they may have a key, by `operation` and `reason`.
pub(crate) const UNPROTECTED_KEYS: &str = "oncegate_unprotected_keys_total";

/// Problem responses to requests whose operation is known, by `operation` and `code`.
pub(crate) const OPERATION_PROBLEMS: &str = "oncegate_operation_problems_total";

/// Responses of handlers that keep a journal, by `operation` and `marker`.
pub(crate) const JOURNAL_RESPONSES: &str = "oncegate_journal_responses_total";

/// Retries that continued the journal of a rejected request, by `operation`.
pub(crate) const KEPT_REJECTIONS: &str = "oncegate_kept_rejection_retries_total";

/// Attempts that the gateway began by itself, by `operation`.
pub(crate) const RESENDS: &str = "oncegate_resends_total";

/// Handler panics. Any nonzero value indicates a bug.
pub(crate) const PANICS: &str = "oncegate_panics_total";

/// Failed TLS handshakes on the gateway and API ports.
pub(crate) const TLS_FAILED: &str = "oncegate_tls_failed_total";

/// Responses dropped because the client stopped reading.
pub(crate) const LEFT: &str = "oncegate_answers_left_total";

/// Claims granted through the claims API.
pub(crate) const GRANTED: &str = "oncegate_claims_granted_total";

/// Replays served through the claims API.
pub(crate) const REPLAYED: &str = "oncegate_claims_replayed_total";

/// Claim latency in the claims API, in seconds.
pub(crate) const CLAIM_SECONDS: &str = "oncegate_claims_seconds";

/// Recent p99 seconds from grant to completion without renewal, by `operation`.
pub(crate) const HELD_P99: &str = "oncegate_claims_held_p99_seconds";

/// The latest lease of a caller that did not renew. It should be at least twice the p99.
pub(crate) const LEASE: &str = "oncegate_claims_lease_seconds";

/// Server errors that became a key's outcome, by `operation`.
pub(crate) const STORED_ERRORS: &str = "oncegate_stored_server_errors_total";

/// Records that could not be decrypted.
pub(crate) const DECRYPTION_FAILURES: &str = "oncegate_decryption_failures_total";

/// Bytes used by buffered bodies.
pub(crate) const BODY_MEMORY: &str = "oncegate_body_memory_bytes";

/// Registers metric descriptions. Call it after installing the recorder.
pub(crate) fn describe() {
    super::CATALOG.describe();

    // Export zeros so that alerts detect the first increment.
    drop(histogram!(CLAIM_SECONDS));
    for name in [PANICS, DECRYPTION_FAILURES, TLS_FAILED, LEFT, GRANTED, REPLAYED] {
        counter!(name).increment(0);
    }
}
