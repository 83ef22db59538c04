//! Creates a node's data directory ahead of its first start.

use std::path::Path;

use crate::error::StartError;
use crate::runtime::random;
use crate::storage::identity::Directory;
use crate::types::NodeId;

/// Gives a missing or empty directory the identity that a first start would give it.
///
/// # Errors
/// If a node with these settings could not open the directory.
pub fn prepare_directory(
    path: &Path,
    cluster: &str,
    node: NodeId,
    shards: u16,
) -> Result<(), StartError> {
    Directory::open(path, cluster, node, shards, random::draw()).map(drop)
}
