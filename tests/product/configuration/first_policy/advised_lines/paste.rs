//! Merges advised lines into a policy, as a user does who reads none of their comments.

use serde_json::{Value, json};

/// The setting that the lines ask for, if it belongs in `[gateway]` of the process file.
pub(super) fn gateway_setting(lines: &str) -> Option<String> {
    let option = lines.strip_prefix("--set gateway.")?.split(' ').next()?;
    let (name, value) = option.split_once('=')?;
    Some(format!("{name} = '{value}'"))
}

pub(super) fn paste(policy: &str, lines: &str) -> String {
    let mut policy = parse(policy);
    let lines = parse(lines);
    if policy["operation"].is_null() {
        policy["operation"] = json!([]);
    }

    for (mode, settings) in lines["auth"].as_object().into_iter().flatten() {
        set(&mut policy["auth"][mode], settings);
        if mode == "passthrough" {
            policy["auth"].as_object_mut().unwrap().remove("forward");
        }
    }
    if let Some(settings) = lines.get("defaults") {
        set(&mut policy["defaults"], settings);
    }
    for settings in lines["operation"].as_array().into_iter().flatten() {
        let operations = policy["operation"].as_array_mut().unwrap();
        match operations.iter_mut().find(|it| it["match"] == settings["match"]) {
            Some(operation) => set(operation, settings),
            None => operations.push(settings.clone()),
        }
    }
    pairs(&policy).join("\n")
}

fn parse(text: &str) -> Value {
    toml::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn set(table: &mut Value, settings: &Value) {
    for (name, value) in settings.as_object().unwrap() {
        table[name] = value.clone();
    }
}

fn pairs(table: &Value) -> Vec<String> {
    let members = table.as_object().unwrap().iter();
    members.map(|(name, value)| format!("{} = {}", json!(name), inline(value))).collect()
}

fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(_) => format!("{{ {} }}", pairs(value).join(", ")),
        scalar => scalar.to_string(),
    }
}
