//! The files that formatting a node creates (`kafka-storage format`).
//!
//! Separate because two programs write them: the tool writes them directly, and `flowstoned dev` through the
//! runtime, which may be simulated.

use crate::features::{self, FeatureError, KRAFT_VERSION, MetadataVersion};
use crate::initial_controllers::voter;
pub use crate::initial_controllers::{InitialControllers, InitialControllersError};
use crate::log::LogError;
use crate::record::MetadataRecord;
use crate::records::UserScramCredentialRecord;
use crate::snapshot_file;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_log::{MetaProperties, names};
use flowstone_raft::SnapshotId;
use flowstone_raft::control::KraftVoters;
use flowstone_types::{NodeId, Timestamp, Uuid};

/// This file tells the first controller which features the cluster starts with.
pub const BOOTSTRAP_CHECKPOINT: &str = "bootstrap.checkpoint";

/// The path of the 0-0 snapshot in the metadata directory.
pub fn first_snapshot() -> String {
    alloc::format!("{METADATA_LOG_DIR}/{}", SnapshotId::BOOTSTRAP)
}
/// The directory of the metadata log, in its log directory.
pub const METADATA_LOG_DIR: &str = "__cluster_metadata-0";

/// The error of a node whose metadata log is in the log directory `found`, and not in `configured`.
pub fn misplaced_metadata_log(found: &str, configured: &str) -> String {
    alloc::format!(
        "the metadata log is in {found}, but the configured metadata directory is {configured}: that is metadata.log.dir, or else \
         the first entry of log.dirs. Set metadata.log.dir={found}. Do not delete {found}/{METADATA_LOG_DIR}"
    )
}

/// The options for formatting a node.
#[derive(Clone, PartialEq, Debug)]
pub struct Format {
    /// The cluster id.
    pub cluster_id: String,
    /// `node.id`.
    pub node_id: NodeId,
    /// The initial `metadata.version` of the cluster.
    pub version: MetadataVersion,
    /// Features whose initial level differs from the default.
    pub features: Vec<(String, i16)>,
    /// SCRAM credentials that the cluster starts with (`--add-scram`).
    pub credentials: Vec<UserScramCredentialRecord>,
    /// This node, as the only voter of a new quorum (`--standalone`). `None` if the voters are configured
    /// (`controller.quorum.voters`), if the node joins a running quorum, or for [`Format::files_of_quorum`].
    pub standalone: Option<Endpoint>,
    /// A new directory id for each log directory. The first one is for the metadata log.
    pub directory_ids: Vec<Uuid>,
}

/// The endpoint of the voter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The controller listener's name.
    pub listener: String,
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// A file to write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormatFile {
    /// The log directory, as an index into `directory_ids`.
    pub dir: usize,
    /// The path in that directory.
    pub path: String,
    /// The content.
    pub bytes: Bytes,
}

/// Why a node cannot be formatted with these options.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// A feature or level does not exist.
    #[error(transparent)]
    Feature(#[from] FeatureError),
    /// The records cannot be written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// SCRAM credentials are in the log since metadata.version 3.5-IV2.
    #[error("SCRAM needs metadata.version 3.5-IV2 or later, not {0}")]
    NoScram(MetadataVersion),
}

impl Format {
    /// The files, in the order of writing. `meta.properties` is the last one in each directory, because it
    /// marks the directory as formatted.
    pub fn files(&self, now: Timestamp) -> Result<Vec<FormatFile>, FormatError> {
        let alone = self.standalone.as_ref().map(|own| {
            let (host, port) = (own.host.clone(), own.port);
            let voter = voter(self.node_id.0, self.directory_ids[0], &own.listener, host, port);
            KraftVoters { voters: alloc::vec![voter], ..KraftVoters::default() }
        });
        self.files_with(alone.as_ref(), now)
    }

    /// The files of a node whose quorum starts with these voters (`--initial-controllers`). `listener` is the first
    /// of `controller.listener.names`. Every node of the cluster can have them, voter or not.
    pub fn files_of_quorum(
        &self,
        controllers: &InitialControllers,
        listener: &str,
        now: Timestamp,
    ) -> Result<Vec<FormatFile>, FormatError> {
        self.files_with(Some(&controllers.to_voters(listener)), now)
    }

    fn files_with(
        &self,
        voters: Option<&KraftVoters>,
        now: Timestamp,
    ) -> Result<Vec<FormatFile>, FormatError> {
        let chosen: Vec<_> =
            self.features.iter().filter(|(name, _)| name != KRAFT_VERSION).cloned().collect();
        let records = features::bootstrap_records(self.version, &chosen)?;
        if !self.credentials.is_empty() && !self.version.has_scram() {
            return Err(FormatError::NoScram(self.version));
        }
        let credentials = self.credentials.iter().cloned().map(Into::into);
        let records: Vec<MetadataRecord> =
            records.into_iter().map(Into::into).chain(credentials).collect();
        let bootstrap = snapshot_file::bootstrap(records, now)?;
        let mut files = Vec::new();
        if let Some(voters) = voters {
            let path = first_snapshot();
            let bytes = snapshot_file::first_voters(1, voters, now);
            files.push(FormatFile { dir: 0, path, bytes });
        }
        for (dir, directory_id) in self.directory_ids.iter().enumerate() {
            let meta = MetaProperties {
                cluster_id: self.cluster_id.clone(),
                node_id: self.node_id,
                directory_id: Some(*directory_id),
            };
            let path = BOOTSTRAP_CHECKPOINT.to_string();
            files.push(FormatFile { dir, path, bytes: bootstrap.clone() });
            let path = names::META_PROPERTIES.to_string();
            files.push(FormatFile { dir, path, bytes: meta.encode().into_bytes().into() });
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format() -> Format {
        let endpoint = Endpoint { listener: "CONTROLLER".into(), host: "h".into(), port: 9093 };
        Format {
            cluster_id: "MkU3OEVBNTcwNTJENDM2Qg".into(),
            node_id: NodeId(1),
            version: MetadataVersion::LATEST,
            features: Vec::new(),
            credentials: Vec::new(),
            standalone: Some(endpoint),
            directory_ids: alloc::vec![Uuid(1 << 100), Uuid(2 << 100)],
        }
    }

    #[test]
    fn every_directory_is_formatted_and_its_identity_written_last() {
        let files = format().files(Timestamp(0)).unwrap();
        let paths: Vec<_> = files.iter().map(|file| (file.dir, &*file.path)).collect();
        let voters = "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint";
        let bootstrap = "bootstrap.checkpoint";
        let meta = "meta.properties";
        assert_eq!(paths, [(0, voters), (0, bootstrap), (0, meta), (1, bootstrap), (1, meta)]);
        let (_, records) = snapshot_file::read_records(&files[1].bytes).unwrap();
        assert_eq!(records.len(), 6, "metadata.version and five features above 0");
    }

    #[test]
    fn static_voters_need_no_checkpoint_of_their_own() {
        let files = Format { standalone: None, ..format() }.files(Timestamp(0)).unwrap();
        assert!(files.iter().all(|file| !file.path.contains(METADATA_LOG_DIR)));
    }

    #[test]
    fn unknown_features_are_refused() {
        let features = alloc::vec![("tiered.version".to_string(), 1)];
        assert!(matches!(
            Format { features, ..format() }.files(Timestamp(0)),
            Err(FormatError::Feature(_))
        ));
    }
}
