//! Reads `[[admin]]`: who may use the admin API, in which role and for which tenants.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use super::{Keys, digest, name, only_one, unique};
use crate::config::Role;
use crate::config::auth::sso::SSO_PREFIX;
use crate::config::auth::{exactly_one, if_set, text};
use crate::config::operation::lint;
use crate::config::syntax::section::Section;

/// A role, and the tenants that it applies to.
#[derive(Clone, Debug)]
pub(crate) struct Permission {
    pub(crate) role: Role,
    /// `None` for all tenants and the cluster itself.
    pub(crate) tenants: Option<Arc<BTreeSet<String>>>,
}

/// One `[[admin]]`.
#[derive(Clone, Debug)]
pub(crate) struct AdminSettings {
    /// The name recorded with the decisions that its token makes.
    pub(crate) name: String,
    pub(crate) identity: AdminIdentity,
    pub(crate) permission: Permission,
}

/// Who is that admin.
#[derive(Clone, Debug)]
pub(crate) enum AdminIdentity {
    /// The holder of the token with this SHA-256.
    Token([u8; 32]),
    /// Each member of this group of the identity provider. Several admins may have the same group.
    Group(String),
}

impl AdminSettings {
    pub(crate) fn token_sha256(&self) -> Option<&[u8; 32]> {
        match &self.identity {
            AdminIdentity::Token(digest) => Some(digest),
            AdminIdentity::Group(_) => None,
        }
    }
}

pub(super) fn read(root: &Section<'_>, keys: &mut Keys) -> Vec<AdminSettings> {
    let tables = root.tables("admin", "[[admin]]", None);
    let mut admins = Vec::new();
    let mut names = HashSet::new();
    // An invalid table is left out. Its error rejects the policy.
    for mut table in tables.unwrap_or_default() {
        let name = name(&table);
        if let Some(name) = &name {
            table.label = format!("admin \"{}\"", name.value);
            unique(&table, &mut names, name, "admins");
            if root.has("sso") && name.value.starts_with(SSO_PREFIX) {
                table.wrong_value("name", "is reserved for the users of [sso]; rename the admin");
            }
        }
        exactly_one(&table, "token_sha256", "group");
        let digest = if_set(&table, "token_sha256", digest);
        if let Some(digest) = &digest {
            only_one(&table, keys, digest, table.label.clone());
        }
        let group = if_set(&table, "group", text);
        if group.is_some() && !root.has("sso") {
            table.wrong_value("group", "needs an identity provider; add [sso]");
        }
        let permission = permission(&table);
        table.finish();

        let token = digest.map(|digest| AdminIdentity::Token(digest.value));
        let identity = token.or(group.map(|group| AdminIdentity::Group(group.value)));
        if let (Some(name), Some(identity), Some(permission)) = (name, identity, permission) {
            admins.push(AdminSettings { name: name.value.to_owned(), identity, permission });
        }
    }
    admins
}

fn permission(admin: &Section<'_>) -> Option<Permission> {
    let role = admin.choice("role", &[("viewer", Role::Viewer), ("operator", Role::Operator)]);
    let role = admin.require("role", role);
    let tenants = if admin.has("tenants") { Some(Arc::new(tenants(admin)?)) } else { None };
    Some(Permission { role: role?.value, tenants })
}

fn tenants(admin: &Section<'_>) -> Option<BTreeSet<String>> {
    let names = admin.exact_names("tenants")?;
    if names.is_empty() || !names.iter().all(|name| lint::is_name(name.value)) {
        admin.wrong_value("tenants", "must list tenant names; remove it to allow all tenants");
        return None;
    }
    Some(names.iter().map(|name| name.value.to_owned()).collect())
}
