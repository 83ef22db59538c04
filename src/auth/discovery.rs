//! Reads an issuer's endpoints from its OpenID Connect Discovery document.

use std::time::Duration;

use http::Uri;
use serde::Deserialize;

use super::endpoint::EndpointClient;
use crate::config::Endpoint;

/// What an issuer publishes about itself.
#[derive(Debug)]
pub(super) struct Metadata {
    pub(super) keys: EndpointClient,
    pub(super) authorization_url: Uri,
    pub(super) token: EndpointClient,
    /// `None` if the issuer does not list its scopes.
    pub(super) scopes: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Document {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: String,
    token_endpoint: String,
    scopes_supported: Option<Vec<String>>,
}

/// Fetches the metadata of `issuer`. All its endpoints use the CAs of `endpoint`.
pub(super) async fn discover(
    issuer: &str,
    endpoint: &Endpoint,
    timeout: Duration,
) -> Result<Metadata, String> {
    // The console navigates to one of these URLs, so other schemes could run code.
    let url = |text: &str| {
        let is_allowed =
            |url: &Uri| url.scheme_str() == Some("https") || url.scheme() == endpoint.url.scheme();
        text.parse().ok().filter(is_allowed).ok_or_else(|| format!("{text:?} is not an https URL"))
    };
    let client = |text: &str| {
        url(text).map(|url| EndpointClient::new(&Endpoint { url, ..endpoint.clone() }))
    };
    let location = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let body = client(&location)?.document(timeout).await;
    let body = body.map_err(|error| format!("{location}: {error}"))?;
    let document: Document = serde_json::from_slice(&body)
        .map_err(|_| format!("{location} is not an OpenID Connect Discovery document"))?;
    if document.issuer != issuer {
        return Err(format!("its issuer is {:?}; set sso.issuer to exactly that", document.issuer));
    }
    Ok(Metadata {
        keys: client(&document.jwks_uri)?,
        authorization_url: url(&document.authorization_endpoint)?,
        token: client(&document.token_endpoint)?,
        scopes: document.scopes_supported,
    })
}
