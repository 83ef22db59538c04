//! Lists the properties that a client can send in a request body.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;

use super::document::{Document, items, members};

/// The most schemas that are combined into one. Schemas may include each other.
const PARTS_MAX: usize = 256;

/// The search goes no deeper once it has read this many schemas.
const SCHEMAS_MAX: usize = 4096;

const DEPTH_MAX: usize = 4;

/// Stands for the items of a list or map in a property's path.
pub(super) const ITEM: &str = "*";

/// Objects that hold a part of the request itself, whatever stands beside them.
const ENVELOPES: [&str; 6] = ["attributes", "data", "header", "meta", "options", "request"];

/// A schema, and whether it always applies.
type Part<'a> = (&'a Value, bool);

#[derive(Default)]
pub(super) struct Property<'a> {
    pub(super) path: Vec<&'a str>,
    pub(super) parts: Vec<Part<'a>>,
    /// Whether the object that holds it must have a value for it.
    pub(super) is_required: bool,
    /// Whether it is in a list, or in an object that may describe an earlier request.
    pub(super) is_embedded: bool,
    /// Whether it only wraps the request, as `payment` does in `{"payment": {…}}`.
    is_envelope: bool,
}

pub(super) struct Search<'a> {
    document: &'a Document,
    schemas: usize,
    /// The first reference that could not be followed.
    pub(super) error: Option<String>,
}

impl<'a> Search<'a> {
    pub(super) fn new(document: &'a Document) -> Self {
        Self { document, schemas: 0, error: None }
    }

    /// The properties of a body, outermost first.
    pub(super) fn properties(&mut self, schema: &'a Value) -> Vec<Property<'a>> {
        self.schemas = 0;
        let parts = self.parts(schema);
        let mut all = self.children(&Property { parts, is_envelope: true, ..Property::default() });
        let mut next = 0;
        while let Some(parent) = all.get(next)
            && parent.path.len() < DEPTH_MAX
            && self.schemas < SCHEMAS_MAX
        {
            let children = self.children(parent);
            all.extend(children);
            next += 1;
        }
        all
    }

    pub(super) fn resolve(&mut self, value: &'a Value) -> &'a Value {
        self.document.resolve(value).unwrap_or_else(|error| {
            self.error.get_or_insert(error);
            &Value::Null
        })
    }

    fn children(&mut self, parent: &Property<'a>) -> Vec<Property<'a>> {
        let mut named = BTreeMap::<&str, Vec<Part<'a>>>::new();
        let mut required = Vec::<&Value>::new();
        for &(schema, always) in &parent.parts {
            let mut own = &schema["properties"];
            if own["$ref"].is_string() {
                own = self.resolve(own);
            }
            let own = members(own).map(|(name, it)| (name.as_str(), it));
            let values = schema.get("additionalProperties").filter(|it| it.is_object());
            for (name, schema) in own.chain(schema.get("items").or(values).map(|it| (ITEM, it))) {
                let parts = self.parts(schema);
                // An alternative in which it is read-only leaves it writable in the others.
                if always || !is_read_only(&parts) {
                    named.entry(name).or_default().extend(parts);
                }
            }
            required.extend(items(&schema["required"]).iter().filter(|_| always));
        }
        named.retain(|_, parts| !is_read_only(parts));
        let is_alone = named.len() == 1;
        let children = named.into_iter().map(|(name, parts)| Property {
            path: [&parent.path[..], &[name]].concat(),
            is_required: required.iter().any(|it| it.as_str() == Some(name))
                && !parts.iter().any(|it| allows_null(it.0)),
            is_embedded: parent.is_embedded || !parent.is_envelope || name == ITEM,
            is_envelope: is_alone || ENVELOPES.contains(&name),
            parts,
        });
        children.collect()
    }

    /// A schema and those that it includes.
    fn parts(&mut self, schema: &'a Value) -> Vec<Part<'a>> {
        let (mut parts, mut pending) = (Vec::<Part<'a>>::new(), VecDeque::from([(schema, true)]));
        while parts.len() < PARTS_MAX
            && let Some((schema, always)) = pending.pop_front()
        {
            if parts.iter().any(|&(it, applies)| std::ptr::eq(it, schema) && applies == always) {
                continue;
            }
            parts.push((schema, always));
            if schema.get("$ref").is_some() {
                pending.push_back((self.resolve(schema), always));
            }
            for (keyword, applies) in [("allOf", always), ("anyOf", false), ("oneOf", false)] {
                pending.extend(items(&schema[keyword]).iter().map(|part| (part, applies)));
            }
            pending.truncate(PARTS_MAX);
        }
        self.schemas += parts.len();
        parts
    }
}

fn is_read_only(parts: &[Part<'_>]) -> bool {
    parts.iter().any(|(schema, always)| *always && schema["readOnly"] == true)
}

fn allows_null(schema: &Value) -> bool {
    let mut types = items(&schema["type"]).iter().chain([&schema["type"]]);
    schema["nullable"] == true || schema["x-nullable"] == true || types.any(|it| it == "null")
}
