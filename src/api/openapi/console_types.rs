//! Generates the console's TypeScript declarations from the OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::Value;

use super::{SCHEMAS, document};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/api/console/responses.d.ts");
const HEADER: &str =
    "// Generated from the admin API's types by `cargo test --lib console_types`.\n";

/// The responses that the console reads. The types that they contain are declared too.
const ROOTS: [&str; 10] = [
    "AdminIdentity",
    "AdviceList",
    "AuditPage",
    "ClusterView",
    "LookupVerdict",
    "OperationList",
    "RecordPage",
    "Replication",
    "Stats",
    "StepGroups",
];

/// Returns the TypeScript type of `schema`, and adds the schemas that it refers to to `used`.
fn type_of<'a>(schema: &'a Value, used: &mut BTreeSet<&'a str>) -> String {
    if let Some(name) = schema["$ref"].as_str().and_then(|it| it.strip_prefix(SCHEMAS)) {
        used.insert(name);
        return name.to_owned();
    }
    if let Some(values) = schema["enum"].as_array() {
        return Vec::from_iter(values.iter().map(Value::to_string)).join(" | ");
    }
    for (keyword, operator) in [("allOf", " & "), ("oneOf", " | ")] {
        if let Some(parts) = schema[keyword].as_array() {
            return Vec::from_iter(parts.iter().map(|it| type_of(it, used))).join(operator);
        }
    }
    let kinds =
        schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
    let types = kinds.iter().map(|kind| match kind.as_str().unwrap_or("unknown") {
        "integer" => "number".to_owned(),
        "array" => match schema["prefixItems"].as_array() {
            Some(items) => {
                format!("[{}]", Vec::from_iter(items.iter().map(|it| type_of(it, used))).join(", "))
            }
            None => format!("Array<{}>", type_of(&schema["items"], used)),
        },
        "object" => object_type(schema, used),
        primitive => primitive.to_owned(),
    });
    Vec::from_iter(types).join(" | ")
}

fn object_type<'a>(schema: &'a Value, used: &mut BTreeSet<&'a str>) -> String {
    let Some(properties) = schema["properties"].as_object() else {
        return format!("Record<string, {}>", type_of(&schema["additionalProperties"], used));
    };
    let fields = properties.iter().map(|(name, property)| {
        let is_required = schema["required"].as_array().into_iter().flatten().any(|it| it == name);
        format!("  {name}{}: {};\n", if is_required { "" } else { "?" }, type_of(property, used))
    });
    format!("{{\n{}}}", String::from_iter(fields))
}

#[test]
fn committed_declarations_match_the_admin_api() {
    let document = document();
    let (mut pending, mut declarations) = (BTreeSet::from(ROOTS), BTreeMap::new());
    while let Some(name) = pending.pop_first() {
        let schema = &document["components"]["schemas"][name];
        assert!(!schema.is_null(), "the document has no schema {name}");
        declarations
            .entry(name)
            .or_insert_with(|| format!("\ntype {name} = {};\n", type_of(schema, &mut pending)));
    }
    let generated = HEADER.to_owned() + &String::from_iter(declarations.into_values());
    if fs::read_to_string(FILE).unwrap_or_default() != generated {
        fs::write(FILE, generated).expect("the checkout is writable");
        panic!("{FILE} was out of date and has been rewritten; review and commit it");
    }
}
