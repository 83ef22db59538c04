//! What a context depends on, apart from the request's headers and the table of names.

use std::sync::Arc;

use cluster::features::{REQUEST_CONTEXT, SUCCESSORS};
use http::HeaderMap;
use protocol::RecordName;

use super::collect::Collector;
use super::{Context, Coverage, Differences, IGNORED, hosts};
use crate::config::keyring::CredentialKey;
use crate::config::policy::reserved::{
    ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, PASSTHROUGH_PREFIX, is_user,
};
use crate::config::{CallerKind, Ignored, OperationSettings, RouteMatch};
use crate::net::header_roles::Table;
use crate::problem::Problem;
use crate::request::naming::NamedRecord;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Finds the context of a request for `record`.
pub(crate) struct ContextReader<'a> {
    pub(crate) policy: &'a Arc<ClusterPolicy>,
    pub(crate) route: &'a RouteMatch<'a>,
    pub(crate) record: &'a NamedRecord,
    pub(crate) store: &'a Store,
}

/// A request's context, and what is needed to read it again under the table of a record.
#[derive(Clone)]
pub(crate) struct RequestContext {
    sender: Sender,
    own: Context,
}

#[derive(Clone)]
pub(super) struct Sender {
    pub(super) policy: Arc<ClusterPolicy>,
    pub(super) settings: Arc<OperationSettings>,
    pub(super) name: RecordName,
    /// That of the record's caller, whom a previous key scheme may have identified.
    pub(super) credential: Arc<str>,
    pub(super) kind: CallerKind,
    pub(super) coverage: Coverage,
    /// The region in which hosts are compared, and the host.
    pub(super) host: Option<(&'static str, String)>,
    /// The key for hashing credentials, if the request has any.
    pub(super) key: Option<CredentialKey>,
}

impl ContextReader<'_> {
    /// The context of a client's request, if it is compared.
    ///
    /// # Errors
    ///
    /// If the key for hashing credentials is unavailable, or if the request is anonymous and some
    /// member of the cluster could replay its response to anyone.
    pub(crate) async fn of_request(
        &self,
        headers: &HeaderMap,
    ) -> Result<Option<RequestContext>, Problem> {
        let coverage = self.coverage();
        if coverage == Coverage::Everything && !self.store.supports(REQUEST_CONTEXT) {
            return Err(Problem::unavailable(
                "a key on a request without a credential needs every node and gateway to be \
                 upgraded; the request was not executed, retry later",
            ));
        }
        self.read(headers, coverage).await
    }

    /// The context of an imported request, of which only these headers are known.
    ///
    /// # Errors
    ///
    /// If the key for hashing credentials is unavailable.
    pub(crate) async fn of_import(
        &self,
        headers: &HeaderMap,
    ) -> Result<Option<RequestContext>, Problem> {
        let context = self.read(headers, self.coverage().min(Coverage::Credentials)).await?;
        let mut known = context.filter(|it| it.own.entries.values().any(|hash| *hash != IGNORED));
        known.iter_mut().for_each(|context| context.own.is_partial = true);
        Ok(known)
    }

    async fn read(
        &self,
        headers: &HeaderMap,
        coverage: Coverage,
    ) -> Result<Option<RequestContext>, Problem> {
        let Self { policy, route, record, store } = *self;
        // The sender of a webhook may sign each delivery anew, and send it by another way.
        if route.settings.is_webhook() || !store.supports(REQUEST_CONTEXT) {
            return Ok(None);
        }

        let compares_host = !route.settings.ignored.contains(&Ignored::Host);
        let host = compares_host.then(|| hosts::compared(headers, store)).flatten();
        let mut sender = Sender {
            policy: Arc::clone(policy),
            settings: Arc::clone(route.settings),
            name: record.name.clone(),
            credential: Arc::clone(&record.identity.credential),
            kind: route.caller_kind(&record.identity.credential),
            coverage,
            host: host.map(|host| (hosts::own_region(store), host)),
            key: None,
        };

        let table = if store.supports(SUCCESSORS) { Table::SECOND } else { Table::FIRST };
        let collector = Collector { sender: &sender, headers, table };
        // Another gateway may already write the newest table, and any header of a guest may be a
        // secret in an older one.
        let newest = Collector { table: Table::NEWEST, ..collector };
        let selection = collector.select();
        let needs_key = coverage == Coverage::Everything
            || selection.has_secret()
            || (table < Table::NEWEST && newest.select().has_secret());

        let key = if needs_key { Some(store.credential_key().await?) } else { None };
        let own = collector.hash(selection, key.as_ref());
        sender.key = key;
        Ok(Some(RequestContext { sender, own }))
    }

    fn coverage(&self) -> Coverage {
        let credential = &*self.record.identity.credential;
        let is_shared_on_purpose =
            self.route.settings.callers.shares_keys && is_verified(credential);
        match credential {
            ABSENT_CREDENTIAL => Coverage::Everything,
            _ if is_user(credential) || is_shared_on_purpose => Coverage::Accounts,
            _ => Coverage::Credentials,
        }
    }
}

impl RequestContext {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.own.encode()
    }

    /// What keeps the request with these `headers` from being a retry of the one with the `stored`
    /// context.
    pub(crate) fn differences(&self, headers: &HeaderMap, stored: &[u8]) -> Option<Differences> {
        if stored.is_empty() {
            return None;
        }
        let Some(stored) = Context::decode(stored) else {
            return Some(Differences::unreadable(self.own.clone()));
        };
        if stored.table == self.own.table {
            return self.own.clone().differences(&stored);
        }
        let collector = Collector { sender: &self.sender, headers, table: stored.table };
        collector.hash(collector.select(), self.sender.key.as_ref()).differences(&stored)
    }
}

pub(super) fn is_verified(credential: &str) -> bool {
    credential != ANONYMOUS_CREDENTIAL && !credential.starts_with(PASSTHROUGH_PREFIX)
}
