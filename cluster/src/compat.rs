//! Released names of items that have since been moved or renamed. Do not use them in new code.
//!
//! Each module here is re-exported, hidden from the documentation, by the public module of the same
//! name. `tests/released_paths.rs` checks that every released path resolves.

pub(crate) mod records;

pub(crate) mod config {
    #[doc(hidden)]
    pub use crate::types::{NodeId, Quota};
}

pub(crate) mod placement {
    #[doc(hidden)]
    pub use crate::types::ShardId;
}

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::{
        IndeterminateRecord as Unsettled, RecordLookup as Found, TransferError as NotMoved,
    };

    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub mod layouts {
        pub use crate::testing::formats::{Format as Layout, formats as layouts};
    }

    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub mod simulation {
        pub use crate::testing::simulation::{
            Host, HostTuning as Pace, Machine, Network, take_steps,
        };
    }
}

pub(crate) mod meta {
    #[doc(hidden)]
    pub use crate::meta::TopologyError as Obstacle;
}
