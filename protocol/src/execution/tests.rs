//! Execution lifecycle tests, grouped by phase.

mod claiming;
mod deciding;
mod early;
mod life;
mod listening;
mod renewal;
mod running;
mod storm;

use life::Life;
