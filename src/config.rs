//! Validated configuration: `oncegate.toml` for a process and `policy.toml` for the cluster.
//!
//! A file is parsed once into these types, or rejected with diagnostics that give file, line,
//! column and rule. Unknown settings are errors.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use cluster::{NodeId, Peer, Quota, Secret};
use http::{HeaderName, StatusCode, Uri};
use protocol::Millis;
use protocol::fields::JsonPointer;
use protocol::fingerprint::Rules;
use protocol::policy::{ResponseSource, StoreRules};
use protocol::record::{OnUnknown, RecordPolicy, Retention};

use crate::net::tls::{ClientTls, PeerFiles, ServerFiles};
use crate::problem::Style;

pub(crate) use auth::TENANT_PLACEHOLDER;
pub(crate) use auth::options::{
    AuthOptions, CredentialSource, Endpoint, ForwardAuth, ForwardCaller, ForwardTarget,
    ForwardTenant, JwtOptions, Passthrough, Rotation,
};
pub(crate) use auth::sso::{SSO_PREFIX, SsoSettings};
pub use auth::{AuthSettings, JwtSettings, SharedSecret, TrustedHeader};
pub(crate) use operation::KEY_MAX;
pub(crate) use operation::callers::{CallerKind, Callers};
pub(crate) use operation::fingerprint::Ignored;
pub(crate) use operation::lint::is_name;
pub use operation::profile::{Profile, ReplayMode};
pub(crate) use operation::redelivery::Redelivery;
pub(crate) use operation::resume::{JournalDeclaration, STORED_BODY_MAX};
pub use operation::scope_by::Field;
pub(crate) use operation::scope_by::Source;
pub(crate) use operation::settings::{FALLBACK_KEY_HEADER, OperationSettings};
pub(crate) use operation::stored::{is_stored_by_prefix, is_stored_header};
pub(crate) use operation::timing::ResponseTiming;
pub(crate) use policy::admins::Permission;
pub use policy::cors::Cors;
pub(crate) use policy::homes::HomePlacement;
pub use policy::homes::HomeSettings;
pub(crate) use policy::settings_digest::SettingsDigest;
pub(crate) use policy::tenant_blocks::TenantBlocks;
pub(crate) use process::address::{is_loopback, parse_peer_address};
pub use process::address::{parse_upstream, unreachable_addr};
pub(crate) use process::options::ProcessOptions;
pub(crate) use process::{API_PORT, FINISH_WITHIN};
pub(crate) use route::{
    PathParameter, RequestPath, is_target, normalize_path, parse_unlisted, spelling,
};
pub use route::{Route, RouteError};
pub use route_match::RouteMatch;
pub(crate) use route_match::{REDIRECT_MARKER, sub_account_of};
pub use syntax::diagnostic::{ConfigError, Diagnostic, Severity};
pub(crate) use syntax::duration::{duration_text, parse_duration};
pub use syntax::file::Kind;
pub(crate) use syntax::time::parse_time;

mod auth;
mod certificates;
pub(crate) mod encryption;
pub(crate) mod jwks;
pub(crate) mod keyring;
pub(crate) mod naming;
pub(crate) mod openapi;
pub(crate) mod operation;
pub(crate) mod policy;
pub(crate) mod process;
pub(crate) mod reconcile;
mod route;
mod route_match;
mod schema;
pub(crate) mod syntax;
pub mod terms;
#[cfg(test)]
mod tests;

/// `oncegate.toml`: the configuration of one process.
#[derive(Clone, Debug)]
pub struct Process {
    /// The cluster that the process belongs to.
    pub cluster: ClusterSettings,
    /// Node settings; `None` for a stateless gateway.
    pub node: Option<NodeSettings>,
    /// Where the claims API, health and metrics are served.
    pub api: ApiSettings,
    /// Gateway settings, if the process runs one.
    pub gateway: Option<GatewaySettings>,
    /// Certificates for peer connections; with `None`, the secret alone authenticates them.
    pub peer_tls: Option<PeerFiles>,
    /// The memory limit for buffered bodies.
    pub body_memory: ByteSize,
}

/// `[cluster]`.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
    /// Number of shards, 1 to 4096.
    pub shards: u16,
    /// The shared secret that authenticates peers.
    pub secret: Secret,
    /// The initial members: one, three or five, with unique IDs.
    pub peers: Vec<Peer>,
    /// The path of the policy file, if configured.
    pub policy: Option<PathBuf>,
}

/// `[node]`.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The ID of an initial member, or one that has never been used.
    pub id: NodeId,
    /// Where the log and the records are kept.
    pub data_dir: PathBuf,
    /// The listen address for peer connections.
    pub peer_listen: SocketAddr,
}

/// `[api]`.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Where the claims API, health and metrics are served.
    pub listen: SocketAddr,
    /// Listener TLS; `None` for plaintext.
    pub tls: Option<ServerFiles>,
}

/// `[gateway]`.
#[derive(Clone, Debug)]
pub struct GatewaySettings {
    /// The listen address for clients.
    pub listen: SocketAddr,
    /// Listener TLS; `None` for plaintext.
    pub tls: Option<ServerFiles>,
    /// The user's API, or its first replica: `http` or `https`, an authority and a path prefix.
    pub upstream: Uri,
    /// Verifies the upstream's certificate. Present for `https` upstreams.
    pub upstream_tls: Option<ClientTls>,
    /// The gateway's region, whose stored requests it resends. Proximity is measured.
    pub region: String,
    /// Whether a proxy in front of the application can generate responses.
    pub answers_from: ResponseSource,
    /// The largest request body that a protected request may have.
    pub max_request_body: ByteSize,
    /// How long in-flight requests and executions may continue during shutdown.
    pub finish_within: Duration,
}

/// `policy.toml`: the cluster-wide configuration.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Which requests are protected where no operation matches.
    pub protect: Protect,
    /// The per-tenant rate limit, if any.
    pub rate_limit: Option<RateLimit>,
    /// Allowed browser origins. `None` leaves CORS to the upstream.
    pub cors: Option<Cors>,
    /// Authentication methods other than API keys.
    pub auth: AuthSettings,
    pub(crate) auth_options: AuthOptions,
    /// The homes that tenants may have. Names are unique.
    pub homes: Vec<HomeSettings>,
    /// The homes with `survive = "zone"`.
    pub(crate) confined_homes: BTreeSet<String>,
    /// The tenants. Names and API keys are unique.
    pub tenants: Vec<TenantSettings>,
    /// The admins whose token gives access to all tenants' records. Names and tokens are unique.
    pub admins: Vec<AdminSettings>,
    /// The other admins: groups, and tokens that are limited to tenants.
    pub(crate) admin_options: policy::admins::AdminOptions,
    /// Home names by tenant.
    at_home: HashMap<String, String>,
    /// The operations, most specific route first.
    operations: Vec<Arc<OperationSettings>>,
    pub(crate) routes: policy::routes::Routes,
    /// The public views of `operations`.
    views: Vec<Operation>,
    /// Indexes into `operations`, by name.
    by_name: HashMap<String, usize>,
    /// Likewise, by the entries of `former_names`.
    by_former_name: HashMap<String, usize>,
    /// The settings for unlisted routes.
    unlisted: Arc<OperationSettings>,
    /// The headers that name the tenant or caller to the upstream. Clients cannot set them.
    pub(crate) tenant_headers: Vec<HeaderName>,
    /// Assigns requests to services.
    pub(crate) services: policy::services::Services,
    /// The version of the record naming scheme.
    naming: u64,
    /// How earlier policies named the records that may still exist.
    pub(crate) former: Arc<naming::FormerNamings>,
    /// The shard sets of its homes.
    pub(crate) sets: naming::SetNames,
    /// After a restore, how each operation compares with the policies since the backup.
    pub(crate) precedents: naming::Precedents,
    /// The base directory for relative paths.
    folder: PathBuf,
    pub(crate) encryption: encryption::EncryptionPolicy,
    /// How long entries of the audit log are kept.
    pub(crate) audit_retention: Retention,
    /// Indexes into `tenants`, by name.
    tenant_index: HashMap<String, usize>,
    /// What this process rejects because it cannot read part of the active policy.
    pub(crate) disabled: policy::active::Disabled,
}

/// Which requests to unlisted routes are protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protect {
    /// Every `POST` and `PATCH` with a key.
    Keyed,
    /// None.
    Listed,
}

/// How many requests one tenant may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// The sustained request rate.
    pub per_second: NonZeroU32,
    /// The maximum burst after an idle period.
    pub burst: NonZeroU32,
}

/// A tenant and its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantSettings {
    /// The tenant's name, a part of every record's name.
    pub name: String,
    /// The home whose shards store the tenant's keys.
    pub home: Option<String>,
    /// The tenant's API credentials. One with several API keys has an entry for each.
    pub credentials: Vec<CredentialSettings>,
    /// The tenant's storage quota.
    pub quota: Quota,
}

/// One credential of a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialSettings {
    /// The credential's name, unique within the tenant.
    pub name: String,
    /// SHA-256 of the API key.
    pub api_key_sha256: [u8; 32],
    /// Whether it may call through the gateway.
    pub gateway: bool,
    /// Whether it may call the claims API.
    pub claims: bool,
}

/// A user of the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminSettings {
    /// The name recorded with the admin's decisions.
    pub name: String,
    /// SHA-256 of the token.
    pub token_sha256: [u8; 32],
    /// The admin's permissions.
    pub role: Role,
}

/// An admin role. Each includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Has read-only access.
    Viewer,
    /// Can also make changes, such as resolving and forgetting records.
    Operator,
}

/// An operation's effective settings, after applying `[defaults]` and `money`.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Its name, a part of its records' names. Empty only for the settings of unlisted routes.
    pub name: String,
    /// The route to match; `None` only for the settings of unlisted routes.
    pub route: Option<Route>,
    /// Whether a request without a key is refused.
    pub required: bool,
    /// The JSON body members that form the key. If set, key headers are ignored. Other fields
    /// appear as the placeholders `/form:NAME`, `/query:NAME` and `/path:NAME`.
    pub natural_key: Vec<JsonPointer>,
    /// The key headers; never empty.
    pub headers: Vec<HeaderName>,
    /// Maximum key length in bytes.
    pub key_max: usize,
    /// How long a lease lasts, at least [`protocol::lease::LEASE_MIN`].
    pub lease: Millis,
    /// The response timeout for clients.
    pub answer_within: Millis,
    /// How long an execution may take, at least `lease`.
    pub max_execution: Millis,
    /// How an unknown outcome is handled.
    pub on_unknown: OnUnknown,
    /// Whether all downstreams deduplicate by key, so a request can safely be resent.
    pub idempotent_downstream: bool,
    /// How long outcomes are kept.
    pub retention: Retention,
    /// The shortest retention that a caller of the claims API may ask for.
    pub retention_min: Millis,
    /// Which parts of a request are fingerprinted.
    pub fingerprint: Rules,
    /// How each upstream status is handled.
    pub store: StoreRules,
    /// Response headers stored in addition to the defaults.
    pub store_headers: Vec<HeaderName>,
    /// The largest response body that is kept.
    pub max_snapshot: ByteSize,
    /// The status of `outcome-indeterminate`: 409 or 503.
    pub indeterminate_status: StatusCode,
    /// The caller information forwarded to the upstream.
    pub forward: Forward,
    /// Whose keys share a key space.
    pub isolate: Isolate,
    /// Whether keys are scoped to the operation or the account.
    pub scope: KeyScope,
    /// The request fields that partition the key space. A route parameter appears as the query
    /// parameter `path:NAME`.
    pub scope_by: Vec<Field>,
    /// The set of defaults behind these settings.
    pub profile: Profile,
    /// Whether a key header must hold an RFC 9651 String, in quotes.
    pub quoted_keys: bool,
    /// Whether responses echo the key in `Idempotency-Key`.
    pub echo_key: bool,
    /// The format of error responses.
    pub style: Style,
    /// The response to a retry of a completed request.
    pub replay: ReplayMode,
    /// Whether the gateway enforces idempotency or only observes.
    pub mode: Mode,
}

/// What the gateway does with an operation's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Enforces idempotency.
    Enforce,
    /// Forwards every request and counts the decisions it would have made.
    Shadow,
}

/// The scope within which a key is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    /// Each operation has its own key space.
    Route,
    /// Operations share a key space. Reusing a key for another operation is rejected.
    Account,
}

/// Whose keys share a key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolate {
    /// All credentials of a tenant share keys, and can replay each other's responses.
    Tenant,
    /// Each credential name has its own keys, which survive secret rotation.
    Credential,
}

/// The caller information forwarded to the upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Whether a per-generation derived key replaces the client's key.
    pub derived_key: bool,
    /// The header that forwards the tenant name. Caller-supplied values are stripped from all
    /// requests, regardless of operation.
    pub tenant_header: Option<HeaderName>,
    /// Whether the caller's `Authorization` is forwarded.
    pub authorization: bool,
}

impl Operation {
    fn is_observed(&self) -> bool {
        self.mode == Mode::Shadow
    }

    /// The headers that determine a request's key and sub-account.
    pub fn read_headers(&self) -> impl Iterator<Item = &HeaderName> {
        let of_fields = self.scope_by.iter().filter_map(|field| match field {
            Field::Header(name) => Some(name),
            Field::Json(_) | Field::Query(_) | Field::Form(_) => None,
        });
        self.headers.iter().chain(of_fields)
    }

    /// The policy stored with this operation's records.
    pub fn record_policy(&self) -> RecordPolicy {
        RecordPolicy {
            retention: self.retention,
            on_unknown: self.on_unknown,
            max_execution: self.max_execution,
            expires_unknown: false,
        }
    }
}
