//! Reads `references`: request fields that a record stores so that people can find the request.

use super::scope_by::{Field, Source, one_member};
use crate::config::Route;
use crate::config::syntax::section::Section;

pub(crate) const REFERENCES_MAX: usize = 8;
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// A request field and its name as written in the policy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) field: Source,
}

pub(crate) fn read(section: &Section<'_>) -> Option<Vec<Reference>> {
    let Some(names) = section.exact_names("references") else {
        return (!section.has("references")).then(Vec::new);
    };
    if names.len() > REFERENCES_MAX {
        section.wrong_value("references", &format!("may list at most {REFERENCES_MAX} fields"));
        return None;
    }
    let mut references = Vec::new();
    for name in &names {
        match field(name.value) {
            Ok(field) => references.push(Reference { name: name.value.to_owned(), field }),
            Err(error) => {
                let message = format!("\"references\": {:?} {error}", name.value);
                section.findings.error(&name.at, "wrong-value", message);
            }
        }
    }
    (references.len() == names.len()).then_some(references)
}

/// What a record stores: the `listed` references, and then as many of the route's parameters as
/// fit. Those are named `path:NAME`.
pub(super) fn with_parameters(listed: &[Reference], route: Option<&Route>) -> Vec<Reference> {
    let fields = route.into_iter().flat_map(Route::segment_parameters).map(Source::Path);
    let parameters = fields.map(|field| Reference { name: field.to_string(), field });
    let unlisted = parameters.filter(|parameter| !listed.contains(parameter));
    listed.iter().cloned().chain(unlisted).take(REFERENCES_MAX).collect()
}

fn field(name: &str) -> Result<Source, String> {
    if name.len() > NAME_BYTES_MAX {
        Err(format!("is longer than {NAME_BYTES_MAX} bytes"))
    } else if name.starts_with('/') || !name.contains(':') {
        one_member(name).map(Field::Json).map(Source::Field)
    } else {
        Source::parse_proto(name).unwrap_or_else(|| Field::parse(name).map(Source::Field))
    }
}
