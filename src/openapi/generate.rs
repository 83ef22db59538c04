//! Writes a policy for an API, with comments on what its document cannot say.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use super::keys::advice;
use super::security::Security;
use super::{Api, Endpoint};
use crate::config::{Kind, Policy, Route};
use crate::telemetry::text::{escape_output, printable};

const INTRODUCTION: &str = "\
# Review each DECIDE comment. For completion in your editor, run
#   oncegate config schema policy > policy.schema.json

# DECIDE: the console and the admin commands need an admin. `oncegate hash-key --generate`
# prints a token and its digest.
# [[admin]]
# name = \"ops\"
# role = \"operator\"
# token_sha256 = \"DIGEST\"

# DECIDE: to replay to a refreshed token, use this table in place of [auth.passthrough], and copy
# \"from\" into it. That is safe only if the route accepts every credential and renews none, and if
# \"caller\" lists all that distinguishes callers, such as a token's mode and permissions.
# [auth.forward]
# url = \"/v1/me\"
# caller = \"json:/id\"
# tenant = \"app\"

# Your API still authenticates every request. oncegate only tells the credentials apart.
[auth.passthrough]
tenant = \"app\"
";

const UNDECLARED: &str = "\
# DECIDE: no security scheme names a header or cookie. List each one that identifies a user,
# such as \"header:X-API-Key\" or \"cookie:session\".
";

const ROTATING: &str = "\
# DECIDE: a retry with a refreshed credential is refused, and never executes again. Keys must be
# unique across users. Use \"stable\" if the credentials are API keys that do not change.
credentials = \"rotating\"
";

const TOKENS: &str = "\
# DECIDE: if the tokens are JWTs, [auth.jwt] can also replay to a retry with a refreshed token.
";

const DEFAULTS: &str = "
[defaults]
# DECIDE: keep keys for longer than your clients retry.
retention = \"24h\"
# DECIDE: after a crash of your API, a key is blocked until an operator resolves it. With this
# setting, it ends with its retention instead, except on the routes that have money = true.
# on_unknown = \"expire\"
";

const MONEY: &str = "
# DECIDE: give the routes that move money their own [[operation]], with money = true.
# Moving a route to another list keeps its keys.
";

const PUBLIC: &str = "\
# DECIDE: these need no credential, so whoever repeats an anonymous request gets its response.
# Move a route that issues tokens to an operation with max_snapshot = \"0B\" or protect = false.
tenant = \"app\"
";

const INSIDE_SEGMENT: &str = "a \"match\" cannot have a parameter inside a segment; add the paths \
    that your clients use to an [[operation]], or their requests get [defaults]";

/// The settings that the routes of one `[[operation]]` share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    is_public: bool,
    is_optional: bool,
    fields: &'a BTreeSet<String>,
}

impl Api {
    /// The text of a valid policy, and warnings about the routes, keys and callers in doubt.
    pub(crate) fn policy(&self) -> Result<(String, Vec<String>), String> {
        let (groups, mut warnings) = self.groups();
        warnings.extend(self.key_warnings());
        if self.endpoints.iter().all(|it| it.routes.is_err()) {
            return Err("the document has no POST or PATCH route that a policy can list".into());
        }
        let mut text = Kind::Policy.schema_directive();
        text += &comment(&format!("A policy for {:.80}, from its OpenAPI document.", self.title));
        text += INTRODUCTION;
        text += &passthrough(&self.security);
        text += &self.defaults();
        text += MONEY;
        text.extend(warnings.iter().map(|it| comment(&format!("DECIDE: {it}."))));
        text.extend(groups.iter().map(|(group, routes)| operation(group, routes)));
        if let Err(refused) = Policy::parse(Path::new(""), &text) {
            let reasons: Vec<_> = refused.findings.into_iter().map(|it| it.message).collect();
            return Err(format!("the document gives no valid policy: {}", reasons.join("; ")));
        }
        warnings.extend(self.security.warnings());
        Ok((text, warnings))
    }

    /// One warning for each uncertain key, with the routes that have it.
    fn key_warnings(&self) -> Vec<String> {
        let mut routes = BTreeMap::<_, Vec<&str>>::new();
        for Endpoint { label, key, .. } in self.endpoints.iter().filter(|it| it.routes.is_ok()) {
            let inferred = key.fields.iter().filter(|_| key.is_inferred).map(|field| {
                format!(
                    "\"{field}\" is taken for the idempotency key; remove it from \"key_from\" if \
                     different requests can share its value"
                )
            });
            for text in inferred.chain(key.suggestions.iter().map(|it| advice(it))) {
                routes.entry(text).or_default().push(label);
            }
        }
        let warnings = routes.into_iter().map(|(text, labels)| match labels.len() {
            ..=3 => format!("{}: {text}", labels.join(", ")),
            count => format!("{} and {} other routes: {text}", labels[0], count - 1),
        });
        warnings.collect()
    }

    /// Whether the document says which routes need a credential. If it says so of none, it has
    /// probably left authentication out, and its routes are not taken for public.
    fn marks_private_routes(&self) -> bool {
        self.endpoints.iter().any(|it| it.is_public == Some(false))
    }

    /// Groups the routes by their settings. Also explains each endpoint that is left out.
    fn groups(&self) -> (BTreeMap<Group<'_>, Vec<&Route>>, Vec<String>) {
        let (mut groups, mut omitted) = (BTreeMap::<_, Vec<&Route>>::new(), Vec::new());
        let is_public_by_default = self.marks_private_routes();
        // Of two ambiguous routes, the one that differs more from the defaults is listed.
        let mut endpoints: Vec<_> = self.endpoints.iter().collect();
        endpoints.sort_by_key(|it| (it.key.fields.is_empty(), !it.key.is_required));
        for endpoint @ Endpoint { label, routes, key, is_public, .. } in endpoints {
            let obstacle = match routes {
                Ok(routes) => routes.is_widened.then_some(INSIDE_SEGMENT),
                Err(why) => Some(*why),
            };
            if let Some(why) = obstacle {
                omitted.push(format!("{label} is not listed, because {why}"));
                continue;
            }
            for route in endpoint.routes() {
                if let Some(other) = groups.values().flatten().find(|it| it.ambiguous_with(route)) {
                    omitted.push(format!(
                        "{label} is not listed, because it overlaps {other}; its other requests \
                         get [defaults]"
                    ));
                    continue;
                }
                let is_public = is_public.unwrap_or(is_public_by_default);
                let group = Group { is_public, is_optional: !key.is_required, fields: &key.fields };
                groups.entry(group).or_default().push(route);
            }
        }
        (groups, omitted)
    }

    fn defaults(&self) -> String {
        let mut text = DEFAULTS.to_owned();
        let declared = self.endpoints.iter().flat_map(|it| &it.key.headers).map(String::as_str);
        let headers = declared.chain(["Idempotency-Key"]).map(|it| (it.to_lowercase(), it));
        let headers: BTreeMap<_, _> = headers.collect();
        if headers.len() > 1 {
            text += &format!("headers = {}\n", list(headers.values()));
        }
        if !self.security.accounts.is_empty() {
            text += &comment("DECIDE: keep these headers only if they select an account.");
            text += &format!("scope_by = {}\n", list(&self.security.accounts));
        }
        text
    }
}

fn passthrough(security: &Security) -> String {
    let mut text = String::from(if security.is_declared { "" } else { UNDECLARED });
    text.extend(security.warnings().map(|it| comment(&format!("DECIDE: {it}."))));
    text += &format!("from = {}\n", list(security.sources()));
    text += ROTATING;
    text + if security.has_tokens { TOKENS } else { "" }
}

fn operation(group: &Group<'_>, routes: &[&Route]) -> String {
    let lines = routes.iter().map(|route| format!("    {},\n", string(&route.to_string())));
    let mut text = format!("\n[[operation]]\nmatch = [\n{}]\n", lines.collect::<String>());
    if !group.fields.is_empty() {
        text += &format!("key_from = {}\n", list(group.fields));
    }
    text += match group.is_optional {
        true => "# DECIDE: a request without a key is not protected. required = true rejects it.\n",
        false => "required = true\n",
    };
    text + if group.is_public { PUBLIC } else { "" }
}

/// A comment that stays on one line, whatever the document contains.
fn comment(text: &str) -> String {
    format!("# {}\n", printable(text))
}

/// A TOML string. The escapes of JSON are valid in it.
fn string(text: &str) -> String {
    escape_output(&Value::from(text).to_string()).into_owned()
}

fn list(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let items: Vec<_> = items.into_iter().map(|it| string(it.as_ref())).collect();
    format!("[{}]", items.join(", "))
}
