//! Notices requests that the policy was probably meant to protect, and logs the remedy.

use http::{HeaderMap, HeaderName};

use crate::config::OperationSettings;
use crate::problem::{NO_CREDENTIAL, Problem};
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::logs::POLICY_ADVICE;

/// How many letters of a header's name can be wrong in a near miss.
const TYPOS_MAX: usize = 2;

/// A longer name is no near miss, and stays out of the log.
const NAME_BYTES_MAX: usize = 64;

/// Returns whether a request without a key has a header that was probably meant as one.
pub(super) fn report_misspelled_key(headers: &HeaderMap, operation: &OperationSettings) -> bool {
    static LOG: LogLimit = LogLimit::new();

    let Some(header) = headers.keys().find(|name| is_near_miss(name, &operation.headers)) else {
        return false;
    };
    if LOG.allows() {
        tracing::warn!(
            target: POLICY_ADVICE,
            operation = operation.name,
            header = header.as_str(),
            "a request ran unprotected, because the policy reads no key from this header; add it \
             to \"headers\", or set required = true to refuse such requests"
        );
    }
    true
}

/// Logs `problem` if it refuses a request that has none of the policy's credentials.
pub(super) fn report_unlisted_credential(problem: &Problem, operation: &OperationSettings) {
    static LOG: LogLimit = LogLimit::new();

    if problem.cause() == Some(NO_CREDENTIAL) && LOG.allows() {
        tracing::warn!(
            target: POLICY_ADVICE,
            operation = operation.name,
            "a protected request got 401, because it has none of the credentials in \"from\"; list \
             its header or cookie there, or give its operation a \"tenant\" if it serves guests \
             or takes a credential in the query or the body"
        );
    }
}

fn is_near_miss(name: &HeaderName, accepted: &[HeaderName]) -> bool {
    let name = without_prefix(name);
    let resembles = |accepted: &str| {
        // This runs for every header of a request without a key, so the cheap tests come first.
        name.len().abs_diff(accepted.len()) <= TYPOS_MAX
            && name.bytes().next() == accepted.bytes().next()
            && strsim::osa_distance(name, accepted) <= TYPOS_MAX
    };
    let names_a_key = name.len() <= NAME_BYTES_MAX
        && ["key", "token", "id", "ency"].iter().any(|ending| name.ends_with(ending))
        && name.contains("idempoten");
    names_a_key || accepted.iter().map(without_prefix).any(resembles)
}

fn without_prefix(name: &HeaderName) -> &str {
    name.as_str().strip_prefix("x-").unwrap_or(name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_miss_is_a_typo_or_another_name_for_a_key() {
        let accepted = [HeaderName::from_static("idempotency-key")];
        let is_near = |name| is_near_miss(&HeaderName::from_static(name), &accepted);
        for name in ["x-idempotency-key", "idempotency_key", "idempotancy-key", "idempotence-id"] {
            assert!(is_near(name), "{name}");
        }
        for name in ["x-request-id", "x-api-key", "if-none-match", "idempotency-attempt"] {
            assert!(!is_near(name), "{name}");
        }
    }
}
