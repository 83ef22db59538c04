//! Parses a request's JSON once for all the namings that read fields from it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use protocol::fields::{JsonDocument, JsonPointer};

use super::{FieldSource, Protocol, graphql};
use crate::net::surrogates;
use crate::problem::Problem;

/// The documents of one body. They are as large as the body and outside the memory budget, so they
/// must not be kept while a request waits.
#[derive(Default)]
pub(crate) struct ParsedBody {
    whole: OnceLock<ParsedJson>,
    /// `None` unless the body has exactly one GraphQL operation.
    operation: OnceLock<Option<ParsedJson>>,
}

/// A text that JSON pointers refer to.
#[derive(Clone)]
pub(crate) struct ParsedJson {
    pub(crate) text: Bytes,
    /// `None` if the text is invalid or ambiguous.
    pub(crate) document: Option<Arc<JsonDocument>>,
}

impl Protocol {
    /// What `pointers` refer to in a request. `body` owns the body of `source`.
    ///
    /// # Errors
    ///
    /// If one of them may have a value elsewhere, such as in a batch.
    pub(crate) fn json(
        self,
        source: &FieldSource<'_>,
        body: &Bytes,
        pointers: &[&JsonPointer],
        parsed: &ParsedBody,
    ) -> Result<ParsedJson, Problem> {
        let mut json = self.strict_json(source, body, pointers, parsed)?;
        if json.document.is_none() {
            let repaired = surrogates::repaired(&json.text, pointers);
            json.document = repaired.and_then(|text| JsonDocument::read(&text)).map(Arc::new);
        }
        Ok(json)
    }

    /// Like [`Self::json`], but an unpaired surrogate anywhere leaves the text without a document.
    fn strict_json(
        self,
        source: &FieldSource<'_>,
        body: &Bytes,
        pointers: &[&JsonPointer],
        parsed: &ParsedBody,
    ) -> Result<ParsedJson, Problem> {
        let parse = |text: &[u8]| ParsedJson {
            text: body.slice_ref(text),
            document: JsonDocument::read(text).map(Arc::new),
        };
        if !self.nests_json() {
            return Ok(parsed.whole.get_or_init(|| parse(source.body)).clone());
        }
        let is_in_body = !pointers.iter().any(|it| graphql::is_in_parameter(source, it));
        match parsed.operation.get_or_init(|| graphql::single_operation(source).map(parse)) {
            Some(operation) if is_in_body => Ok(operation.clone()),
            _ => graphql::operation(source, pointers).map(parse),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Policy;
    use crate::request::input::HttpRequest;

    #[test]
    fn namings_with_different_fields_share_one_document() {
        for profile in ["default", "graphql"] {
            let mut request = HttpRequest::of_head(&http::Request::new(()).into_parts().0);
            request.content.body = r#"{"a":1,"b":2}"#.into();
            request.parsed = Some(Arc::default());
            let [first, second] = ["a", "b"].map(|name| {
                let text = format!("[defaults]\nprofile = '{profile}'\nkey_from = ['/{name}']");
                let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
                let fields = policy.defaults().keys.client.iter().filter_map(|it| it.field());
                let json = request.json(policy.defaults(), fields);
                json.unwrap().unwrap().document.unwrap()
            });
            assert!(Arc::ptr_eq(&first, &second), "{profile}");
        }
    }
}
