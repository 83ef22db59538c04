//! Reads `natural_key` and `key_from`: the request fields that hold a key.

use protocol::fields::JsonPointer;
use protocol::key::NATURAL_MEMBERS_MAX;

use super::scope_by::{lint_spaces, one_member};
use crate::config::syntax::section::Section;
use crate::config::{Field, OperationSettings, Profile, Source};
use crate::protocols::effect::exact_rule;

/// Where an operation finds keys outside the headers. At most one list has entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyFields {
    /// The fields whose values together form the key.
    pub(crate) natural: Vec<Source>,
    /// Where each of them is in a JSON object. Fields outside the body have the placeholders
    /// `/form:NAME`, `/query:NAME` and `/path:NAME`.
    pub(crate) members: Vec<JsonPointer>,
    /// The fields in which a client may send its key.
    pub(crate) client: Vec<Source>,
}

impl KeyFields {
    pub(crate) fn read(section: &Section<'_>) -> Option<Self> {
        let (natural, client) = (natural_fields(section), client_fields(section));
        let (natural, client) = (natural?, client?);
        if !natural.is_empty() && !client.is_empty() {
            section.wrong_value(
                "key_from",
                "and \"natural_key\" are mutually exclusive; set one to []",
            );
            return None;
        }
        if client.iter().any(Source::is_proto) {
            lint_several_methods(section);
        } else if !client.is_empty() {
            lint_rpc(section, "key_from");
        } else if natural.iter().any(|source| source.field().is_some()) {
            lint_rpc(section, "natural_key");
        }
        let members =
            natural.iter().map(|source| pointer(section, source)).collect::<Option<_>>()?;
        Some(Self { natural, members, client })
    }

    /// Whether every key that these fields find is also found, unchanged, by `next`.
    pub(crate) fn are_kept_by(&self, next: &Self) -> bool {
        self.natural == next.natural && self.client.iter().all(|it| next.client.contains(it))
    }
}

fn pointer(section: &Section<'_>, source: &Source) -> Option<JsonPointer> {
    match source {
        Source::Field(Field::Json(pointer)) => Some(pointer.clone()),
        source => JsonPointer::parse(&format!("/{source}").replace('~', "~0"))
            .map_err(|_| section.wrong_value("natural_key", "has a field name that is too long"))
            .ok(),
    }
}

/// Warns if the natural key comes from a form, whose handler usually redirects after its work.
pub(super) fn lint_form_redirect(section: &Section<'_>, operation: &OperationSettings) {
    let mut fields = operation.keys.natural.iter().filter_map(Source::field);
    let reads_form = fields.any(|field| matches!(field, Field::Form(_)));
    // Other programs send forms too, and get no redirect.
    let is_for_browsers = matches!(
        operation.profile,
        Profile::Default | Profile::Graphql | Profile::JsonRpc | Profile::Nextjs
    );
    let has_rule = [302, 303].iter().any(|status| exact_rule(&operation.store, *status).is_some());
    if reads_form && is_for_browsers && !has_rule && operation.resume().is_none() {
        let message = "\"natural_key\" reads a form, but a redirect cannot be stored under a \
                       natural key, so a request that succeeds and then redirects gets 504 and \
                       blocks its key; keep a journal and set \"journal\", answer with a 2xx, or \
                       use \"key_from\"";
        section.findings.warn(&section.place("natural_key"), "redirect-under-natural-key", message);
    }
}

/// Warns if the route has the form of an RPC method, `/package.Service/Method`.
fn lint_rpc(section: &Section<'_>, setting: &'static str) {
    let Some(route) = section.own_text("match") else { return };
    let mut segments = route.value.rsplit('/');
    let (Some(method), Some(service)) = (segments.next(), segments.next()) else { return };
    let is_capitalized = |name: &str| name.starts_with(|it: char| it.is_ascii_uppercase());
    let is_rpc = match service.rsplit_once('.') {
        Some((_, name)) => is_capitalized(name),
        None => service.ends_with("Service") && is_capitalized(method),
    };
    if is_rpc {
        let message = format!(
            "\"{setting}\" names no protobuf field, and \"{}\" looks like an RPC method; unless \
             its clients send plain JSON, use \"key_from\" = [\"proto:NUMBER\"]",
            route.value
        );
        section.findings.warn(&section.place(setting), "key-field-in-rpc", message);
    }
}

/// Warns if one field number would be read from the messages of different methods.
fn lint_several_methods(section: &Section<'_>) {
    if section.own_text("match").is_none_or(|route| route.value.ends_with('}')) {
        let message = "a field number means something else in each message, so another value may \
                       be taken for a key; set \"key_from\" in one [[operation]] for each method";
        section.findings.warn(&section.place("key_from"), "shared-field-number", message);
    }
}

fn client_fields(section: &Section<'_>) -> Option<Vec<Source>> {
    fields(section, "key_from", |text| {
        Source::parse_proto(text).unwrap_or_else(|| field(text).map(Source::Field))
    })
}

fn natural_fields(section: &Section<'_>) -> Option<Vec<Source>> {
    fields(section, "natural_key", |text| {
        Source::parse_path(section, text).unwrap_or_else(|| field(text).map(Source::Field))
    })
}

fn fields(
    section: &Section<'_>,
    setting: &'static str,
    parse: impl Fn(&str) -> Result<Source, String>,
) -> Option<Vec<Source>> {
    let Some(texts) = section.exact_names(setting) else {
        return (!section.has(setting)).then(Vec::new);
    };
    let mut fields = Vec::with_capacity(texts.len());
    for text in &texts {
        lint_spaces(section, setting, text);
        match parse(text.value) {
            Ok(field) if fields.contains(&field) => {
                let message = format!("\"{setting}\" lists \"{}\" twice", text.value);
                section.findings.error(&text.at, "duplicate", message);
            }
            Ok(field) => fields.push(field),
            Err(error) => {
                let message = format!("\"{setting}\": \"{}\" {error}", text.value);
                section.findings.error(&text.at, "wrong-value", message);
            }
        }
    }
    if texts.len() > NATURAL_MEMBERS_MAX {
        section.wrong_value(setting, &format!("may list at most {NATURAL_MEMBERS_MAX} fields"));
        return None;
    }
    (fields.len() == texts.len()).then_some(fields)
}

fn field(text: &str) -> Result<Field, String> {
    match text.split_once(':') {
        _ if text.starts_with('/') => one_member(text).map(Field::Json),
        Some(("json" | "form" | "query" | "proto", _)) => Field::parse(text),
        Some(("header", _)) => Err("is a header; list it in \"headers\" instead".to_owned()),
        _ => {
            Err("must be a JSON pointer such as \"/order/id\", \"form:NAME\" or \"query:NAME\""
                .into())
        }
    }
}
