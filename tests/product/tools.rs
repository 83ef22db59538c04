//! The console and the commands for developers.

pub(crate) mod bench;
pub(crate) mod console;
pub(crate) mod dev_upstream;
pub(crate) mod probe;
pub(crate) mod quickstart;
pub(crate) mod terminal;
pub(crate) mod verify;
