//! Separates the `[[tenant]]` tables from the rest of a policy's text.
//!
//! A TOML tree takes about 30 times the memory of its text, so tenants are parsed one at a time.
//! The split only looks at table headers. It is valid if every piece then parses.

/// A policy's text in pieces, each of which is a TOML document.
pub(crate) struct TenantBlocks<'a> {
    /// The text with the tenants' lines left blank, so that line numbers are unchanged.
    pub(crate) rest: String,
    pub(crate) tenants: Vec<&'a str>,
}

impl<'a> TenantBlocks<'a> {
    pub(crate) fn of(text: &'a str) -> Self {
        let (mut rest, mut tenants) = (String::new(), Vec::new());
        let (mut block_start, mut offset) = (None, 0);
        for line in text.split_inclusive('\n') {
            let content = line.trim_ascii_start();
            if content.starts_with('[') && !content.trim_start_matches('[').starts_with("tenant.") {
                tenants.extend(block_start.map(|start| &text[start..offset]));
                block_start = content.starts_with("[[tenant]]").then_some(offset);
            }
            rest.push_str(if block_start.is_some() { "\n" } else { line });
            offset += line.len();
        }
        tenants.extend(block_start.map(|start| &text[start..]));
        // A header inside a multi-line string is not a header.
        if rest.contains("\"\"\"") || rest.contains("'''") {
            return Self { rest: text.to_owned(), tenants: Vec::new() };
        }
        Self { rest, tenants }
    }

    /// A valid policy's text without its `[[tenant]]` tables, or all of it if they cannot be split
    /// off.
    pub(crate) fn without_tenants(text: &'a str) -> String {
        let Self { rest, tenants } = Self::of(text);
        if tenants.is_empty() || rest.parse::<toml::Table>().is_err() {
            return text.to_owned();
        }
        rest.split_inclusive('\n').filter(|line| *line != "\n").collect()
    }
}
