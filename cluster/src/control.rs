//! The control plane: backups, metadata changes and status. It finds leaders through the router;
//! no claim passes through it.

pub(crate) mod backup_pages;
pub(crate) mod census;
#[cfg(feature = "testing")]
mod formats;
pub(crate) mod metadata;
mod policy_upload;
pub(crate) mod queries;
pub(crate) mod report;
mod scan_limiter;
pub mod stats;
pub(crate) mod status;
pub(crate) mod stored;
pub(crate) mod wipes;

use std::sync::Arc;

use self::backup_pages::BackupPages;
use self::census::Census;
#[cfg(feature = "testing")]
pub(crate) use self::formats::formats;
use self::metadata::MetadataService;
use self::queries::Queries;
use self::scan_limiter::ScanLimiter;
use self::stats::Stats;
use self::status::StatusReporter;
use self::wipes::Wipes;
use crate::router::Router;

/// The control services of one process.
pub(crate) struct ControlPlane {
    pub(crate) backup: Arc<BackupPages>,
    pub(crate) census: Arc<Census>,
    pub(crate) metadata: Arc<MetadataService>,
    pub(crate) queries: Arc<Queries>,
    pub(crate) stats: Stats,
    pub(crate) status: StatusReporter,
    pub(crate) wipes: Wipes,
}

impl ControlPlane {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        let scans = ScanLimiter::new();
        Self {
            backup: Arc::new(BackupPages::new(router.clone())),
            census: Arc::new(Census::new(router.clone(), scans.clone())),
            metadata: Arc::new(MetadataService::new(router.clone())),
            queries: Arc::new(Queries::new(router.clone())),
            stats: Stats::new(router.clone()),
            status: StatusReporter::new(router.clone(), scans),
            wipes: Wipes::new(router.clone()),
        }
    }
}
