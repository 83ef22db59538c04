//! The credentials that our manual prints, which are therefore no secret.
//!
//! A policy that has one stays valid, because the same file serves `oncegate dev`, and because a
//! stored policy must open. Every other server rejects the credential when it is presented.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest, Sha256};

use crate::config::Policy;

/// Those of `oncegate dev`, and those behind the digests in the reference of earlier releases.
const PUBLISHED: [&str; 4] = ["dev", "dev-admin", "b", "c"];

/// Lets the client libraries' tests run the manual's programs unchanged against `serve`. Release
/// builds ignore it.
const TEST_VARIABLE: &str = "ONCEGATE_TEST_PUBLISHED_CREDENTIALS";

pub(super) const REJECTION: &str = "this credential is printed in oncegate's manual, so only \
    `oncegate dev` accepts it; replace it with one from `oncegate hash-key --generate`";

static REJECTS: AtomicBool = AtomicBool::new(false);

/// Call this before the first policy is loaded.
pub(crate) fn reject_in_this_process() {
    let is_test = cfg!(debug_assertions) && std::env::var_os(TEST_VARIABLE).is_some();
    REJECTS.store(!is_test, Ordering::Relaxed);
}

/// Whether this process must reject the API key or token that has this digest.
pub(super) fn is_rejected(digest: &[u8; 32]) -> bool {
    REJECTS.load(Ordering::Relaxed) && is_published(digest)
}

fn is_published(digest: &[u8; 32]) -> bool {
    static DIGESTS: LazyLock<[[u8; 32]; 4]> =
        LazyLock::new(|| PUBLISHED.map(|text| Sha256::digest(text).into()));
    DIGESTS.contains(digest)
}

/// Names the published credentials of a policy, if it has any.
pub(crate) fn notice(policy: &Policy) -> Option<String> {
    let keys = policy.tenants.iter().flat_map(|tenant| {
        let published = tenant.credentials.iter().filter(|it| is_published(&it.api_key_sha256));
        published.map(|it| format!("API key {:?} of tenant {:?}", it.name, tenant.name))
    });
    let admins = policy.admins.iter().filter(|it| it.token_sha256().is_some_and(is_published));
    let names = Vec::from_iter(keys.chain(admins.map(|it| format!("admin {:?}", it.name))));
    (!names.is_empty()).then(|| format!("{}: {REJECTION}", names.join(", ")))
}

/// Logs the credentials of a newly loaded policy that this process rejects.
pub(crate) fn report(policy: &Policy) {
    if REJECTS.load(Ordering::Relaxed)
        && let Some(notice) = notice(policy)
    {
        tracing::error!("{notice}");
    }
}
