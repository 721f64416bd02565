//! Series of the replicas of the metadata log, as their leader sees them.

use super::text::Series;
use flowstone_raft::QuorumDescription;

/// The lag of each replica. One that has not fetched in this epoch lacks the whole log, as `kafka-metadata-quorum` shows it.
pub fn lags(quorum: &QuorumDescription, out: &mut Series<'_>) {
    let voters = quorum.voters.iter().map(|state| ("voter", state));
    let all = voters.chain(quorum.observers.iter().map(|state| ("observer", state)));
    let end = all.clone().map(|(_, state)| state.log_end.0).max().unwrap_or(0);
    for (role, state) in all {
        let id = state.replica.id.0.to_string();
        let directory = state.replica.directory.to_string();
        out.put(&[&id, &directory, role], end - state.log_end.0.max(0));
    }
}
