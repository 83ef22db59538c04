//! The OpenID Connect provider in `tests/apps/oidc`.

use std::net::SocketAddr;
use std::process::Command;

use ::http::Method;

use super::app::App;
use super::{http, tools};

/// Signs in any user with any groups, and redirects to any console on loopback.
pub(crate) struct Provider(App);

impl Provider {
    /// Needs Node.js and `oidc-provider`.
    pub(crate) async fn start() -> Self {
        let mut command = Command::new(tools::program("node"));
        command.arg(tools::app("oidc").join("provider.cjs")).env("NODE_PATH", tools::node("oidc"));
        let app = App::start(|address| {
            command.arg(address.to_string());
            command
        });
        Self(app.await)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// The `[sso]` table to append to a policy.
    pub(crate) fn settings(&self) -> String {
        format!("[sso]\nissuer = \"http://{}\"\nclient_id = \"console\"\n", self.address())
    }

    /// An ID token of `sso:USER@example.com`. Commas separate the groups.
    pub(crate) async fn token(&self, user: &str, groups: &str) -> String {
        let target = format!("/mint?user={user}&groups={groups}");
        http::send(self.address(), Method::GET, &target, &[], "").await.unwrap().text()
    }
}

/// An admin table for a group, to append to a policy. Without `tenants`, the role is unlimited.
pub(crate) fn group(name: &str, role: &str, tenants: &[&str]) -> String {
    let limit = if tenants.is_empty() { String::new() } else { format!("tenants = {tenants:?}\n") };
    format!("[[admin]]\nname = \"{name}\"\ngroup = \"{name}\"\nrole = \"{role}\"\n{limit}")
}
