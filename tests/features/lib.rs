//! This crate has no code. Its manifest enables features for the tests of the cluster crate.
