//! Damaged disks, backups, restores and the data of earlier releases.

pub(crate) mod backups;
pub(crate) mod damaged_files;
pub(crate) mod full_disk;
pub(crate) mod lost_payments;
pub(crate) mod quarantine;
pub(crate) mod released;
pub(crate) mod rollback;
pub(crate) mod storage_logs;
