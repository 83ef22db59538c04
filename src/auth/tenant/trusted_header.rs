//! Reads the tenant header set by a trusted gateway, which authenticates with a shared secret or a
//! client certificate.

use http::{HeaderMap, HeaderName, HeaderValue};
use sha2::{Digest, Sha256};

use super::unauthenticated;
use crate::config::TrustedHeader;
use crate::problem::Problem;

/// Returns the tenant asserted by a trusted gateway, or `None` if neither of its headers is
/// present. `names` are the verified names in the client certificate.
///
/// Secrets are compared by digest, so timing does not reveal them.
///
/// # Errors
///
/// `unauthenticated` if the gateway is not authenticated, the secret is sent without a tenant, or a
/// header is repeated. Such a request never falls back to another credential.
pub(super) fn tenant<'a>(
    trusted: &TrustedHeader,
    headers: &'a HeaderMap,
    names: &[String],
) -> Result<Option<&'a [u8]>, Problem> {
    let named = one_line(headers, &trusted.name)?;
    let is_right = match &trusted.secret {
        None => None,
        Some(secret) => one_line(headers, &secret.header)?.map(|sent| {
            let digest: [u8; 32] = Sha256::digest(sent.as_bytes()).into();
            secret.sha256.contains(&digest)
        }),
    };
    match (named, is_right) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(unauthenticated("the tenant header is missing")),
        (Some(_), Some(false)) => Err(unauthenticated("invalid trusted gateway secret")),
        (Some(tenant), Some(true)) => Ok(Some(tenant.as_bytes())),
        (Some(tenant), None) if trusted.client_names.iter().any(|name| names.contains(name)) => {
            Ok(Some(tenant.as_bytes()))
        }
        (Some(_), None) if trusted.client_names.is_empty() => {
            Err(unauthenticated("the tenant header requires the trusted gateway's secret"))
        }
        (Some(_), None) => {
            Err(unauthenticated("the tenant header is accepted only from a trusted gateway"))
        }
    }
}

fn one_line<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a HeaderValue>, Problem> {
    let mut lines = headers.get_all(name).iter();
    let line = lines.next();
    match lines.next() {
        None => Ok(line),
        Some(_) => Err(unauthenticated("duplicate trusted gateway header")),
    }
}
