//! Reads `[[admin]]`: who may use the admin API, in which role and for which tenants.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use super::{Keys, digest, name, only_one, unique};
use crate::config::auth::sso::{self, SSO_PREFIX, SsoSettings};
use crate::config::auth::{exactly_one, if_set, text};
use crate::config::operation::lint;
use crate::config::syntax::section::Section;
use crate::config::{AdminSettings, AuthOptions, AuthSettings, Role};

/// A role, and the tenants that it applies to.
#[derive(Clone, Debug)]
pub(crate) struct Permission {
    pub(crate) role: Role,
    /// `None` for all tenants and the cluster itself.
    pub(crate) tenants: Option<Arc<BTreeSet<String>>>,
}

/// The admins that [`AdminSettings`] cannot describe.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdminOptions {
    /// The tokens that are limited to tenants.
    pub(crate) limited: Vec<(AdminSettings, Permission)>,
    /// What the members of the identity provider's groups may do. A group may occur repeatedly.
    pub(crate) groups: Vec<(String, Permission)>,
    pub(crate) sso: Option<SsoSettings>,
}

/// Returns the tokens that have access to all tenants, and the other admins.
pub(super) fn read(
    root: &Section<'_>,
    keys: &mut Keys,
    auth: Option<&(AuthSettings, AuthOptions)>,
) -> Option<(Vec<AdminSettings>, AdminOptions)> {
    let sso = sso::read(root, auth);
    let tables = root.tables("admin", "[[admin]]", None);
    let (mut unlimited, mut options) = (Vec::new(), AdminOptions::default());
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
        let Some((name, permission)) = name.zip(permission) else { continue };
        if let Some(digest) = digest {
            let (name, role) = (name.value.to_owned(), permission.role);
            let admin = AdminSettings { name, token_sha256: digest.value, role };
            match permission.tenants {
                None => unlimited.push(admin),
                Some(_) => options.limited.push((admin, permission)),
            }
        } else if let Some(group) = group {
            options.groups.push((group.value, permission));
        }
    }
    Some((unlimited, AdminOptions { sso: sso?, ..options }))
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
