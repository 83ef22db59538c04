//! Decides whether a run may leave out a fault that the machine or the binary lacks.

use std::fs;
use std::path::PathBuf;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Skips {
    /// Fail on any skip, unless this file has the line "NAME: REASON" for it
    #[arg(long, value_name = "FILE")]
    allowed_skips: Option<PathBuf>,
}

impl Skips {
    pub(crate) fn check(&self, name: &str, reason: &str) -> Result<(), String> {
        let Some(path) = &self.allowed_skips else { return Ok(()) };
        let file = path.display();
        let list = fs::read_to_string(path).map_err(|error| format!("{file}: {error}"))?;

        let skip = format!("{name}: {reason}");
        if list.lines().any(|line| line == skip) {
            return Ok(());
        }
        Err(format!("{file} does not allow the skip \"{skip}\""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_allows_only_its_names_with_their_reasons() {
        let list = tempfile::NamedTempFile::new().unwrap();
        fs::write(&list, "# clock: no root\ndisk: no root\n").unwrap();
        let skips = Skips { allowed_skips: Some(list.path().to_owned()) };

        assert!(skips.check("disk", "no root").is_ok());
        assert!(skips.check("disk", "mkfs failed").is_err());
        assert!(skips.check("clock", "no root").is_err());
        assert!(Skips::default().check("clock", "no root").is_ok());
    }
}
