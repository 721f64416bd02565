//! The `quorum-state` file: the current epoch of this replica, its leader, and the vote.
//!
//! It must be on disk before the node does anything in that epoch. A voter that forgets its vote could vote
//! twice. The caller writes a temporary file, flushes it and renames it.

use alloc::format;
use alloc::string::{String, ToString};
use flowstone_types::{LeaderEpoch, NodeId, Uuid};
use serde_json::Value;

/// The content of the file. The file has version 1 if `kraft.version` is 1. Otherwise it has version 0, without
/// directory ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumState {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The leader of the epoch. [`NodeId::NONE`] if it is unknown.
    pub leader: NodeId,
    /// The node that this voter voted for. [`NodeId::NONE`] if it has not voted, or once the leader is known.
    pub voted: NodeId,
    /// The directory id of that node.
    pub voted_directory: Uuid,
}

impl QuorumState {
    /// The name of the file, in the directory of the metadata log.
    pub const FILE: &str = "quorum-state";

    /// Parses the file, which has a state. Only a missing file means that this node has never voted.
    pub fn parse(text: &str) -> Result<Self, QuorumStateError> {
        if text.trim().is_empty() {
            return Err(QuorumStateError::Empty);
        }
        let json: Value = serde_json::from_str(text)
            .map_err(|error| QuorumStateError::Json(error.to_string()))?;
        let number = |key: &'static str| {
            let number = json.get(key).and_then(Value::as_i64);
            number.and_then(|n| i32::try_from(n).ok()).ok_or(QuorumStateError::Missing(key))
        };
        match number("data_version")? {
            0 | 1 => {}
            version => return Err(QuorumStateError::Version(version)),
        }
        let directory = match json.get("votedDirectoryId") {
            None => Uuid::ZERO,
            Some(id) => {
                let parsed = id.as_str().and_then(|id| id.parse().ok());
                parsed.ok_or(QuorumStateError::Missing("votedDirectoryId"))?
            }
        };
        Ok(Self {
            epoch: LeaderEpoch(number("leaderEpoch")?),
            leader: NodeId(number("leaderId")?),
            voted: NodeId(number("votedId")?),
            voted_directory: directory,
        })
    }

    /// The text of the file, which is one line. Only version 0 contains `voters`.
    pub fn to_text(&self, kraft_version: i16, voters: &[NodeId]) -> String {
        let Self { epoch, leader, voted, voted_directory } = self;
        if kraft_version >= 1 {
            return format!(
                r#"{{"leaderId":{leader},"leaderEpoch":{epoch},"votedId":{voted},"votedDirectoryId":"{voted_directory}","data_version":1}}"#
            );
        }
        let voters: alloc::vec::Vec<_> =
            voters.iter().map(|id| format!(r#"{{"voterId":{id}}}"#)).collect();
        format!(
            r#"{{"clusterId":"","leaderId":{leader},"leaderEpoch":{epoch},"votedId":{voted},"appliedOffset":0,"currentVoters":[{voters}],"data_version":0}}"#,
            voters = voters.join(",")
        )
    }
}

/// Why the file cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QuorumStateError {
    /// It is empty. The file is replaced as a whole, so the disk has lost its content.
    #[error(
        "quorum-state is empty: the disk has lost the vote of this node. Restore the file. If this node is the \
         only voter, delete the file instead"
    )]
    Empty,
    /// It is not JSON.
    #[error("quorum-state is not JSON: {0}")]
    Json(String),
    /// A field is missing, or has an invalid value.
    #[error("quorum-state has no usable {0}")]
    Missing(&'static str),
    /// A newer release wrote it.
    #[error("quorum-state has unknown version {0}")]
    Version(i32),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Apache Kafka 4.3.1 left it: leader of epoch 1, kraft.version 1.
    const APACHE: &str = r#"{"leaderId":1,"leaderEpoch":1,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#;

    #[test]
    fn apaches_file_goes_there_and_back() {
        let state = QuorumState::parse(APACHE).unwrap();
        assert_eq!((state.epoch, state.leader), (LeaderEpoch(1), NodeId(1)));
        assert_eq!(state.to_text(1, &[]), APACHE);
    }

    #[test]
    fn version_0_names_the_voters() {
        let state = QuorumState::parse(APACHE).unwrap();
        let text = state.to_text(0, &[NodeId(1), NodeId(2)]);
        assert!(text.contains(r#""currentVoters":[{"voterId":1},{"voterId":2}],"data_version":0"#));
        assert_eq!(QuorumState::parse(&text), Ok(state));
    }

    #[test]
    fn damaged_files_are_refused() {
        assert_eq!(QuorumState::parse(""), Err(QuorumStateError::Empty), "its vote is lost");
        assert_eq!(QuorumState::parse(" \n"), Err(QuorumStateError::Empty));
        assert!(matches!(QuorumState::parse("{"), Err(QuorumStateError::Json(_))));
        assert_eq!(QuorumState::parse("{}"), Err(QuorumStateError::Missing("data_version")));
        let newer = APACHE.replace("version\":1", "version\":2");
        assert_eq!(QuorumState::parse(&newer), Err(QuorumStateError::Version(2)));
        let huge = APACHE.replace("\"leaderEpoch\":1", "\"leaderEpoch\":4294967296");
        assert_eq!(QuorumState::parse(&huge), Err(QuorumStateError::Missing("leaderEpoch")));
    }
}
