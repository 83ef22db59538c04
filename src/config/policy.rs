//! Reads `policy.toml`.

pub(super) mod active;
pub(super) mod admins;
mod audit;
pub(super) mod cors;
pub(super) mod homes;
mod known_routes;
pub(crate) mod lookalikes;
pub(crate) mod lookup;
mod no_callers;
pub(crate) mod reserved;
pub(crate) mod route_lists;
pub(super) mod routes;
pub(crate) mod services;
pub(super) mod settings_digest;
pub(super) mod tenant_blocks;

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::Path;

use bytesize::ByteSize;
use cluster::Quota;
use toml::de::DeTable;

use self::active::Disabled;
use self::reserved::is_reserved;
use self::services::Services;
use self::settings_digest::SettingsDigest;
use super::encryption::EncryptionPolicy;
use super::operation::{former_names, lint};
use super::syntax::diagnostic::{ConfigError, Diagnostic, Diagnostics, Validation};
use super::syntax::file::document;
use super::syntax::limits;
use super::syntax::section::{Located, Section};
use super::{
    AuthSettings, CredentialSettings, HomeSettings, OperationSettings, Policy, Protect, RateLimit,
    TenantBlocks, TenantSettings, auth, operation,
};

/// Maximum configurable requests per second, far above what one process serves.
const RATE_MAX: u64 = 1_000_000;

/// Upper bounds on quotas, far above disk capacity.
const QUOTA_KEYS_MAX: u64 = 1_000_000_000_000;
const QUOTA_BYTES_MAX: ByteSize = ByteSize::pib(1);

/// The length of a SHA-256 credential digest.
const DIGEST_BYTES: usize = 32;

/// The digest of an empty string, typically from hashing an unset shell variable.
const SHA256_OF_NOTHING: [u8; DIGEST_BYTES] = [
    0xe3, 0xb0, 0xc4, 0x42, 0x98, 0xfc, 0x1c, 0x14, 0x9a, 0xfb, 0xf4, 0xc8, 0x99, 0x6f, 0xb9, 0x24,
    0x27, 0xae, 0x41, 0xe4, 0x64, 0x9b, 0x93, 0x4c, 0xa4, 0x95, 0x99, 0x1b, 0x78, 0x52, 0xb8, 0x55,
];

impl Policy {
    /// Loads a policy file and returns it with any warnings.
    ///
    /// # Errors
    ///
    /// If the file is unreadable or invalid.
    pub fn load(file: &Path) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        Self::parse(file, &limits::read_file(file)?)
    }

    /// Parses a policy. `file` labels diagnostics and anchors relative paths.
    ///
    /// # Errors
    ///
    /// If the policy is invalid.
    pub fn parse(file: &Path, text: &str) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        limits::check_size(file, text.len())?;
        parse(file, text, Validation::Strict)
    }

    /// Reads the policy file of a starting node; see [`Validation::Startup`].
    pub(crate) fn parse_at_startup(file: &Path, text: &str) -> ParseResult {
        limits::check_size(file, text.len())?;
        parse(file, text, Validation::Startup)
    }

    /// Reads a policy that a cluster has already accepted; see [`Validation::Accepted`].
    pub(crate) fn parse_accepted(file: &Path, text: &str) -> ParseResult {
        parse(file, text, Validation::Accepted)
    }

    /// Looks up a tenant by name.
    pub(crate) fn tenant(&self, name: &str) -> Option<&TenantSettings> {
        self.tenants.get(*self.tenant_index.get(name)?)
    }
}

type ParseResult = Result<(Policy, Vec<Diagnostic>), ConfigError>;

fn parse(file: &Path, text: &str, validation: Validation) -> ParseResult {
    let parse_pieces = |text: &str, tenant_blocks: &[&str]| {
        let diagnostics =
            Diagnostics::new(file, text).of_kind(super::Kind::Policy).with(validation);
        let policy = document(&diagnostics, text).and_then(|(mut table, at)| {
            route_lists::expand(&mut table);
            let section = Section::new(&diagnostics, "the policy", at, &table, None);
            read(&section, tenant_blocks).inspect(|policy| {
                auth::checks::check(&section, policy);
                super::reconcile::check_lookups(&section, policy);
            })
        });
        diagnostics.conclude(policy)
    };
    let blocks = TenantBlocks::of(text);
    // Only the whole text gives errors their positions.
    parse_pieces(&blocks.rest, &blocks.tenants).or_else(|_| parse_pieces(text, &[]))
}

/// Reads the root table, and the `[[tenant]]` tables that were split off it.
pub(super) fn read(section: &Section<'_>, tenant_blocks: &[&str]) -> Option<Policy> {
    let protect =
        section.choice("protect", &[("keyed", Protect::Keyed), ("listed", Protect::Listed)]);
    let protect = section.effective("protect", protect, Protect::Keyed);
    let homes = homes::read(section);
    let encryption = EncryptionPolicy::read(section);
    let (cors, audit_retention) = (cors::read(section), audit::retention(section));
    let limited = rate_limit(section);
    let mut keys = HashMap::new();
    let auth = auth::read(section, &mut keys);
    let tenants = all_tenants(section, tenant_blocks, &mut keys, homes.as_deref());
    let sso = auth::sso::read(section, auth.as_ref());
    let admins = admins::read(section, &mut keys);
    let empty = DeTable::new();
    let services = Services::read(section);
    let (unlisted, operations) = operations(section, &empty, auth.as_ref(), &services);
    section.finish();
    let (unlisted, tenants, operations) = (unlisted?, tenants?, operations?);
    let at_home = tenants.iter().filter_map(|it| Some((it.name.clone(), it.home.clone()?)));
    let forwarded =
        operations.iter().chain([&unlisted]).filter_map(|it| it.forward.tenant_header.clone());
    let (auth, sso) = (auth?, sso?);
    let tenant_headers: HashSet<_> = forwarded.chain(auth.trusted_caller().cloned()).collect();
    let by_name =
        operations.iter().enumerate().map(|(index, it)| (it.name.clone(), index)).collect();
    let by_former_name = operations.iter().enumerate().flat_map(|(index, operation)| {
        operation.former_names().iter().map(move |name| (name.clone(), index))
    });
    Some(Policy {
        protect: protect?.value,
        rate_limit: limited?,
        cors: cors?,
        auth,
        homes: homes?,
        at_home: at_home.collect(),
        tenant_index: tenants.iter().map(|it| it.name.clone()).zip(0..).collect(),
        disabled: Disabled::default(),
        tenants,
        admins,
        sso,
        services,
        encryption,
        audit_retention: audit_retention?,
        folder: section.findings.file().parent().unwrap_or(Path::new("")).to_owned(),
        by_name,
        by_former_name: by_former_name.collect(),
        routes: routes::Routes::new(&operations, &unlisted),
        operations: operations.into_iter().map(Into::into).collect(),
        unlisted: unlisted.into(),
        tenant_headers: tenant_headers.into_iter().collect(),
    })
}

/// Reads `rate_limit`. The default is unlimited.
fn rate_limit(section: &Section<'_>) -> Option<Option<RateLimit>> {
    let Some(table) = section.table("rate_limit") else {
        return (!section.has("rate_limit")).then_some(None);
    };
    let per_second = table.require("per_second", table.number("per_second", 1..=RATE_MAX));
    let burst = table.number("burst", 1..=RATE_MAX);
    let burst = table.effective("burst", burst, per_second.as_ref().map_or(1, |it| it.value));
    table.finish();
    let count = |found: Located<u64>| NonZeroU32::new(u32::try_from(found.value).ok()?);
    Some(Some(RateLimit { per_second: count(per_second?)?, burst: count(burst?)? }))
}

/// The settings of unlisted routes, and the listed operations with the most literal routes first.
fn operations(
    section: &Section<'_>,
    empty: &DeTable<'_>,
    auth: Option<&AuthSettings>,
    services: &Services,
) -> (Option<OperationSettings>, Option<Vec<OperationSettings>>) {
    let defaults = section.table("defaults");
    let defaults_table = defaults.as_ref().map(Section::table_itself);
    let unlisted = match &defaults {
        Some(defaults) => operation::unlisted(defaults),
        None => operation::unlisted(&Section::new(
            section.findings,
            "[defaults]",
            section.at.clone(),
            empty,
            None,
        )),
    };
    let inherited = defaults_table.unwrap_or(empty);
    let with_digest = |settings, own: &DeTable<'_>| OperationSettings {
        digest: SettingsDigest::of(section, &[inherited, own]),
        ..settings
    };
    let unlisted = unlisted.map(|settings| with_digest(settings, empty));
    if let (Some(auth), Some(unlisted)) = (auth, &unlisted) {
        auth::check_headers(section.findings, auth, &[(section.place("defaults"), unlisted)]);
    }
    let Some(tables) = section.tables("operation", "[[operation]]", defaults_table) else {
        return (unlisted, (!section.has("operation")).then(Vec::new));
    };
    let declared = Vec::from_iter(tables.iter().map(former_names::read));
    let mut read: Vec<(Range<usize>, Option<OperationSettings>)> = tables
        .into_iter()
        .map(|mut table| {
            let settings = operation::listed(&mut table);
            (table.at.clone(), settings.map(|settings| with_digest(settings, table.table_itself())))
        })
        .collect();
    former_names::assign(section, services, &declared, &mut read);
    let whole: Vec<(Range<usize>, &OperationSettings)> =
        read.iter().filter_map(|(at, it)| it.as_ref().map(|it| (at.clone(), it))).collect();
    services.check(section, &read);
    operation::aliases::check(section, services, &read);
    operation::variant_lint::check(section, services, &read);
    for service in services.names().into_iter().map(Some).chain([None]) {
        let own = whole.iter().filter(|(_, it)| services.split(&it.name).0 == service);
        let own: Vec<_> = own.cloned().collect();
        lint::between(section.findings, &own, unlisted.as_ref());
    }
    if let Some(auth) = auth {
        auth::check_headers(section.findings, auth, &whole);
    }
    let operations: Option<Vec<OperationSettings>> = read.into_iter().map(|(_, it)| it).collect();
    let operations = operations.map(|mut operations| {
        operations.sort_by_key(|it| {
            let precedence = it.route.as_ref().map(super::Route::precedence);
            std::cmp::Reverse((precedence, it.service.is_some()))
        });
        operations
    });
    (unlisted, operations)
}

/// The owner of each secret digest read so far.
pub(super) type Keys = HashMap<[u8; DIGEST_BYTES], String>;

fn all_tenants(
    root: &Section<'_>,
    blocks: &[&str],
    keys: &mut Keys,
    homes: Option<&[HomeSettings]>,
) -> Option<Vec<TenantSettings>> {
    let mut names = HashSet::new();
    if !blocks.is_empty() && root.has("tenant") {
        root.wrong_value("tenant", "must be parsed as one document");
    }
    let mut all = tenants(root, &mut names, keys, homes)?;
    for block in blocks {
        let (table, at) = document(root.findings, block)?;
        let section = Section::new(root.findings, "the policy", at, &table, None);
        all.extend(tenants(&section, &mut names, keys, homes)?);
        section.finish();
    }
    Some(all)
}

fn tenants(
    section: &Section<'_>,
    names: &mut HashSet<String>,
    keys: &mut Keys,
    homes: Option<&[HomeSettings]>,
) -> Option<Vec<TenantSettings>> {
    let Some(tables) = section.tables("tenant", "[[tenant]]", None) else {
        return (!section.has("tenant")).then(Vec::new);
    };
    let mut tenants = Vec::with_capacity(tables.len());
    for mut table in tables {
        let name = name(&table);
        if let Some(name) = &name {
            table.label = format!("tenant \"{}\"", name.value);
            unique(&table, names, name, "tenants");
        }
        let home = home(&table, homes);
        let quota = quota(&table);
        let credentials = credentials(&table, keys);
        table.finish();
        let read = name.zip(home).zip(credentials).zip(quota);
        tenants.push(read.map(|(((name, home), credentials), quota)| TenantSettings {
            name: name.value.to_owned(),
            home,
            credentials,
            quota,
        }));
    }
    tenants.into_iter().collect()
}

/// Reads a tenant's home and checks it against `homes`, if those were valid.
fn home(tenant: &Section<'_>, homes: Option<&[HomeSettings]>) -> Option<Option<String>> {
    let Some(home) = tenant.text("home") else {
        return (!tenant.has("home")).then_some(None);
    };
    if homes.is_some_and(|homes| homes.iter().all(|it| it.name != home.value)) {
        let message = format!("\"home\" is \"{}\", which \"homes\" does not list", home.value);
        tenant.findings.error(&home.at, "unknown-home", message);
    }
    Some(Some(home.value.to_owned()))
}

/// Reads a tenant's quota. The default is unlimited.
fn quota(tenant: &Section<'_>) -> Option<Quota> {
    let Some(table) = tenant.table("quota") else {
        return (!tenant.has("quota")).then(Quota::default);
    };
    let records = table.number("keys", 1..=QUOTA_KEYS_MAX);
    let bytes = table.size("bytes", QUOTA_BYTES_MAX);
    if bytes.as_ref().is_some_and(|bytes| bytes.value.as_u64() == 0) {
        table.wrong_value("bytes", "must be greater than zero");
    }
    let given = ["keys", "bytes"].map(|name| table.has(name));
    if given == [false, false] {
        let message = "needs \"keys\" or \"bytes\"".to_owned();
        table.findings.error(&table.at, "missing", format!("{} {message}", table.label));
    }
    table.finish();
    let read = [records.is_some(), bytes.is_some()] == given;
    let quota =
        Quota { records: records.map(|it| it.value), bytes: bytes.map(|it| it.value.as_u64()) };
    read.then_some(quota)
}

/// The credentials of one tenant.
fn credentials(tenant: &Section<'_>, keys: &mut Keys) -> Option<Vec<CredentialSettings>> {
    let Some(tables) = tenant.tables("credentials", "credential", None) else {
        return (!tenant.has("credentials")).then(Vec::new);
    };
    let mut names = HashSet::new();
    let mut credentials = Vec::with_capacity(tables.len());
    for mut table in tables {
        let name = name(&table);
        if let Some(name) = &name {
            table.label = format!("credential \"{}\"", name.value);
            unique(&table, &mut names, name, "credentials of one tenant");
            if is_reserved(name.value) {
                let message = "is reserved for callers authenticated through [auth]";
                table.wrong_value("name", message);
            }
        }
        let digests = digest_list(&table, "api_key_sha256");
        for (digest, name) in digests.iter().flatten().zip(name.iter().cycle()) {
            let label = format!("{}, credential \"{}\"", tenant.label, name.value);
            only_one(&table, keys, digest, label);
        }
        let uses = uses(&table);
        table.finish();
        credentials.push(name.zip(digests).zip(uses).map(
            |((name, digests), (gateway, claims))| {
                digests.into_iter().map(move |digest| CredentialSettings {
                    name: name.value.to_owned(),
                    api_key_sha256: digest.value,
                    gateway,
                    claims,
                })
            },
        ));
    }
    Some(credentials.into_iter().collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

/// One digest or several, which let a secret be rotated with an overlap.
pub(super) fn digest_list(
    section: &Section<'_>,
    setting: &'static str,
) -> Option<Vec<Located<[u8; DIGEST_BYTES]>>> {
    let texts = section.require(setting, section.text_or_texts(setting))?;
    if texts.is_empty() {
        section.wrong_value(setting, "must list at least one digest");
        return None;
    }
    texts.into_iter().map(|text| checked_digest(section, setting, text)).collect()
}

/// Registers a secret digest and reports a duplicate.
pub(super) fn only_one(
    table: &Section<'_>,
    keys: &mut Keys,
    digest: &Located<[u8; DIGEST_BYTES]>,
    whose: String,
) {
    if let Some(earlier) = keys.insert(digest.value, whose) {
        let message = format!("this secret is already used by {earlier}");
        table.findings.error(&digest.at, "duplicate", message);
    }
}

/// The name of a tenant, a home, a credential or an admin.
pub(super) fn name<'a>(section: &Section<'a>) -> Option<Located<&'a str>> {
    let name = section.require("name", section.text("name"))?;
    if name.value.is_empty() || name.value.len() > lint::NAME_MAX || !lint::is_plain(name.value) {
        section.wrong_value("name", &lint::name_rule());
        return None;
    }
    Some(name)
}

pub(super) fn unique(
    section: &Section<'_>,
    names: &mut HashSet<String>,
    name: &Located<&str>,
    whose: &str,
) {
    if !names.insert(name.value.to_owned()) {
        let message = format!("two {whose} are named \"{}\"", name.value);
        section.findings.error(&name.at, "duplicate", message);
    }
}

pub(super) fn digest(
    section: &Section<'_>,
    setting: &'static str,
) -> Option<Located<[u8; DIGEST_BYTES]>> {
    checked_digest(section, setting, section.require(setting, section.text(setting))?)
}

fn checked_digest(
    section: &Section<'_>,
    setting: &'static str,
    text: Located<&str>,
) -> Option<Located<[u8; DIGEST_BYTES]>> {
    let Some(digest) = super::keyring::from_hex(text.value) else {
        let message = "must be 64 hexadecimal digits; generate it with `oncegate hash-key`";
        section.wrong_value(setting, message);
        return None;
    };
    if digest == SHA256_OF_NOTHING {
        let message = "is the digest of an empty string; hash the secret with `oncegate hash-key`";
        section.wrong_value(setting, message);
        return None;
    }
    Some(text.map(|_| digest))
}

/// Whether a credential may be used for the gateway, and for the claims API.
fn uses(section: &Section<'_>) -> Option<(bool, bool)> {
    let texts = section.require("use", section.texts("use"))?;
    let (mut gateway, mut claims) = (false, false);
    for text in &texts {
        match text.value {
            "gateway" => gateway = true,
            "claims" => claims = true,
            _ => {
                let message = "\"use\" must list \"gateway\" or \"claims\" or both";
                section.findings.error(&text.at, "wrong-value", message);
                return None;
            }
        }
    }
    if texts.is_empty() {
        section.wrong_value("use", "must list \"gateway\" or \"claims\" or both");
        return None;
    }
    Some((gateway, claims))
}
