//! Gives each restore an epoch of its own, so that no two clusters issue the same fence.

use super::directory::Backup;
use super::manifest::Manifest;
use super::{BackupError, objects};

impl Backup {
    /// Checks what a restore needs of the backup's location: a free epoch and, unless it
    /// `is_drill`, the ability to reserve it. `filled_from` is the source of a [`super::Fill`]
    /// that was only planned. Leaves the backup as it is, and returns how many restores remain.
    ///
    /// # Errors
    /// The error with which the restore would fail.
    pub async fn check_restore(
        &self,
        filled_from: Option<&Self>,
        is_drill: bool,
    ) -> Result<u8, BackupError> {
        let last = self.last_epoch().max(filled_from.map_or(0, Self::last_epoch));
        last.checked_add(1).ok_or(BackupError::Epochs)?;
        match &self.source {
            _ if is_drill => {}
            Some(store) => objects::probe(&**store).await?,
            None => Manifest::check_writable(&self.dir)?,
        }
        Ok(u8::MAX - last)
    }

    /// Whether a running cluster, even an idle one, still backs up to this backup's location. The
    /// check writes to the location, and takes several seconds if no cluster does.
    ///
    /// # Errors
    /// If the location cannot be read or written.
    pub async fn has_writer(&self) -> Result<bool, BackupError> {
        match &self.source {
            Some(store) => objects::has_writer(&**store, self.at()).await,
            None => Ok(false),
        }
    }

    /// The highest epoch that the records or an earlier restore have used.
    pub(super) fn last_epoch(&self) -> u8 {
        let epochs = self.manifest.shards.values().map(|shard| shard.state.position.epoch);
        epochs.fold(self.manifest.restored, u8::max)
    }

    /// Durably takes the first free epoch from `least` on. Returns it, and whether a cluster has
    /// written to the location since the download.
    pub(super) async fn reserve_epoch(&mut self, least: u8) -> Result<(u8, bool), BackupError> {
        let (epoch, is_live) = match &self.source {
            Some(store) => objects::note_restore(&**store, self, least).await?,
            None => (least, false),
        };
        self.keep(Manifest { restored: epoch, ..self.manifest.clone() })?;
        Ok((epoch, is_live))
    }
}
