//! Sends Raft's requests to the other nodes.

use crate::quorum::MetadataQuorum;
use crate::troubles::{Line, Trouble};
use flowstone_links::{Address, CallError, Link};
use flowstone_raft::messages::{add_voter_in, fetch_in};
use flowstone_raft::{Code, Destination, Failure, Input, Request, RequestId, Response, Role};
use flowstone_runtime::{now, spawn};
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::time::Duration;
use tracing::{debug, info, warn};

/// CLUSTER_AUTHORIZATION_FAILED.
const NOT_ALLOWED: i16 = 31;
/// INCONSISTENT_CLUSTER_ID.
const OTHER_CLUSTER: i16 = 104;

/// The feature whose levels a new voter must support.
const KRAFT_VERSION: &str = "kraft.version";

impl MetadataQuorum {
    /// Sends a request. Its response is an input of Raft.
    pub(crate) fn send(&self, id: RequestId, to: &Destination, mut request: Request) {
        if let Request::Fetch(fetch) = &mut request {
            fetch.replica_state.replica_epoch = self.0.broker_epoch.get();
        }
        let address = match to {
            Destination::Node { host, port, .. } => Address { host: host.clone(), port: *port },
            Destination::Bootstrap(place) => self.0.bootstrap_servers[*place].clone(),
        };
        // A controller that begins to lead tells the other voters.
        let told = match (to, &request) {
            (Destination::Node { id, .. }, Request::BeginQuorumEpoch(_)) => Some(*id),
            _ => None,
        };
        let quorum = self.clone();
        let link = self.0.links.to(&address);
        let epoch = self.0.raft.borrow().epoch();
        self.0.asking.set(self.0.asking.get() + 1);
        let fetch = match (to, &request) {
            (Destination::Node { .. }, Request::Fetch(fetch)) => Some(fetch),
            _ => None,
        };
        let is_fetch = fetch.is_some();
        let comparison = fetch.and_then(|fetch| self.comparison(epoch, fetch));
        spawn(async move {
            let mut response = ask(&link, request, quorum.0.request_timeout).await;
            if let Some(comparison) = comparison
                && response.as_ref().is_ok_and(has_metadata)
            {
                match quorum.compare_history(&link, comparison).await {
                    Ok(compared) => response = compared.and(response),
                    Err(why) => return quorum.fail(why),
                }
            }
            if is_fetch {
                quorum.0.compared.set(response.as_ref().is_ok_and(has_metadata).then_some(epoch));
            }
            quorum.note(&address, epoch, &response);
            if let Some(id) = told
                && response.is_err()
                && link.is_refused()
            {
                quorum.refused(id);
            }
            let response = response.map_err(|error| match error {
                CallError::Unsupported { .. } => Failure::UnsupportedVersion,
                CallError::Disconnected { .. }
                | CallError::TimedOut { .. }
                | CallError::Malformed { .. } => Failure::Disconnected,
            });
            quorum.0.asking.set(quorum.0.asking.get() - 1);
            quorum.tell(Input::Response { id, response });
        });
    }

    /// Notes how a request of this epoch has ended, and logs what an operator must know.
    fn note(&self, address: &Address, epoch: LeaderEpoch, response: &Result<Response, CallError>) {
        let trouble = match response {
            Ok(response) => {
                if has_metadata(response) {
                    self.0.fetched.set(now());
                }
                if let Some(end) = high_watermark(response) {
                    self.0.told_committed.set(Some((now(), end)));
                }
                let broker = (self.0.role == Role::Broker).then_some(self.0.me.id);
                let refused = refusal(response)
                    .map(|what| Trouble::Refusal(format!("{address} refuses {what}")));
                refused.or_else(|| {
                    let what = wrong_leader(response, epoch, broker)?;
                    Some(Trouble::Failure(format!("{address} says that {what}")))
                })
            }
            Err(error) => {
                debug!("a request of the metadata quorum failed: {error}");
                Some(Trouble::Failure(error.to_string()))
            }
        };
        match self.0.troubles.borrow_mut().note(now(), address, trouble) {
            Some(Line::Warning(text)) => warn!("metadata quorum: {text}"),
            Some(Line::Over) => info!("metadata quorum: requests to {address} succeed again"),
            None => {}
        }
    }
}

/// The leader's high watermark, if the response has it.
fn high_watermark(response: &Response) -> Option<Offset> {
    let Response::Fetch(fetch) = response else { return None };
    let partition = fetch.responses.first()?.partitions.first()?;
    (has_metadata(response) && partition.high_watermark > 0)
        .then_some(Offset(partition.high_watermark))
}

/// Whether the leader has answered with a part of its log or of a snapshot.
fn has_metadata(response: &Response) -> bool {
    error_code(response) == 0
        && match response {
            Response::Fetch(it) => {
                it.responses.iter().flat_map(|it| &it.partitions).any(|it| it.error_code == 0)
            }
            Response::FetchSnapshot(it) => {
                it.topics.iter().flat_map(|it| &it.partitions).any(|it| it.error_code == 0)
            }
            _ => false,
        }
}

/// Why this node cannot follow the leader that a Fetch response names. `broker` is its id if it is no controller.
fn wrong_leader(response: &Response, epoch: LeaderEpoch, broker: Option<NodeId>) -> Option<String> {
    let Response::Fetch(response) = response else { return None };
    let told = &response.responses.first()?.partitions.first()?.current_leader;
    let leader = told.leader_id.0;
    let led = told.leader_epoch;
    if broker == Some(NodeId(leader)) {
        return Some(format!(
            "controller {leader} leads, but {leader} is the node.id of this broker. Each node needs its own node.id"
        ));
    }
    (leader >= 0 && led < epoch.0).then(|| {
        format!(
            "node {leader} leads epoch {led}, but this node has seen epoch {}. If the controllers' metadata was restored, \
             this node has newer metadata than they have: see repair-metadata.md",
            epoch.0
        )
    })
}

/// What a response refuses and why, if an operator has to know that.
fn refusal(response: &Response) -> Option<String> {
    let (operation, message) = match response {
        Response::AddRaftVoter(response) => ("Alter", Some(&response.error_message)),
        Response::RemoveRaftVoter(response) => ("Alter", Some(&response.error_message)),
        _ => ("ClusterAction", None),
    };
    match error_code(response) {
        0 => None,
        NOT_ALLOWED => Some(format!(
            "the requests of this node: its principal must be in super.users of that node, or have an ACL for \
             {operation} on the cluster"
        )),
        OTHER_CLUSTER => Some(
            "the requests of this node with INCONSISTENT_CLUSTER_ID: compare cluster.id in meta.properties of both nodes".to_owned(),
        ),
        code => {
            let message = message?.as_deref().unwrap_or_default();
            Some(format!("this node as a voter; it will ask again: error {code} {message:?}"))
        }
    }
}

/// The error of a whole response.
fn error_code(response: &Response) -> i16 {
    match response {
        Response::Vote(response) => response.error_code,
        Response::BeginQuorumEpoch(response) => response.error_code,
        Response::EndQuorumEpoch(response) => response.error_code,
        Response::Fetch(response) => response.error_code,
        Response::FetchSnapshot(response) => response.error_code,
        Response::DescribeQuorum(response) => response.error_code,
        Response::AddRaftVoter(response) => response.error_code,
        Response::RemoveRaftVoter(response) => response.error_code,
        Response::UpdateRaftVoter(response) => response.error_code,
        Response::ApiVersions { error, .. } => error.number(),
    }
}

async fn ask(link: &Link, request: Request, timeout: Duration) -> Result<Response, CallError> {
    Ok(match request {
        Request::Vote(request) => Response::Vote(link.call(&request, timeout).await?),
        Request::BeginQuorumEpoch(request) => {
            Response::BeginQuorumEpoch(link.call(&request, timeout).await?)
        }
        Request::EndQuorumEpoch(request) => {
            Response::EndQuorumEpoch(link.call(&request, timeout).await?)
        }
        Request::Fetch(request) => {
            Response::Fetch(link.call_with(|version| fetch_in(version, request), timeout).await?)
        }
        Request::FetchSnapshot(request) => {
            Response::FetchSnapshot(link.call(&request, timeout).await?)
        }
        Request::DescribeQuorum(request) => {
            Response::DescribeQuorum(link.call(&request, timeout).await?)
        }
        Request::AddRaftVoter(request) => {
            let build = |version| add_voter_in(version, request);
            Response::AddRaftVoter(link.call_with(build, timeout).await?)
        }
        Request::RemoveRaftVoter(request) => {
            Response::RemoveRaftVoter(link.call(&request, timeout).await?)
        }
        Request::UpdateRaftVoter(request) => {
            Response::UpdateRaftVoter(link.call(&request, timeout).await?)
        }
        Request::ApiVersions => {
            let kraft_version = link.supported_feature(KRAFT_VERSION, timeout).await?;
            Response::ApiVersions { error: Code::None, kraft_version }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_raft::messages::{
        AddRaftVoterResponse, FetchResponse, FetchedPartition, FetchedTopic,
    };

    #[test]
    fn a_refused_join_is_told_with_its_reason() {
        let join = |error_code| {
            let error_message = Some("not caught up".into());
            let response = AddRaftVoterResponse::default()
                .with_error_code(error_code)
                .with_error_message(error_message);
            refusal(&Response::AddRaftVoter(response))
        };
        let fetch = |error_code| {
            refusal(&Response::Fetch(FetchResponse::default().with_error_code(error_code)))
        };
        assert_eq!((join(0), fetch(7)), (None, None));
        assert!(join(7).unwrap().ends_with("error 7 \"not caught up\""));
        assert!(join(NOT_ALLOWED).unwrap().ends_with("Alter on the cluster"));
        assert!(fetch(NOT_ALLOWED).unwrap().ends_with("ClusterAction on the cluster"));
        assert!(fetch(OTHER_CLUSTER).unwrap().contains("cluster.id"));
    }

    #[test]
    fn a_leader_that_cannot_be_followed_is_named() {
        let named = |leader_id, leader_epoch| {
            let mut response = FetchResponse::default();
            response.responses.push(FetchedTopic::default());
            response.responses[0].partitions.push(FetchedPartition::default());
            let told = &mut response.responses[0].partitions[0].current_leader;
            told.leader_id.0 = leader_id;
            told.leader_epoch = leader_epoch;
            wrong_leader(&Response::Fetch(response), LeaderEpoch(5), Some(NodeId(4)))
        };
        assert_eq!([named(1, 5), named(1, 6), named(-1, 4)], [None, None, None]);
        assert!(named(1, 4).unwrap().contains("newer metadata"));
        assert!(named(4, 5).unwrap().contains("node.id"));
    }
}
