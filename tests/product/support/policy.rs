//! The policy that the tests run under.

use std::fmt::Write as _;
use std::process::Command;

use sha2::{Digest, Sha256};

/// The API key of a tenant, for the gateway and the claims API.
pub(crate) fn api_key(tenant: &str) -> String {
    format!("secret of {tenant}")
}

/// A policy for `tenants`, with `rest` appended.
pub(crate) fn policy(tenants: &[&str], rest: &str) -> String {
    let mut text = String::new();
    for tenant in tenants {
        let digest = digest(&api_key(tenant));
        writeln!(
            text,
            "[[tenant]]\nname = \"{tenant}\"\ncredentials = [{{ name = \"web\", \
             api_key_sha256 = \"{digest}\", use = [\"gateway\", \"claims\"] }}]"
        )
        .unwrap();
    }
    text + rest
}

/// The output of `policy init`, with the guide's session cookie and further `options`.
pub(crate) fn initial_policy(options: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_oncegate"))
        .args(["policy", "init", "-", "--session-cookie", "sessionid"])
        .args(options)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The policy that the guide writes.
pub(crate) fn guide_policy() -> String {
    initial_policy(&["--money", "POST /payments", "--reference", "/order_id"])
}

/// The guide's policy, under which a payment without a key also reaches the API.
pub(crate) fn guide_policy_with_optional_keys() -> String {
    guide_policy().replace("required = true", "required = false")
}

/// An admin table to append to a policy. The name is also the token.
pub(crate) fn admin(name: &str, role: &str) -> String {
    let digest = digest(name);
    format!("[[admin]]\nname = \"{name}\"\nrole = \"{role}\"\ntoken_sha256 = \"{digest}\"\n")
}

pub(crate) fn digest(secret: &str) -> String {
    Sha256::digest(secret).iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Short leases, so that tests can wait for them to expire.
pub(crate) const SHORT_LEASES: &str = "
[defaults]
lease = \"2s\"
answer_within = \"10s\"
max_execution = \"10s\"
";
