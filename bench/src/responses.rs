//! The responses with which keys are completed.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::keys::Key;

/// At least one response. Each key always has the same one, so that its replay can be checked.
pub struct Responses(Vec<Vec<u8>>);

impl Default for Responses {
    fn default() -> Self {
        Self(vec![vec![b's'; 512]])
    }
}

impl Responses {
    /// Reads one response from each line.
    pub fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        ensure!(!text.is_empty(), "{} has no responses", path.display());
        Ok(Self(text.lines().map(Vec::from).collect()))
    }

    /// One response that no store can compress.
    pub fn random(bytes: usize) -> Self {
        Self(vec![(0..bytes).map(|_| fastrand::u8(..)).collect()])
    }

    pub fn of(&self, key: &Key) -> &[u8] {
        &self.0[key.number as usize % self.0.len()]
    }
}
