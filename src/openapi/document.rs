//! An OpenAPI or Swagger document, and the references within it.

use std::collections::BTreeMap;
use std::path::Path;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::files::{self, FILE_INDEX, File};
use super::syntax::EXPECTED;

/// The longest chain of references.
const HOPS_MAX: usize = 32;

/// The values of a parameter's `in`. The last two are those of Swagger.
const PLACES: [&str; 7] = ["header", "query", "cookie", "path", "querystring", "body", "formData"];

pub(super) struct Document {
    /// The first is the document itself.
    files: Vec<File>,
}

/// A parameter of an operation.
pub(super) struct Parameter<'a> {
    /// One of [`PLACES`].
    pub(super) place: &'a str,
    pub(super) name: &'a str,
    pub(super) is_required: bool,
    pub(super) definition: &'a Value,
}

impl Document {
    pub(super) fn parse(file: &Path, text: &str) -> Result<Self, String> {
        let document = Self { files: files::load(file, text)? };
        let root = document.root();
        let (field, major) =
            if document.is_swagger() { ("swagger", "2") } else { ("openapi", "3") };
        // YAML reads an unquoted `3.1` as a number.
        match root.get(field).map(|it| it.to_string().replace('"', "")) {
            Some(version) if version.split('.').next() != Some(major) => {
                Err(format!("\"{field}\" is {version:.20}; {EXPECTED}"))
            }
            Some(_) if root["paths"].is_object() => Ok(document),
            Some(_) => Err("the document has no \"paths\", so it describes no route".to_owned()),
            None => Err(format!("the file has no \"openapi\" field; {EXPECTED}")),
        }
    }

    pub(super) fn root(&self) -> &Value {
        self.files[0].as_ref().unwrap_or(&Value::Null)
    }

    pub(super) fn is_swagger(&self) -> bool {
        self.root().get("swagger").is_some() && self.root().get("openapi").is_none()
    }

    /// The target of a reference, or the value itself if it is none.
    pub(super) fn resolve<'a>(&'a self, value: &'a Value) -> Result<&'a Value, String> {
        self.follow(value, &mut 0)
    }

    fn follow<'a>(&'a self, value: &'a Value, hops: &mut usize) -> Result<&'a Value, String> {
        let Some(target) = value.get("$ref") else { return Ok(value) };
        let linked = target.as_str().zip(value[FILE_INDEX].as_u64());
        let (target, index) = linked.ok_or("a \"$ref\" must be a string in quotes")?;
        *hops += 1;
        if *hops > HOPS_MAX {
            return Err(format!("the reference {target:?} is circular"));
        }
        let (name, pointer) = target.split_once('#').unwrap_or((target, ""));
        let file = self.files[index as usize].as_ref();
        let mut found = file.map_err(|why| format!("cannot read {name:?}: {why}"))?;
        let pointer = percent_decode_str(pointer).decode_utf8_lossy();
        for step in pointer.split('/').filter(|it| !it.is_empty()).map(|it| format!("/{it}")) {
            // A whole section, such as `schemas`, may itself be a reference.
            if found.pointer(&step).is_none() {
                found = self.follow(found, hops)?;
            }
            let next = found.pointer(&step);
            found = next.ok_or_else(|| format!("the reference {target:?} points to nothing"))?;
        }
        self.follow(found, hops)
    }

    pub(super) fn security_schemes(&self) -> Result<&Value, String> {
        self.resolve(match self.is_swagger() {
            true => &self.root()["securityDefinitions"],
            false => &self.resolve(&self.root()["components"])?["securitySchemes"],
        })
    }

    /// The paths, including those of a file that `paths` refers to.
    pub(super) fn paths(&self) -> Result<BTreeMap<&String, &Value>, String> {
        let own = &self.root()["paths"];
        let all = members(self.resolve(own)?).chain(members(own));
        let is_path = |name: &str| !name.starts_with("x-") && !["$ref", FILE_INDEX].contains(&name);
        Ok(all.filter(|it| is_path(it.0)).collect())
    }

    /// The parameters of an operation, and those `of_path` that it does not override.
    pub(super) fn parameters<'a>(
        &'a self,
        of_path: Option<&'a Value>,
        operation: &'a Value,
    ) -> Result<Vec<Parameter<'a>>, String> {
        let mut all = BTreeMap::new();
        let lists = of_path.into_iter().chain(operation.get("parameters"));
        for list in lists.filter(|it| !it.is_null()) {
            for value in self.resolve(list)?.as_array().ok_or("\"parameters\" must be a list")? {
                let value = self.resolve(value)?;
                let named = value["in"].as_str().zip(value["name"].as_str());
                let (place, name) = named.ok_or("each parameter needs \"name\" and \"in\"")?;
                let place = PLACES.into_iter().find(|it| it.eq_ignore_ascii_case(place.trim()));
                let place = place.ok_or_else(|| {
                    format!("\"in\" of {name:?} must be header, query, cookie or path")
                })?;
                let name = name.trim();
                let is_required = value.get("required").map_or(Some(false), Value::as_bool);
                let is_required = is_required
                    .ok_or_else(|| format!("\"required\" of {name:?} must be true or false"))?;
                let parameter = Parameter { place, name, is_required, definition: value };
                all.insert((place, name.to_lowercase()), parameter);
            }
        }
        Ok(all.into_values().collect())
    }
}

/// The members of an object. Any other value has none.
pub(super) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of a list. Any other value has none.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
