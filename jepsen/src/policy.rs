//! The policy of the clusters under test.

use sha2::{Digest, Sha256};

/// The tenants.
pub const TENANTS: [&str; 4] = ["acme", "bolt", "cord", "dyne"];

/// The operations of the reconciler scenario whose lookups are sent.
pub(crate) const LOOKED_UP: [&str; 2] = ["reconciled", "wrong-url"];

/// The tenant that sends only requests of the `short` operation in workload w5.
pub(crate) const SHORT_LIVED_TENANT: &str = TENANTS[3];

/// The token of the only admin.
pub const ADMIN: &str = "admin of the fault tests";

/// Retention of the `short` operation, in milliseconds.
pub const SHORT_RETENTION_MS: u64 = 3000;

/// The lease of every operation, in milliseconds.
pub const LEASE_MS: u64 = 2000;

/// The `max_execution` of every operation, in milliseconds.
pub const MAX_EXECUTION_MS: u64 = 4000;

/// The operations, each named after its path.
const OPERATIONS: &str = r#"
[defaults]
lease = "2s"
answer_within = "4s"
max_execution = "4s"
forward = { tenant_header = "X-Ledger-Tenant" }

[[operation]]
match = "POST /orders"
name = "orders"

[[operation]]
match = "POST /claims"
name = "claims"

[[operation]]
match = "POST /again"
name = "again"
on_unknown = "takeover"
downstream = [{ idempotent = true, retention = "24h" }]

[[operation]]
match = "POST /accounts"
name = "accounts"
scope_by = ["header:X-Account"]

[[operation]]
match = "POST /short"
name = "short"
retention = "3s"
short_retention = true
retry_budget = { attempts = 1, max_backoff = "100ms" }
"#;

/// The API key of a tenant.
pub fn api_key(tenant: &str) -> String {
    format!("api key of {tenant}")
}

/// Whether an operation may execute again after its lease expires, because its upstream is declared
/// idempotent.
pub fn may_be_taken_over(operation: &str) -> bool {
    operation == "again"
}

/// An operation's retention in milliseconds, or `None` if it outlasts any run.
pub fn retention_ms(operation: &str) -> Option<u64> {
    (operation == "short").then_some(SHORT_RETENTION_MS)
}

/// Renders the policy file, with `guests` as additional tenants.
pub fn policy(guests: &[String]) -> String {
    let mut text = String::new();
    for tenant in TENANTS.into_iter().chain(guests.iter().map(String::as_str)) {
        let digest = digest(api_key(tenant));
        let credential = format!(
            "name = \"all\", api_key_sha256 = \"{digest}\", use = [\"gateway\", \"claims\"]"
        );
        text += &format!("[[tenant]]\nname = \"{tenant}\"\ncredentials = [{{ {credential} }}]\n");
    }
    let digest = digest(ADMIN);
    text += &format!(
        "[[admin]]\nname = \"ops\"\nrole = \"operator\"\ntoken_sha256 = \"{digest}\"\n{OPERATIONS}"
    );
    text
}

/// The number of changes of naming in one run. It stays below the limit on former namings.
const RENAMES_MAX: u32 = 12;

/// [`policy`] as the operator's change number `change`, which renames the operations. Three names
/// take turns, so that changes overlap and revert.
pub(crate) fn renamed_policy(guests: &[String], change: u32) -> String {
    let suffix = ["", "-b", "-c"][(change.min(RENAMES_MAX) % 3) as usize];
    let rename = |line: &str| match line.strip_prefix("name = \"") {
        Some(name) => format!("name = \"{}{suffix}\"\n", name.trim_end_matches('"')),
        None => format!("{line}\n"),
    };
    policy(guests).replace(OPERATIONS, &OPERATIONS.lines().map(rename).collect::<String>())
}

/// Adds homes, each given as the members of its table, to a policy and assigns tenants to them.
pub(crate) fn with_homes<'a>(
    policy: &str,
    homes: impl IntoIterator<Item = String>,
    tenants: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let homes = Vec::from_iter(homes.into_iter().map(|home| format!("{{ {home} }}")));
    let mut text = format!("homes = [{}]\n{policy}", homes.join(", "));
    for (tenant, home) in tenants {
        let table = format!("[[tenant]]\nname = \"{tenant}\"\n");
        text = text.replace(&table, &format!("{table}home = '{home}'\n"));
    }
    text
}

/// The `operation` to send to the claims and admin APIs. A route is valid under any name.
pub(crate) fn reference(operation: &str) -> String {
    let route = format!("POST /{operation}");
    if OPERATIONS.contains(&format!("\"{route}\"")) { route } else { operation.to_owned() }
}

/// A SHA-256 digest in hexadecimal digits.
pub fn digest(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(bytes))
}
