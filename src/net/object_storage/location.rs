//! Parses the location of a backup.

use std::fmt;
use std::path::{Path, PathBuf};

use http::Uri;
use percent_encoding::percent_decode_str;

const FORMS: &str =
    "use a path, file:///PATH, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// Where a backup is stored. It holds no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// The API of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Google,
    Azure,
}

impl Service {
    /// The variables that hold static credentials.
    pub(super) fn credentials(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Self::Google => "GOOGLE_APPLICATION_CREDENTIALS or GOOGLE_SERVICE_ACCOUNT_KEY",
            Self::Azure => "AZURE_STORAGE_ACCOUNT_KEY",
        }
    }
}

/// An `s3://`, `gs://` or `az://` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    url: String,
    pub(super) service: Service,
    pub(super) name: String,
    pub(super) prefix: object_store::path::Path,
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) account: Option<String>,
}

impl Location {
    /// Parses a path or a URL. The error continues a sentence about the location, and never repeats
    /// it, since it may hold a secret by mistake.
    pub(crate) fn parse(path: &Path) -> Result<Self, String> {
        let text = path.to_string_lossy();
        let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme))
        else {
            let is_named = !text.is_empty();
            return is_named
                .then(|| Self::Directory(path.into()))
                .ok_or(format!("is empty; {FORMS}"));
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            (scheme @ ("s3" | "gs" | "az"), Some(rest)) => {
                Bucket::parse(scheme, rest).map(Self::Bucket)
            }
            ("file", Some(rest)) if rest.starts_with('/') && !rest.contains(['?', '#']) => {
                let path = percent_decode_str(rest).decode_utf8();
                Ok(Self::Directory(path.map_err(|_| "must be UTF-8")?.into_owned().into()))
            }
            ("s3" | "gs" | "az" | "file", _) => Err(format!("is not a valid URL; {FORMS}")),
            (scheme, Some(_)) => Err(format!("has the unknown scheme {scheme:?}; {FORMS}")),
            (_, None) => Ok(Self::Directory(path.into())),
        }
    }
}

impl Bucket {
    /// Parses what follows `SCHEME://`.
    fn parse(scheme: &str, text: &str) -> Result<Self, String> {
        let (service, allowed) = match scheme {
            "gs" => (Service::Google, "endpoint is"),
            "az" => (Service::Azure, "account and endpoint are"),
            _ => (Service::S3, "endpoint and region are"),
        };
        let has_credentials =
            || Err(format!("must not contain credentials; set {} instead", service.credentials()));
        if text.contains('@') {
            return has_credentials();
        }
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_name(name) || !name.starts_with(char::is_alphanumeric) || text.contains('#') {
            return Err(format!("is not a valid URL; {FORMS}"));
        }
        let prefix = object_store::path::Path::from_url_path(prefix)
            .map_err(|_| "has a prefix with an empty, \".\" or \"..\" segment, or invalid text")?;
        let (mut endpoint, mut region, mut account) = (None, None, None);
        for (parameter, value) in form_urlencoded::parse(query.as_bytes()) {
            let slot = match &*parameter {
                "endpoint" if value.contains('@') => return has_credentials(),
                "endpoint" if is_endpoint(&value) => &mut endpoint,
                "endpoint" => return Err("needs an http:// or https:// URL as its endpoint".into()),
                "region" | "account" if !is_name(&value) => {
                    return Err(format!("has an invalid {parameter}"));
                }
                "region" if service == Service::S3 => &mut region,
                "account" if service == Service::Azure => &mut account,
                _ => {
                    return Err(format!(
                        "has an unknown parameter; only {allowed} allowed, and credentials come \
                         from the environment"
                    ));
                }
            };
            if slot.replace(value.into_owned()).is_some() {
                return Err(format!("has more than one {parameter}"));
            }
        }
        let (url, name) = (format!("{scheme}://{text}"), name.to_owned());
        Ok(Self { url, service, name, prefix, endpoint, region, account })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket(bucket) => f.write_str(&bucket.url),
        }
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
}

fn is_endpoint(text: &str) -> bool {
    let Ok(url) = text.parse::<Uri>() else { return false };
    let Some(authority) = url.authority() else { return false };
    matches!(url.scheme_str(), Some("http" | "https"))
        && !text.contains(['?', '#'])
        && !authority.host().is_empty()
        && (authority.port().is_some() || authority.as_str() == authority.host())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Location, String> {
        Location::parse(text.as_ref())
    }

    #[test]
    fn paths_and_urls_are_parsed() {
        for (text, path) in [("a/b", "a/b"), ("at-12:00", "at-12:00"), ("file:///a%20b", "/a b")] {
            assert_eq!(parse(text), Ok(Location::Directory(path.into())));
        }
        let url = "s3://backups/a/b%20c/?endpoint=http://127.0.0.1:1&region=eu-west-1";
        let Ok(Location::Bucket(bucket)) = parse(url) else { panic!("{url}") };
        assert_eq!((&*bucket.name, bucket.prefix.as_ref()), ("backups", "a/b c"));
        assert_eq!(bucket.endpoint.as_deref(), Some("http://127.0.0.1:1"));
        assert_eq!(bucket.region.as_deref(), Some("eu-west-1"));
        assert_eq!(Location::Bucket(bucket).to_string(), url);
    }

    #[test]
    fn errors_explain_without_repeating_the_location() {
        for (text, expected) in [
            ("", "is empty"),
            ("ftp://hunter2", "unknown scheme \"ftp\""),
            ("gs://b?region=hunter2", "only endpoint is"),
            ("az://c?sig=hunter2", "only account and endpoint"),
            ("az://hunter2@c", "AZURE_STORAGE_ACCOUNT_KEY"),
            ("s3:/hunter2", "not a valid URL"),
            ("s3://", "not a valid URL"),
            ("s3://id:hunter2", "not a valid URL"),
            ("file://hunter2/a", "not a valid URL"),
            ("s3://id:hunter2/x@b", "credentials"),
            ("s3://b?endpoint=http://id:hunter2%40host", "credentials"),
            ("s3://b?secret=hunter2", "unknown parameter"),
            ("s3://b?endpoint=hunter2:9000", "http://"),
            ("s3://b?endpoint=http://host?hunter2", "http://"),
            ("s3://b?region=a&region=a", "more than one region"),
            ("s3://b?region=a/hunter2", "invalid region"),
            ("s3://b/../hunter2", "prefix"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
