//! Validated configuration: `oncegate.toml` for a process and `policy.toml` for the cluster.
//!
//! A file is parsed once into these types, or rejected with diagnostics that give file, line,
//! column and rule. Unknown settings are errors.

use std::collections::{BTreeMap, HashMap};
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use cluster::meta::Zones;
use cluster::{Address, Addresses, NodeId, Peer, Quota, Secret};
use foldhash::fast::RandomState;
use http::HeaderName;
use protocol::policy::ResponseSource;
use protocol::record::Retention;

use self::process::upstream::{UpstreamSettings, UpstreamTimeouts};
use crate::net::listener::ClientTimeouts;
use crate::net::tls::{PeerFiles, ServerFiles};

pub(crate) use auth::TENANT_PLACEHOLDER;
#[cfg(test)]
pub(crate) use auth::settings::SharedSecret;
pub(crate) use auth::settings::{
    AuthSettings, CredentialSource, Endpoint, ForwardAuth, ForwardCaller, ForwardTarget,
    ForwardTenant, JwtKeys, JwtSettings, JwtTenant, Passthrough, Rotation, TrustedHeader,
};
pub(crate) use auth::sso::{SSO_PREFIX, SsoSettings};
pub(crate) use operation::KEY_MAX;
pub(crate) use operation::callers::{CallerKind, Callers};
pub(crate) use operation::fingerprint::Ignored;
pub(crate) use operation::lint::is_name;
pub use operation::profile::{Profile, ReplayMode};
pub(crate) use operation::redelivery::Redelivery;
pub(crate) use operation::resume::{JournalDeclaration, STORED_BODY_MAX};
pub use operation::scope_by::Field;
pub(crate) use operation::scope_by::Source;
pub(crate) use operation::settings::FALLBACK_KEY_HEADER;
pub use operation::settings::OperationSettings;
pub(crate) use operation::stored::{is_stored_by_prefix, is_stored_header};
pub(crate) use operation::timing::ResponseTiming;
pub(crate) use operation::unknown::UnknownRule;
pub(crate) use policy::admins::{AdminIdentity, AdminSettings, Permission};
pub use policy::cors::Cors;
pub(crate) use policy::homes::HomePlacement;
pub use policy::homes::HomeSettings;
pub(crate) use policy::settings_digest::SettingsDigest;
pub(crate) use policy::tenant_blocks::TenantBlocks;
pub(crate) use process::address::{is_loopback, parse_peer_address};
pub use process::address::{parse_upstream, unreachable_addr};
pub(crate) use process::runtime::RuntimeSettings;
pub(crate) use process::{API_PORT, FINISH_WITHIN};
pub(crate) use route::{
    PathParameter, RequestPath, is_target, normalize_path, parse_unlisted, respell_segment, variant,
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
pub(crate) mod operation;
pub(crate) mod policy;
pub(crate) mod process;
pub(crate) mod reconcile;
mod route;
mod route_match;
mod schema;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;

/// `oncegate.toml`: the configuration of one process.
#[derive(Clone, Debug)]
pub struct Process {
    /// The cluster that the process belongs to.
    pub cluster: ClusterSettings,
    /// Node settings; `None` for a stateless gateway.
    pub(crate) node: Option<NodeSettings>,
    /// Where the claims API, health and metrics are served.
    pub(crate) api: ApiSettings,
    /// Gateway settings, if the process runs one.
    pub(crate) gateway: Option<GatewaySettings>,
    /// Certificates for peer connections; with `None`, the secret alone authenticates them.
    pub(crate) peer_tls: Option<PeerTlsSettings>,
    /// The other tables.
    pub(crate) runtime: RuntimeSettings,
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
    /// Their addresses, which may be host names.
    pub(crate) addresses: Addresses,
    /// Their zones.
    pub(crate) zones: Zones,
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
    pub peer_listen: Address,
    /// The address of `--advertise`, which no file can set.
    pub(crate) advertised: Option<Address>,
    /// By default half the cores, however few shards there are at first.
    pub(crate) engine_threads: NonZeroUsize,
    /// The size of the record store's block cache.
    pub(crate) block_cache: Option<ByteSize>,
}

/// `[api]`.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Where the claims API, health and metrics are served.
    pub listen: Address,
    /// Listener TLS; `None` for plaintext.
    pub tls: Option<ServerFiles>,
}

/// `[gateway]`.
#[derive(Clone, Debug)]
pub struct GatewaySettings {
    /// The listen address for clients.
    pub listen: Address,
    /// Listener TLS; `None` for plaintext.
    pub tls: Option<ServerFiles>,
    /// Upstreams by service name. The empty name serves requests that match no service.
    pub(crate) upstreams: BTreeMap<String, UpstreamSettings>,
    /// Serves the other services. Only `oncegate dev` gives it a replica.
    pub(crate) fallback_upstream: UpstreamSettings,
    pub(crate) upstream_timeouts: UpstreamTimeouts,
    pub(crate) client_timeouts: ClientTimeouts,
    /// The gateway's region, whose stored requests it resends. Proximity is measured.
    pub region: String,
    /// Whether a proxy in front of the application can generate responses.
    pub answers_from: ResponseSource,
    /// The largest body that is buffered for a request without a key header, or copied in shadow
    /// mode.
    pub max_request_body: ByteSize,
    /// The largest body of a request with a key header. A written `max_request_body` sets both.
    pub max_keyed_body: ByteSize,
    /// How long in-flight requests and executions may continue during shutdown.
    pub finish_within: Duration,
}

impl GatewaySettings {
    /// Lowers the default for requests with a key header to what the process can `afford`. A
    /// written limit stays, because the two limits are then equal.
    pub(crate) fn fitted_to(self, afford: ByteSize) -> Self {
        Self { max_keyed_body: self.max_keyed_body.min(afford).max(self.max_request_body), ..self }
    }
}

/// `[peer_tls]`.
#[derive(Clone, Debug)]
pub(crate) struct PeerTlsSettings {
    pub(crate) files: PeerFiles,
    /// Whether peers without a certificate may connect.
    pub(crate) allow_plaintext: bool,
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
    pub(crate) auth: AuthSettings,
    /// The homes that tenants may have. Names are unique.
    pub homes: Vec<HomeSettings>,
    /// The tenants. Names and API keys are unique.
    pub tenants: Vec<TenantSettings>,
    /// The admins. Names and tokens are unique.
    pub(crate) admins: Vec<AdminSettings>,
    pub(crate) sso: Option<SsoSettings>,
    /// Home names by tenant.
    pub(crate) at_home: HashMap<String, String>,
    /// The operations, most specific route first.
    pub(crate) operations: Vec<Arc<OperationSettings>>,
    pub(crate) routes: policy::routes::Routes,
    /// Indexes into `operations`, by name.
    pub(crate) by_name: HashMap<String, usize, RandomState>,
    /// Likewise, by the entries of `former_names`.
    pub(crate) by_former_name: HashMap<String, usize>,
    /// The settings for unlisted routes.
    unlisted: Arc<OperationSettings>,
    /// The headers that name the tenant or caller to the upstream. Clients cannot set them.
    pub(crate) tenant_headers: Vec<HeaderName>,
    /// Assigns requests to services.
    pub(crate) services: policy::services::Services,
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
    pub(crate) gateway: bool,
    /// Whether it may call the claims API.
    pub claims: bool,
}

/// An admin role. Each includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Has read-only access.
    Viewer,
    /// Can also make changes, such as resolving and forgetting records.
    Operator,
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
    /// Which key the upstream gets.
    pub(crate) key: KeyForwarding,
    /// The header that forwards the tenant name. Caller-supplied values are stripped from all
    /// requests, regardless of operation.
    pub tenant_header: Option<HeaderName>,
    /// Whether the caller's `Authorization` is forwarded.
    pub authorization: bool,
}

/// The values of `forward.key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyForwarding {
    /// The client's key.
    Raw,
    /// A key that is derived anew for each generation.
    Derived,
    /// A derived key that is the same for every generation.
    Scoped,
}

impl Forward {
    /// Whether a derived key replaces the client's key.
    pub(crate) fn derives_key(&self) -> bool {
        self.key != KeyForwarding::Raw
    }
}
