//! Headers that make a request another caller's, or make it do something else.

use bytes::Bytes;
use http::Request;

use super::Header;
use crate::cli::request_args::TypedHeader;

#[derive(Clone, Debug, Default)]
pub(super) struct Variant {
    pub(super) headers: Vec<Header>,
    /// The names of the headers that the user has typed, in that case.
    pub(super) typed_names: Vec<String>,
}

impl Variant {
    /// Reads one header from each line.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.trim().split('\n').map(str::trim);
        let typed = lines.map(TypedHeader::parse).collect::<Result<Vec<_>, _>>()?;
        let (headers, typed_names) = typed.into_iter().map(|it| (it.header, it.name)).unzip();
        Ok(Self { headers, typed_names })
    }

    /// Replaces the request's headers of these names. An empty value only removes them.
    pub(super) fn apply(&self, request: &mut Request<Bytes>) {
        let headers = request.headers_mut();
        for (name, _) in &self.headers {
            headers.remove(name);
        }
        for (name, value) in self.headers.iter().filter(|(_, value)| !value.is_empty()) {
            headers.append(name, value.clone());
        }
    }
}
