//! Data directories that do not outlast their container or their machine's uptime.

/// Storage on which a node loses its records in ordinary operation. The numbers are sent to peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EphemeralStorage {
    /// The writable layer of a container.
    ContainerLayer = 1,
    /// A file system in memory.
    Tmpfs = 2,
}

impl EphemeralStorage {
    /// Every kind.
    pub const ALL: [Self; 2] = [Self::ContainerLayer, Self::Tmpfs];

    /// Its name in the status and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::ContainerLayer => "container_layer",
            Self::Tmpfs => "tmpfs",
        }
    }

    /// Completes the words "the data directory is on".
    pub fn description(self) -> &'static str {
        match self {
            Self::ContainerLayer => {
                "the container's own layer, which a new container does not keep"
            }
            Self::Tmpfs => "tmpfs, which is kept only in memory",
        }
    }
}
