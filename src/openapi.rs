//! Reads a user's OpenAPI document, to generate a policy from it or to check one against it.

mod body;
mod check;
mod document;
mod files;
mod generate;
mod keys;
mod paths;
mod security;
mod syntax;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

pub(crate) use self::check::check;
use self::document::{Document, Parameter, members};
use self::keys::Key;
use self::paths::{Routes, Server};
use self::security::Security;
use crate::config::{Diagnostic, Route, Severity};

/// Validating a policy takes time that is quadratic in its routes.
const ENDPOINTS_MAX: usize = 10_000;

/// What a document says about the routes that change something.
pub(crate) struct Api {
    title: String,
    endpoints: Vec<Endpoint>,
    security: Security,
    /// What may be missing from the result.
    pub(crate) warnings: Vec<Diagnostic>,
}

/// One method of one path.
struct Endpoint {
    /// The method and the full path, as the document spells it.
    label: String,
    /// The routes that match it, or why there are none.
    routes: Result<Routes, &'static str>,
    /// The host of its server, which may be empty.
    host: String,
    key: Key,
    /// Whether it accepts requests without a credential; `None` if no `security` applies.
    is_public: Option<bool>,
}

impl Endpoint {
    fn routes(&self) -> impl Iterator<Item = &Route> {
        self.routes.iter().flat_map(|routes| &routes.list)
    }
}

impl Api {
    /// Reads a document. `base_path` replaces the path of its servers.
    pub(crate) fn load(file: &Path, base_path: Option<&str>) -> Result<Self, Diagnostic> {
        Self::parse(file, &files::read(file)?, base_path)
    }

    fn parse(file: &Path, text: &str, base_path: Option<&str>) -> Result<Self, Diagnostic> {
        let error = |message| Diagnostic::of_file(file, "openapi", message);
        let document = &Document::parse(file, text).map_err(error)?;
        let (security, doubts) = Default::default();
        let mut reader = Reader { document, base_path, security, doubts };
        let endpoints = reader.endpoints().map_err(error)?;
        let warning = |message| Diagnostic { severity: Severity::Warning, ..error(message) };
        Ok(Self {
            title: document.root()["info"]["title"].as_str().unwrap_or("an API").to_owned(),
            endpoints,
            security: reader.security,
            warnings: reader.doubts.into_iter().map(warning).collect(),
        })
    }
}

/// One pass over a document.
struct Reader<'a> {
    document: &'a Document,
    base_path: Option<&'a str>,
    security: Security,
    doubts: BTreeSet<String>,
}

impl<'a> Reader<'a> {
    fn endpoints(&mut self) -> Result<Vec<Endpoint>, String> {
        let (document, mut endpoints) = (self.document, Vec::new());
        for (name, scheme) in members(document.security_schemes()?) {
            self.security.add_scheme(name, document.resolve(scheme)?);
        }
        let mut count = 0;
        for (path, own) in document.paths()? {
            let item = PathItem { own, target: document.resolve(own)? };
            if !path.starts_with('/') || !(item.target.is_object() || item.target.is_null()) {
                return Err(format!("the path {path:?} must start with \"/\" and hold an object"));
            }
            for method in ["POST", "PATCH", "PUT", "DELETE"] {
                let endpoint = self.endpoint(method, path, item);
                if let Some(endpoint) = endpoint.map_err(|why| format!("{method} {path}: {why}"))? {
                    count += endpoint.routes().count().max(1);
                    endpoints.push(endpoint);
                }
            }
            if count > ENDPOINTS_MAX {
                return Err(format!("the document has more than {ENDPOINTS_MAX} routes; split it"));
            }
        }
        Ok(endpoints)
    }

    /// Returns `None` if the path lacks the method, or if it is a `PUT` or `DELETE` without a key.
    fn endpoint(
        &mut self,
        method: &str,
        path: &str,
        item: PathItem<'a>,
    ) -> Result<Option<Endpoint>, String> {
        let (document, root) = (self.document, self.document.root());
        let Some(operation) = item.get(method) else { return Ok(None) };
        let operation = document.resolve(operation)?;
        if !operation.is_object() {
            return Err("an operation must be an object; check its indentation".to_owned());
        }
        let parameters = document.parameters(item.get("parameters"), operation)?;
        let key = Key::read(document, method, &parameters, operation, &mut self.doubts);
        let lists = [operation.get("servers"), item.get("servers"), root.get("servers")];
        let mut lists = lists.into_iter().flatten().filter_map(Value::as_array);
        let server = self.server(lists.find(|it| !it.is_empty()).map_or(&[], Vec::as_slice));
        let path = server.path + path;
        let choices = |name: &str| self.choices(&parameters, name);
        let routes = match method {
            "POST" | "PATCH" => Routes::of(method, &paths::expand(&path, &parameters), choices)
                .ok_or("no \"match\" can express it"),
            _ if key.is_declared() => Err("oncegate protects only POST and PATCH"),
            _ => return Ok(None),
        };
        parameters.iter().for_each(|parameter| self.security.add_parameter(parameter));
        let choices = operation.get("security").or(root.get("security")).and_then(Value::as_array);
        let is_empty = |choice: &Value| choice.as_object().is_some_and(|it| it.is_empty());
        let is_public = choices.map(|it| it.is_empty() || it.iter().any(is_empty));
        let label = format!("{method} {path}");
        Ok(Some(Endpoint { label, routes, host: server.host, key, is_public }))
    }

    /// All values of a path's parameter, if the document lists them.
    fn choices(&self, parameters: &[Parameter<'a>], name: &str) -> Option<Vec<String>> {
        let own = parameters.iter().find(|it| it.place == "path" && it.name == name)?.definition;
        paths::choices(self.document.resolve(own.get("schema").unwrap_or(own)).ok()?)
    }

    /// The first of these servers, with the base path that the user chose.
    fn server(&mut self, servers: &[Value]) -> Server {
        let swagger = self.document.is_swagger().then(|| Server::of_swagger(self.document.root()));
        let mut servers = swagger.into_iter().chain(servers.iter().map(Server::read));
        let first = servers.next().unwrap_or_default();
        if let Some(path) = self.base_path {
            return Server { path: paths::prefix(path), ..first };
        }
        if let Some(other) = servers.find(|it| it.path != first.path) {
            self.doubts.insert(format!(
                "the servers have different paths; \"{}/\" is used, and --base-path {}/ selects \
                 another",
                first.path, other.path
            ));
        }
        first
    }
}

/// The fields of a path. Unlike other objects, it can have its own beside a `$ref`.
#[derive(Clone, Copy)]
struct PathItem<'a> {
    own: &'a Value,
    target: &'a Value,
}

impl<'a> PathItem<'a> {
    fn get(self, name: &str) -> Option<&'a Value> {
        let mut fields = members(self.own).chain(members(self.target));
        fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}
