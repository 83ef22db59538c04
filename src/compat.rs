//! Released items that the crate no longer uses: moved paths and the generic backend traits.
//!
//! `tests/released_api.rs` checks that all of them still compile.

pub(crate) mod backend;
pub mod judge;

/// Re-exported from the crate root.
pub(crate) mod root {
    pub use super::judge;
    pub use crate::auth::{admin, tenant};
    pub use crate::net::body::budget as memory;
    pub use crate::net::listener::validate as strict;
    pub use crate::net::{listener, shutdown, tls};
    pub use crate::service::rate_limit;

    /// Now `service::replay`.
    pub mod replay {
        pub use crate::service::replay::{ReplayResponse as Repeat, *};
    }

    /// Now part of the `dev` command.
    pub mod sample {
        pub use crate::cli::dev::sample_api::SampleApi;
    }

    /// Now `config::terms`.
    pub mod terms {
        pub use crate::config::terms::{
            Limits, PATH, PublishedTerms as Terms, TermsPage as Published,
        };
    }
}

/// Re-exported from `config`.
pub(crate) mod config {
    pub use crate::config::{ConfigError as Refused, Diagnostic as Finding, RouteMatch as Matched};
}
