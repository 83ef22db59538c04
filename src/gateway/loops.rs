//! Detects a request that the upstream has routed back to this gateway, with `CDN-Loop` (RFC 8586).
//!
//! The mark covers the request's method, host, target, key and length. An API may therefore send
//! another request through the gateway, even if it copies the headers that it has received.

use std::fmt::Write;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderName};

use super::headers::{KEY, append, elements};
use crate::problem::{Code, Problem};

const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

const MARK_PREFIX: &str = "oncegate; id=";

/// Ends a loop that changes the request, as it does if the upstream's URL has a path.
const MARKS_MAX: usize = 16;

/// Marks the `upstream` headers of a request as forwarded by this process.
pub(super) fn mark(upstream: &mut HeaderMap, request: &Parts) {
    append(upstream, CDN_LOOP, mark_of(request).into());
}

/// Rejects a request that this process has already forwarded.
pub(super) fn check(request: &Parts) -> Result<(), Problem> {
    let name = CDN_LOOP;
    let marks = elements(&request.headers, &name);
    let mut marks = marks.filter(|mark| mark.starts_with(MARK_PREFIX.as_bytes())).enumerate();
    if !marks.any(|(count, mark)| count == MARKS_MAX || mark == mark_of(request).as_bytes()) {
        return Ok(());
    }
    let detail = "the upstream routed the request back to this gateway, and nothing was executed; \
                  if it routes by Host, set gateway.upstream_host to \"upstream\"";
    tracing::warn!("{detail}");
    Err(Problem::new(Code::UpstreamUnreachable, detail))
}

fn mark_of(request: &Parts) -> String {
    // Clients choose the input and the API sees the output, so a cheaper hash would not do.
    static PROCESS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let headers = [HOST, KEY, CONTENT_LENGTH].map(|name| request.headers.get(name));
    let id = PROCESS.hash_one((&request.method, request.uri.path(), request.uri.query(), headers));

    let mut mark = String::with_capacity(MARK_PREFIX.len() + 16);
    write!(mark, "{MARK_PREFIX}{id:016x}").expect("a string accepts every write");
    mark
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_to_the_same_route_under_a_new_key_is_no_loop() {
        let request = http::Request::post("/graphql").header("idempotency-key", "a");
        let (received, ()) = request.body(()).unwrap().into_parts();
        let mut forwarded = received.clone();
        mark(&mut forwarded.headers, &received);
        assert!(check(&forwarded).is_err());

        forwarded.headers.insert("idempotency-key", "b".parse().unwrap());
        assert!(check(&forwarded).is_ok());
    }
}
