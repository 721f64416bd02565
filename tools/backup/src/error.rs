//! Why a backup cannot be read or written, and why a command has failed.

use flowstone_protect::KeyId;

use crate::StoreError;

/// Why a backup cannot be read or written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The directory or the bucket has failed. Another attempt may succeed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An object of the backup does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// An object has other bytes than those that were written.
    #[error("{0} is damaged")]
    Damaged(String),
    /// A later release has written the backup.
    #[error("the backup has format version {0}, which this release cannot read. Upgrade flowstone")]
    Version(u32),
    /// No key file was given.
    #[error("the backup is encrypted. Give its key file with --key-file")]
    KeysNeeded,
    /// A key file was given, so an object in clear may be forged.
    #[error(
        "the backup is not encrypted. Omit --key-file, or begin an encrypted backup in another location"
    )]
    NotEncrypted,
    /// The key file lacks a key.
    #[error("the key file does not have the key {0} of this backup")]
    UnknownKey(KeyId),
    /// Another process has written the next manifest.
    #[error(
        "another process writes to this backup. Run only one `flowstone backup run` for a location"
    )]
    OtherWriter,
    /// The manifests that this process has written are gone.
    #[error(
        "the location no longer has manifest {0} of this backup. It was deleted, or its file system is not mounted. In an empty location, the same command begins a new backup"
    )]
    Vanished(u64),
    /// The backup belongs to another cluster.
    #[error("the backup is of the cluster {backup}, not of {found}. Use another location")]
    OtherCluster {
        /// The cluster id in the manifest.
        backup: String,
        /// The id of the cluster that was reached.
        found: String,
    },
}

impl Error {
    /// Whether the fault is in one object, so that the other objects may be whole.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged(_))
    }

    /// Whether no further attempt can read this object. A backup that only tidies old objects goes on without it.
    pub(crate) const fn is_unreadable(&self) -> bool {
        self.is_damage() || matches!(self, Self::UnknownKey(_))
    }
}

/// Why a backup or a restore has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// A request to the cluster has failed.
    #[error(transparent)]
    Cluster(#[from] flowstone_client::Error),
    /// The backup cannot be read or written.
    #[error(transparent)]
    Archive(#[from] Error),
    /// The options do not fit the backup or the cluster.
    #[error("{0}")]
    Usage(String),
    /// Records are damaged or lost.
    #[error("{0}")]
    Damaged(String),
    /// The host has not approved the plan of a restore.
    #[error("nothing was changed. In a script, add --yes")]
    NotApproved,
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
    /// An effect, and its cause.
    #[error("{0}: {1}")]
    Caused(String, Box<Self>),
}

impl CommandError {
    pub(crate) fn caused(effect: impl Into<String>, cause: impl Into<Self>) -> Self {
        Self::Caused(effect.into(), Box::new(cause.into()))
    }
}
