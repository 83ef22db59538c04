//! Text with placeholders such as `{upstream_key}`.

use protocol::fields::JsonPointer;

use crate::config::operation::references::Reference;
use crate::config::operation::scope_by::one_member;

/// A value that is known only when a record is reconciled.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Placeholder {
    Key,
    UpstreamKey,
    Tenant,
    RequestId,
    /// A segment of the request's path, counted from 1.
    PathSegment(usize),
    Reference(String),
    /// A file in `reconciler.secrets_dir`.
    Secret(String),
    /// New for each lookup, so that no cache has its answer. It says nothing about the request.
    Random,
    /// A value in the lookup's response.
    Response(JsonPointer),
}

/// Where a template is used, which limits its placeholders.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Usage {
    Url,
    RequestHeader,
    ResponseHeader,
    Other,
}

/// A parsed template. A brace that is followed by neither a letter nor `/` is literal, as in JSON.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Template {
    /// Each placeholder with the text before it.
    parts: Vec<(String, Placeholder)>,
    tail: String,
}

impl Template {
    pub(super) fn parse(
        mut text: &str,
        usage: Usage,
        references: &[Reference],
    ) -> Result<Self, String> {
        let (mut parts, mut literal) = (Vec::new(), String::new());
        while let Some((before, after)) = text.split_once('{') {
            literal.push_str(before);
            if after.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/') {
                let (name, rest) = after.split_once('}').ok_or("has an unclosed placeholder")?;
                let placeholder = Placeholder::parse(name, usage, references)
                    .map_err(|error| format!("cannot use {{{name}}}: {error}"))?;
                parts.push((std::mem::take(&mut literal), placeholder));
                text = rest;
            } else {
                literal.push('{');
                text = after;
            }
        }
        Ok(Self { parts, tail: literal + text })
    }

    /// Fills in the placeholders. `value` also receives the text so far, and does the escaping.
    pub(crate) fn render(
        &self,
        mut value: impl FnMut(&Placeholder, &str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut text = String::new();
        for (literal, placeholder) in &self.parts {
            text.push_str(literal);
            text.push_str(&value(placeholder, &text)?);
        }
        Ok(text + &self.tail)
    }

    /// The text, if it has no placeholders.
    pub(in crate::config) fn literal(&self) -> Option<&str> {
        self.parts.is_empty().then_some(&self.tail)
    }

    /// The text with `value` for every placeholder, for validation.
    pub(super) fn sample(&self, value: &str) -> String {
        self.render(|_, _| Ok(value.to_owned())).unwrap_or_default()
    }

    /// Whether the text can differ between two requests of a tenant.
    pub(super) fn identifies_request(&self) -> bool {
        self.placeholders().any(|it| {
            !matches!(it, Placeholder::Tenant | Placeholder::Secret(_) | Placeholder::Random)
        })
    }

    pub(crate) fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.parts.iter().map(|(_, placeholder)| placeholder)
    }
}

impl Placeholder {
    fn parse(name: &str, usage: Usage, references: &[Reference]) -> Result<Self, String> {
        let is_file_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphanumeric())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        match name.split_once(':').unwrap_or((name, "")) {
            _ if references.iter().any(|it| it.name == name) => Ok(Self::Reference(name.into())),
            ("key", "") => Ok(Self::Key),
            ("upstream_key", "") => Ok(Self::UpstreamKey),
            ("tenant", "") => Ok(Self::Tenant),
            ("request_id", "") => Ok(Self::RequestId),
            ("random", "") if usage == Usage::Url => Ok(Self::Random),
            ("random", "") => Err("it is allowed only in the lookup's URL".into()),
            ("path", position) => match position.parse() {
                Ok(position @ 1..) => Ok(Self::PathSegment(position)),
                _ => Err("name a parameter of the route, as in {path:id}, or the position of a \
                          segment, as in {path:2}"
                    .into()),
            },
            ("secret", _) if usage != Usage::RequestHeader => {
                Err("secrets are allowed only in the lookup's headers".into())
            }
            ("secret", file) if is_file_name(file) => Ok(Self::Secret(file.into())),
            ("secret", _) => Err("give the name of a file in reconciler.secrets_dir".into()),
            ("response", pointer) if usage == Usage::ResponseHeader => {
                one_member(pointer).map(Self::Response)
            }
            _ => Err("use {upstream_key}, {key}, {tenant}, {request_id}, {path:NAME} or a field \
                      listed in \"references\""
                .into()),
        }
    }
}
