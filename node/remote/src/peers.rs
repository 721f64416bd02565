//! Asks the other replicas of a partition for their offsets.

use crate::error::RemoteError;
use crate::log::RemoteLog;
use flowstone_runtime::{deadline, now};
use flowstone_types::{NodeId, Offset};
use std::time::Duration;

/// How long they have to answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Whom a replica asks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Peers {
    /// A follower asks its leader.
    Leader,
    /// A leader asks all its followers.
    Followers,
}

/// A special timestamp of ListOffsets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Question {
    /// The log end offset.
    End = -1,
    /// The log start offset.
    Start = -2,
    /// The first offset on the replica's disk.
    LocalStart = -4,
    /// The last offset in the store, or -1.
    LastTiered = -5,
    /// The first offset that waits for its upload. It is -1 once the replica [is off](RemoteLog::is_off).
    PendingUpload = -6,
}

/// The offset of each replica. The error names one that has not answered.
pub type Answers = Result<Vec<(NodeId, Offset)>, String>;

impl RemoteLog {
    pub(crate) async fn ask_peers(
        &self,
        peers: Peers,
        question: Question,
    ) -> Result<Vec<(NodeId, Offset)>, RemoteError> {
        let asked = self.replica()?.ask_peers(peers, question);
        let answers = deadline(now().after(ANSWER_MAX), asked).await;
        answers
            .flatten()
            .unwrap_or_else(|| Err("a replica does not answer".to_owned()))
            .map_err(RemoteError::Local)
    }
}
