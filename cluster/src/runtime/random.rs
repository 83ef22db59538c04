//! The single source of randomness for IDs, tokens and jitter. Seeded per machine in simulation.

use rand::distr::{Distribution, StandardUniform};
use rand::{Rng, RngExt};

/// The thread's generator, or the current machine's in a simulation.
#[cfg(not(feature = "testing"))]
pub(crate) fn rng() -> impl Rng {
    rand::rng()
}

#[cfg(feature = "testing")]
pub(crate) fn rng() -> impl Rng {
    crate::testing::simulation::MachineRng::of_this_machine()
}

/// Returns a random value.
pub(crate) fn draw<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    rng().random()
}
