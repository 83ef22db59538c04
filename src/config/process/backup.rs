//! Reads `[backup]`, the location of the continuous backup.

use crate::config::syntax::section::Section;
use crate::net::object_storage::Location;

/// Returns `None` if the table is absent, or after reporting an error.
pub(super) fn read(root: &Section<'_>) -> Option<Location> {
    let section = root.table("backup")?;
    if !root.has("node") {
        root.wrong_value("backup", "needs [node]; set it on the nodes, not on gateways");
    }
    let url = section.require("url", section.text("url"));
    section.finish();
    let location = Location::parse(url?.value.as_ref());
    match location.map_err(|error| section.wrong_value("url", &error)).ok()? {
        Location::Directory(path) => {
            Some(Location::Directory(super::beside(section.findings.file(), path.to_str()?)))
        }
        bucket => Some(bucket),
    }
}
