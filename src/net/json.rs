//! Parses JSON input, with errors that name the field.

use serde::Deserialize;

/// Like [`serde_json::from_slice`]. Only a failure pays for tracking the path.
pub(crate) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| {
        let mut source = serde_json::Deserializer::from_slice(json);
        match serde_path_to_error::deserialize::<_, T>(&mut source) {
            Err(located) if error.is_data() && located.path().iter().len() > 0 => {
                format!("\"{}\": {error}", located.path())
            }
            _ => error.to_string(),
        }
    })
}
