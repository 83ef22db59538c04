//! Members, shards, leaders and clocks.

pub(crate) mod clocks;
pub(crate) mod healing;
pub(crate) mod homes;
pub(crate) mod leadership;
pub(crate) mod membership;
pub(crate) mod outages;
pub(crate) mod resharding;
pub(crate) mod standalone_gateways;
pub(crate) mod zones;
