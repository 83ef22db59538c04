//! The certificates in the cluster status that expire within 30 days.

use cluster::Client;
use protocol::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::record_view::time;
use crate::stats::certificates::EXPIRES;
use crate::stats::resources::by_process;

/// A file of one process, with a certificate that expires soon or has expired.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct CertificateView {
    pub(crate) process: String,
    pub(crate) file: String,
    pub(crate) expires_at: String,
}

impl CertificateView {
    pub(super) fn all(client: &Client) -> Vec<Self> {
        let mut all = Vec::new();
        for (process, values) in by_process(client) {
            for (name, seconds) in values {
                let Some(file) = name.strip_prefix(EXPIRES) else { continue };
                all.push(Self {
                    process: process.clone(),
                    file: file.to_owned(),
                    expires_at: time(Timestamp::from_millis(seconds.saturating_mul(1000))),
                });
            }
        }
        all
    }
}
