//! The paths under `/.oncegate`, which only the gateway may send to an API.
//!
//! A proxy or a router may decode a path, more than once, and may ignore parts of it. The checks
//! here therefore read a path as the most lenient of them would.

use std::borrow::Cow;

use http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::net::rpc::RpcProtocol;
use crate::problem::Problem;

const RESERVED: &str = ".oncegate";

/// How often a path is decoded: by two proxies and by the application.
const DECODINGS_MAX: usize = 3;

/// Rejects a path that an application could take for a prefixed one.
pub(super) fn refuse_reserved(path: &str) -> Result<(), Problem> {
    if !path.contains(['.', '%']) {
        return Ok(());
    }

    let path = decoded(path);
    let mut depth = 0_usize;
    let mut has_passed_reserved = false;
    for segment in segments(&path) {
        let is_reserved = segment.eq_ignore_ascii_case(RESERVED);
        // Further down, the prefix may follow a root path, or a part that a rewrite removes.
        if (is_reserved && depth == 0)
            || (has_passed_reserved && segment.eq_ignore_ascii_case("journal"))
        {
            return Err(Problem::invalid("paths under /.oncegate are reserved"));
        }
        has_passed_reserved |= is_reserved;
        depth = match segment {
            "" | "." => depth,
            ".." => depth.saturating_sub(1),
            _ => depth + 1,
        };
    }
    Ok(())
}

/// Rejects a request that the prefix would not keep from code without a journal.
pub(super) fn check_prefixable(head: &Parts) -> Result<(), Problem> {
    if RpcProtocol::of_body(&head.headers).is_some() {
        return Err(Problem::invalid("an operation with a required journal cannot serve gRPC"));
    }
    let path = head.uri.path();
    if path.contains(['.', '%'])
        && segments(&decoded(path)).any(|segment| matches!(segment, "." | ".."))
    {
        return Err(Problem::invalid("this operation's path must have no \".\" or \"..\" segment"));
    }
    Ok(())
}

fn decoded(path: &str) -> Cow<'_, str> {
    let mut path = Cow::Borrowed(path);
    for _ in 0..DECODINGS_MAX {
        let Cow::Owned(next) = percent_decode_str(&path).decode_utf8_lossy() else { break };
        path = Cow::Owned(next);
    }
    path
}

/// Servlet containers drop what follows `;`, and URL parsers take `\` for `/`.
fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split(['/', '\\']).map(|segment| segment.split(';').next().unwrap_or_default().trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_path_is_refused_in_any_spelling() {
        for path in [
            "/.oncegate",
            "//.OnceGate/x",
            "/%2eoncegate/x",
            "/%252E%6Fncegate%2Fx",
            "/a/../.oncegate/x",
            "/./.oncegate;a=b/x",
            "/\\.oncegate\\x",
            "/shop/.oncegate/journal/v1",
            "/shop/.oncegate/x/../%6Aournal/v1",
        ] {
            assert!(refuse_reserved(path).is_err(), "{path}");
        }
        for path in ["/", "/oncegate/journal", "/.oncegate2", "/files/.oncegate/notes", "/%ff%"] {
            assert!(refuse_reserved(path).is_ok(), "{path}");
        }
    }

    #[test]
    fn path_with_dot_segments_gets_no_prefix() {
        let check =
            |path| check_prefixable(&http::Request::post(path).body(()).unwrap().into_parts().0);
        for path in ["/../pay", "/./pay", "/%2e%2E/pay", "/a/..;x/pay", "/a/..%2f..%5cpay"] {
            assert!(check(path).is_err(), "{path}");
        }
        assert!(check("/v1.2/a..b/...?next=/../").is_ok());
    }
}
