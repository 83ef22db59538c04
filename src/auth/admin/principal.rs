//! An authenticated admin, and what they may do.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::config::{AdminSettings, Permission, Role};
use crate::problem::{Code, Problem};

/// An admin acting in one role. A user's groups may give each role other tenants, so the methods
/// that concern tenants answer for that role only.
#[derive(Clone, Debug)]
pub(crate) struct Principal {
    /// The name of an `[[admin]]`, or `sso:` and the name of a user of the identity provider.
    pub(crate) name: String,
    /// `None` for a static token.
    pub(crate) user: Option<ProviderUser>,
    acting_role: Role,
    /// Never empty.
    permissions: Vec<Permission>,
}

/// A user of the identity provider. Requests for approval store this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProviderUser {
    pub(crate) issuer: String,
    /// The provider's ID of the user. Unlike the name, it never changes.
    pub(crate) id: String,
    /// Those of the user's groups that have a role.
    pub(crate) groups: BTreeSet<String>,
}

impl Principal {
    pub(super) fn of_token(admin: &AdminSettings) -> Self {
        let (name, permissions) = (admin.name.clone(), vec![admin.permission.clone()]);
        Self { name, user: None, acting_role: Role::Viewer, permissions }
    }

    /// Returns `None` if the user has no permission.
    pub(super) fn of_user(
        name: &str,
        user: &ProviderUser,
        permissions: Vec<Permission>,
    ) -> Option<Self> {
        let (name, user) = (name.to_owned(), Some(user.clone()));
        let principal = Self { name, user, acting_role: Role::Viewer, permissions };
        (!principal.permissions.is_empty()).then_some(principal)
    }

    /// The identity provider's ID of the user. Unlike the name, it is unique and never changes.
    pub(crate) fn user_id(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.id.as_str())
    }

    /// The highest role that the admin has for any tenant.
    pub(crate) fn role(&self) -> Role {
        self.permissions.iter().map(|it| it.role).max().unwrap_or(Role::Viewer)
    }

    /// The same admin in another role. Fails if they have it for no tenant.
    pub(crate) fn acting_as(self, role: Role) -> Result<Self, Problem> {
        if self.role() < role {
            let detail = "this admin's role is read-only; use a token whose role allows changes";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        Ok(Self { acting_role: role, ..self })
    }

    /// Whether the role applies to all tenants and to the cluster itself.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.permissions_of(self.acting_role).any(|it| it.tenants.is_none())
    }

    pub(crate) fn may_access(&self, tenant: &str) -> bool {
        let mut permissions = self.permissions_of(self.acting_role);
        permissions.any(|it| it.tenants.as_ref().is_none_or(|names| names.contains(tenant)))
    }

    /// Fails unless [`Self::is_unrestricted`].
    pub(crate) fn unrestricted(self) -> Result<Self, Problem> {
        if !self.is_unrestricted() {
            let detail = "this admin's role is limited to tenants, and this call concerns the \
                          whole cluster";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        Ok(self)
    }

    /// Fails unless [`Self::may_access`].
    pub(crate) fn require_tenant(&self, tenant: &str) -> Result<(), Problem> {
        if !self.may_access(tenant) {
            let detail = "this admin's role is limited to other tenants";
            return Err(Problem::new(Code::Forbidden, detail).member("other_tenant", true));
        }
        Ok(())
    }

    /// The tenants for which the admin has `role`; `None` for all.
    pub(crate) fn tenants(&self, role: Role) -> Option<BTreeSet<&str>> {
        let lists: Option<Vec<_>> =
            self.permissions_of(role).map(|it| it.tenants.as_deref()).collect();
        Some(lists?.into_iter().flatten().map(String::as_str).collect())
    }

    /// Whether this may be the admin of an earlier request. A user may have been renamed since, or
    /// may have another ID in tokens of another kind.
    pub(crate) fn is_same(&self, name: &str, user: Option<&ProviderUser>) -> bool {
        self.name == name || self.user.as_ref().zip(user).is_some_and(|(a, b)| a.id == b.id)
    }

    fn permissions_of(&self, role: Role) -> impl Iterator<Item = &Permission> {
        self.permissions.iter().filter(move |it| it.role >= role)
    }
}
