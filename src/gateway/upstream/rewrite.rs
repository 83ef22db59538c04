//! Maps the client's host and path to a replica's, and response locations back.

use http::header::{CONTENT_LOCATION, HOST, LOCATION};
use http::{HeaderMap, HeaderValue, Request, Uri};
use protocol::journal::PREFIX;

use crate::config::normalize_path;
use crate::config::policy::services::strip_path_prefix;
use crate::config::process::upstream::{UpstreamHost, UpstreamSettings};

/// The extension of a request that only a journal library may serve.
#[derive(Clone, Copy)]
pub(crate) struct Prefixed;

pub(super) struct Rewrite {
    host: HeaderValue,
    replaces_host: bool,
    hides_addresses: bool,
    /// The prefixes to remove from and add to a request path, without trailing slashes.
    strip: String,
    add: String,
}

impl Rewrite {
    pub(super) fn new(url: &Uri, settings: &UpstreamSettings) -> Self {
        let authority = url.authority().map_or("", |authority| authority.as_str());
        Self {
            host: match &settings.host {
                UpstreamHost::Fixed(host) => host.clone(),
                _ => HeaderValue::from_str(authority).expect("an authority is ASCII"),
            },
            replaces_host: !matches!(settings.host, UpstreamHost::Client),
            hides_addresses: settings.hides_addresses,
            strip: settings.strip_prefix.clone(),
            add: url.path().trim_end_matches('/').to_owned(),
        }
    }

    /// The `Host` to send in place of the client's, or if the client sent none.
    pub(super) fn host(&self) -> &HeaderValue {
        &self.host
    }

    /// The path by which a client reaches the API's own `/`.
    pub(super) fn root(&self) -> String {
        format!("{}/", self.strip)
    }

    pub(super) fn request<B>(&self, request: &mut Request<B>) {
        if self.replaces_host || !request.headers().contains_key(HOST) {
            request.headers_mut().insert(HOST, self.host.clone());
        }
        if self.hides_addresses {
            let names = request.headers().keys().filter(|name| describes_route(name.as_str()));
            for name in Vec::from_iter(names.cloned()) {
                request.headers_mut().remove(name);
            }
        }
        if self.changes_path() && request.uri().path() != "*" {
            *request.uri_mut() = self.target(request.uri());
        }
        if request.extensions().get::<Prefixed>().is_some() {
            let target = format!("{PREFIX}{}", request.uri());
            *request.uri_mut() = target.parse().expect("the parts are valid, and short enough");
        }
    }

    pub(super) fn response(&self, headers: &mut HeaderMap, client_host: Option<&HeaderValue>) {
        if !self.replaces_host && !self.changes_path() {
            return;
        }
        for name in [LOCATION, CONTENT_LOCATION] {
            let location = headers.get(&name).and_then(|value| value.to_str().ok());
            if let Some(public) = location.and_then(|it| self.location(it, client_host)) {
                headers.insert(name, public);
            }
        }
    }

    fn changes_path(&self) -> bool {
        !self.strip.is_empty() || !self.add.is_empty()
    }

    /// Normalizes the path as route matching does, so that `..` cannot cancel the added prefix.
    fn target(&self, target: &Uri) -> Uri {
        let path = normalize_path(target.path());
        let rest = strip_path_prefix(&path, &self.strip).unwrap_or(&path);
        let query = target.query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = rooted(format!("{}{rest}{query}", self.add));
        target.parse().expect("the parts are valid, and their lengths are limited")
    }

    /// The client's form of a location. Returns `None` to leave it unchanged.
    fn location(&self, location: &str, client_host: Option<&HeaderValue>) -> Option<HeaderValue> {
        let schemes = ["http://", "https://", "//"];
        let (origin, path) = match schemes.iter().find_map(|it| location.strip_prefix(it)) {
            None if location.starts_with('/') => ("", location),
            None => return None,
            Some(rest) => {
                let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
                let is = |own: &HeaderValue| own.as_bytes().eq_ignore_ascii_case(host.as_bytes());
                if client_host.is_some_and(is) {
                    (location.strip_suffix(path)?, path)
                } else {
                    is(&self.host).then_some(("", path))?
                }
            }
        };
        let path = rooted(format!("{}{}", self.strip, strip_path_prefix(path, &self.add)?));
        // Browsers would read these as the start of another host.
        let names_host = path.starts_with("//") || path.starts_with("/\\") || path.contains('\t');
        format!("{origin}{path}").parse().ok().filter(|_| !names_host)
    }
}

/// Whether a header names the client or a proxy, whichever hop added it.
fn describes_route(name: &str) -> bool {
    matches!(name, "forwarded" | "via" | "cdn-loop" | "x-real-ip")
        || ["x-forwarded-", "x-original-", "x-envoy-"].iter().any(|it| name.starts_with(it))
}

fn rooted(path: String) -> String {
    if path.starts_with('/') { path } else { format!("/{path}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(strip: &str, add: &str) -> Rewrite {
        let settings = UpstreamSettings { strip_prefix: strip.into(), ..Default::default() };
        Rewrite::new(&format!("http://inner:81{add}").parse().unwrap(), &settings)
    }

    #[test]
    fn prefixes_replace_whole_segments() {
        for (strip, add, target, expected) in [
            ("", "/api/", "/a%2Fb//c?x=/../%61", "/api/a%2Fb//c?x=/../%61"),
            ("", "/api", "/../%2e%2E/admin", "/api/admin"),
            ("/pay", "", "/pay?x", "/?x"),
            ("/pay", "", "/payments", "/payments"),
            ("/pay", "/v1", "/p%61y/run/", "/v1/run/"),
            ("", "/api", "*", "*"),
            ("", "", "/a/../%61", "/a/../%61"),
        ] {
            let mut request = Request::options(target).body(()).unwrap();
            rewrite(strip, add).request(&mut request);
            assert_eq!(request.uri().to_string(), expected);
        }
    }

    #[test]
    fn only_the_upstreams_own_locations_are_mapped_back() {
        for (strip, location, expected) in [
            ("/pay", "/v1/a?b#c", Some("/pay/a?b#c")),
            ("/pay", "http://INNER:81/v1/a", Some("/pay/a")),
            ("/pay", "https://shop/v1/a", Some("https://shop/pay/a")),
            ("", "/v1?a", Some("/?a")),
            ("", "https://other/v1/a", None),
            ("", "/v1//other", None),
            ("", "/v10", None),
            ("", "v1/a", None),
        ] {
            let mapped = rewrite(strip, "/v1").location(location, Some(&"shop".parse().unwrap()));
            assert_eq!(mapped, expected.map(HeaderValue::from_static), "{location}");
        }
    }
}
