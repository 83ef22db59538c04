//! Headers that make a request another caller's, or make it do something else.

use bytes::Bytes;
use http::Request;

use super::Header;
use crate::cli::request_args::parse_header;

#[derive(Clone, Debug, Default)]
pub(super) struct Variant(pub(super) Vec<Header>);

impl Variant {
    /// Reads one header from each line.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.trim().split('\n').map(str::trim);
        lines.map(parse_header).collect::<Result<_, _>>().map(Self)
    }

    /// Replaces the request's headers of these names. An empty value only removes them.
    pub(super) fn apply(&self, request: &mut Request<Bytes>) {
        let headers = request.headers_mut();
        for (name, _) in &self.0 {
            headers.remove(name);
        }
        for (name, value) in self.0.iter().filter(|(_, value)| !value.is_empty()) {
            headers.append(name, value.clone());
        }
    }
}
