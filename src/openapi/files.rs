//! Reads a document and the files that it refers to, which must be under its folder.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::syntax::{BYTES_MAX, Parser, too_large};
use crate::config::Diagnostic;
use crate::net::text_file;

/// The member that [`load`] adds beside each `$ref`: the index of the file that it points into.
pub(super) const FILE_INDEX: &str = "$file";

const FILES_MAX: usize = 50_000;

const NOT_FETCHED: &str = "URLs are not fetched; download the file first";

/// The content of a file. Its error matters only if a route needs the file.
pub(super) type File = Result<Value, String>;

pub(super) fn read(file: &Path) -> Result<String, Diagnostic> {
    let is_url = file.starts_with("http:") || file.starts_with("https:");
    text_file::read(file, BYTES_MAX).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => Diagnostic::of_file(file, "too-large", too_large()),
        _ if is_url => Diagnostic::of_file(file, "unreadable", NOT_FETCHED),
        _ => Diagnostic::of_file(file, "unreadable", error.to_string()),
    })
}

/// Parses `text`, which is the content of `file`, and then each file that a reference leads to.
pub(super) fn load(file: &Path, text: &str) -> Result<Vec<File>, String> {
    // A pipe has no such path, and therefore no folder.
    let root = file.canonicalize().unwrap_or_default();
    let mut paths = Paths { folder: root.parent(), ..Paths::default() };
    paths.index(Ok(root.clone()))?;
    let (mut parser, mut files) = (Parser::default(), Vec::new());
    while let Some(path) = paths.list.get(files.len()).cloned() {
        let mut content = match &path {
            _ if files.is_empty() => Ok(parser.parse(text)?),
            Ok(path) => read(path).map_err(|it| it.message).and_then(|it| parser.parse(&it)),
            Err(why) => Err(why.clone()),
        };
        if let (Ok(value), Ok(path)) = (&mut content, &path) {
            paths.link(value, path)?;
        }
        files.push(content);
    }
    Ok(files)
}

/// The canonical path of a file, or why it may not be read.
type Location = Result<PathBuf, String>;

#[derive(Default)]
struct Paths<'a> {
    folder: Option<&'a Path>,
    list: Vec<Location>,
    indexes: HashMap<Location, usize>,
}

impl Paths<'_> {
    /// Adds [`FILE_INDEX`] to the references in `value`, which is a part of the file `own`.
    fn link(&mut self, value: &mut Value, own: &Path) -> Result<(), String> {
        if let Some(target) = value["$ref"].as_str() {
            let location = match target.split('#').next().unwrap_or_default() {
                "" => Ok(own.to_owned()),
                name => self.locate(name, own),
            };
            value[FILE_INDEX] = self.index(location)?.into();
        }
        match value {
            Value::Object(members) => members.values_mut().try_for_each(|it| self.link(it, own)),
            Value::Array(items) => items.iter_mut().try_for_each(|it| self.link(it, own)),
            _ => Ok(()),
        }
    }

    fn locate(&self, name: &str, own: &Path) -> Location {
        if name.contains("://") || name.starts_with("//") {
            return Err(NOT_FETCHED.to_owned());
        }
        let folder = self.folder.ok_or("the document is in no folder; pass it as a file")?;
        let name = percent_decode_str(name).decode_utf8_lossy().replace('\\', "/");
        let path = own.with_file_name(name).canonicalize().map_err(|it| it.to_string())?;
        if !path.starts_with(folder) {
            return Err("it is outside the document's folder; bundle the document first".into());
        }
        if path.is_file() { Ok(path) } else { Err("it is not a regular file".to_owned()) }
    }

    fn index(&mut self, location: Location) -> Result<usize, String> {
        if self.list.len() > FILES_MAX {
            return Err(format!("the document has more than {FILES_MAX} files; split it"));
        }
        Ok(*self.indexes.entry(location).or_insert_with_key(|location| {
            self.list.push(location.clone());
            self.list.len() - 1
        }))
    }
}
