//! Tells the senders of failed requests apart, so that one of them cannot pass for an outage.
//!
//! An identity is not enough. All anonymous clients have the same one, and so do the users of a
//! credential that the policy does not list. If one of them crashed a handler eight times, all
//! would be refused. A wrong guess here only moves a refusal; it names no record.

use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName};

use crate::auth::tenant::{Identity, cookies};
use crate::config::policy::reserved::{
    ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, CALLER_PREFIX, JWT_PREFIX, TRUSTED_CREDENTIAL,
};
use crate::config::{AuthSettings, OperationSettings};
use crate::net::header_roles::{Role, is_session_cookie};

/// The headers in which a load balancer names its client.
const ADDRESS_HEADERS: [&str; 3] = ["x-forwarded-for", "x-real-ip", "forwarded"];

/// The sender of a protected request. Its hash tells it from others with the same identity.
pub(super) struct Requester<'a> {
    pub(super) identity: &'a Identity,
    pub(super) headers: &'a HeaderMap,
    /// The address of the connection's peer.
    pub(super) address: IpAddr,
    pub(super) auth: &'a AuthSettings,
    pub(super) operation: &'a OperationSettings,
}

impl Hash for Requester<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let credential = &*self.identity.credential;

        // An identified user stays the same caller with a new token.
        if [JWT_PREFIX, CALLER_PREFIX].iter().any(|prefix| credential.starts_with(prefix)) {
            return;
        }

        let mut has_credential =
            ![ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, TRUSTED_CREDENTIAL].contains(&credential);
        for value in self.credentials() {
            value.hash(state);
            has_credential = true;
        }
        if !has_credential {
            self.hash_address(state);
        }
    }
}

impl Requester<'_> {
    fn credentials(&self) -> impl Iterator<Item = &[u8]> {
        let headers = self.headers.iter().filter(|(name, _)| self.is_credential(name));
        let sessions = cookies(self.headers)
            .filter(|(name, _)| is_session_cookie(&String::from_utf8_lossy(name)));
        headers.map(|(_, value)| value.as_bytes()).chain(sessions.map(|(_, pair)| pair))
    }

    /// A key differs in each request, and a trusted proxy's secret in none.
    fn is_credential(&self, name: &HeaderName) -> bool {
        Role::of_header(name.as_str()) == Some(Role::Credential)
            && !self.operation.key_headers().chain(self.auth.headers()).any(|ours| ours == name)
    }

    fn hash_address<H: Hasher>(&self, state: &mut H) {
        // A client's requests may come through several load balancers, so theirs does not count.
        let Some(name) = ADDRESS_HEADERS.into_iter().find(|name| self.headers.contains_key(*name))
        else {
            return self.address.hash(state);
        };
        let lines = self.headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
        for hop in lines.flat_map(|line| line.split(',')).map(str::trim) {
            // Some balancers add the port, which changes with each connection.
            match hop.parse::<SocketAddr>() {
                Ok(address) => address.ip().hash(state),
                Err(_) => hop.hash(state),
            }
        }
    }
}
