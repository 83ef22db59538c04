//! What causes each entry of `verify` that has lines.

use std::collections::BTreeSet;

use super::paste::gateway_setting;
use super::shop::Shop;
use super::verify;
use super::worlds::World;
use crate::configuration::first_policy::findings::{AS_LIVE, line};
use crate::configuration::first_policy::first_policy;

const PROBED_SOURCE: &str = include_str!("../../../../../src/advice/probed.rs");

/// The entries of `verify`, and how their texts begin.
pub(super) const PROBED: [(&str, &str); 8] = [
    ("not_admitted", "The API accepts this request"),
    ("other_error", "The client gets oncegate's error"),
    ("renewed_cookie", "The auth endpoint sets a cookie"),
    ("replayed", "This request got the first"),
    ("shared_keys", "The second caller got"),
    ("leaked", "The API refuses this request"),
    ("undeclared_proxy", "A proxy sends this error"),
    ("unread_key_header", "The API does not recognize a key"),
];

/// The entries that the product has. They are private, so they are read from their source.
pub(super) fn catalogue() -> BTreeSet<&'static str> {
    let functions = PROBED_SOURCE.lines().filter_map(|line| line.strip_prefix("pub(crate) fn "));
    functions.map(|text| text.split('(').next().unwrap()).collect()
}

pub(super) fn covered() -> BTreeSet<&'static str> {
    PROBED.map(|(name, _)| name).into()
}

/// Makes `verify` print each entry about callers that the world can have.
pub(super) fn verify_arguments(world: &World) -> Vec<String> {
    let mut arguments = Vec::new();
    let mut signed_out = String::new();
    for (name, value) in world.credential("ann", 0) {
        arguments.push(format!("--header={name}: {value}"));
        signed_out += &format!("{name}:\n");
    }
    for (name, value) in world.credential("bob", 0) {
        arguments.push(format!("--second-caller={name}: {value}"));
    }

    for variant in ["X-Workspace: other\nX-Timestamp: 2\nX-Request-Id: 2", "X-Signature: revoked"] {
        arguments.push(format!("--variant={variant}"));
    }
    for rest in ["", "X-Signature: 0", "X-Signature: revoked", "Cookie: session=ann"] {
        arguments.push(format!("--variant={signed_out}{rest}"));
    }
    arguments
}

/// These lines do not depend on the kind of authentication, so `verify` prints them once.
pub(super) async fn key_header_cure(shop: &Shop) -> String {
    let policy = first_policy(
        "[[operation]]\nmatch = 'POST /own'\nheaders = ['X-Own-Key', 'Idempotency-Key']\n\
         on_unknown = 'takeover'\ndownstream = [{ idempotent = true }]",
    );
    let count = format!("--count=ls {} | wc -l", shop.own_orders().display());
    let report = verify(shop.address, &policy, "/own", &[AS_LIVE, &count]).await;
    line(&report, "key in idempotency-key", "ran twice")["cure"].as_str().unwrap().to_owned()
}

/// `verify` prints this constant only before a real proxy, as the test with nginx shows.
pub(super) fn proxy_setting() -> String {
    gateway_setting(&PROBED_SOURCE[PROBED_SOURCE.find("--set ").unwrap()..]).unwrap()
}
