//! Limits that files, the command line and the admin API enforce alike.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::Path;

use cluster::meta::POLICY_BYTES_MAX;

use super::diagnostic::Diagnostic;
use crate::net::text_file;

/// Valid node ids. Higher ones identify gateways.
pub(crate) const NODE_IDS: RangeInclusive<u64> = 1..=i64::MAX as u64;

/// The largest JSON document that carries a policy. Escaping at most doubles a TOML text.
pub(crate) const POLICY_JSON_BYTES_MAX: usize = 2 * POLICY_BYTES_MAX + (64 << 10);

/// Regions are stored in the cluster metadata, which every process copies.
const REGION_BYTES_MAX: usize = 1024;

/// Explains why `region` is invalid, in words that follow the setting's name.
pub(crate) fn invalid_region(region: &str) -> Option<String> {
    (region.len() > REGION_BYTES_MAX || region.contains(char::is_control))
        .then(|| format!("must be at most {REGION_BYTES_MAX} bytes, without control characters"))
}

/// Explains why `zone` is invalid, in words that follow the setting's name.
pub(crate) fn invalid_zone(zone: &str) -> Option<String> {
    invalid_region(zone).or_else(|| zone.is_empty().then(|| "must not be empty".to_owned()))
}

/// Rejects a configuration text that is too large.
pub(crate) fn check_size(file: &Path, bytes: usize) -> Result<(), Diagnostic> {
    if bytes <= POLICY_BYTES_MAX { Ok(()) } else { Err(too_large(file)) }
}

fn too_large(file: &Path) -> Diagnostic {
    let message = format!(
        "the file exceeds the limit of {POLICY_BYTES_MAX} bytes ({} MiB); remove unused tenants, \
         credentials or comments",
        POLICY_BYTES_MAX >> 20
    );
    Diagnostic::of_file(file, "too-large", message)
}

/// Reads a configuration file, and stops as soon as it is too large.
pub(crate) fn read_file(file: &Path) -> Result<String, Diagnostic> {
    text_file::read(file, POLICY_BYTES_MAX).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => too_large(file),
        _ => Diagnostic::of_file(file, "unreadable", error.to_string()),
    })
}
