//! Sends Raft's requests to the other nodes.

use crate::quorum::MetadataQuorum;
use flowstone_links::{Address, CallError, Link};
use flowstone_raft::{Code, Destination, Failure, Input, Request, RequestId, Response};
use flowstone_runtime::{now, spawn};
use flowstone_types::Instant;
use std::time::Duration;
use tracing::warn;

/// CLUSTER_AUTHORIZATION_FAILED.
const NOT_ALLOWED: i16 = 31;
/// The pause between two warnings about that.
const TOLD_EVERY: Duration = Duration::from_secs(30);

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
        let (quorum, link) = (self.clone(), self.0.links.to(&address));
        self.0.asking.set(self.0.asking.get() + 1);
        spawn(async move {
            let response = ask(&link, request, quorum.0.request_timeout).await;
            if let Some(what) = response.as_ref().ok().and_then(refusal) {
                quorum.tell_of_refusal(&address, &what);
            }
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
                | CallError::Malformed { .. } => {
                    tracing::debug!("a request of the metadata quorum failed: {error}");
                    Failure::Disconnected
                }
            });
            quorum.0.asking.set(quorum.0.asking.get() - 1);
            quorum.tell(Input::Response { id, response });
        });
    }

    /// Warns that another node refuses this one.
    fn tell_of_refusal(&self, by: &Address, what: &str) {
        let told = self.0.refusal_told.get();
        if told != Instant::default() && now().since(told) < TOLD_EVERY {
            return;
        }
        self.0.refusal_told.set(now());
        warn!("{by} refuses {what}");
    }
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
        Request::Fetch(request) => Response::Fetch(link.call(&request, timeout).await?),
        Request::FetchSnapshot(request) => {
            Response::FetchSnapshot(link.call(&request, timeout).await?)
        }
        Request::DescribeQuorum(request) => {
            Response::DescribeQuorum(link.call(&request, timeout).await?)
        }
        Request::AddRaftVoter(request) => {
            Response::AddRaftVoter(link.call(&request, timeout).await?)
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
    use flowstone_raft::messages::{AddRaftVoterResponse, FetchResponse};

    #[test]
    fn a_refused_join_is_told_with_its_reason() {
        let join = |error_code| {
            let error_message = Some("not caught up".to_owned());
            let response = AddRaftVoterResponse { error_code, error_message, ..Default::default() };
            refusal(&Response::AddRaftVoter(response))
        };
        let fetch = |error_code| {
            refusal(&Response::Fetch(FetchResponse { error_code, ..Default::default() }))
        };
        assert_eq!((join(0), fetch(7)), (None, None));
        assert!(join(7).unwrap().ends_with("error 7 \"not caught up\""));
        assert!(join(NOT_ALLOWED).unwrap().ends_with("Alter on the cluster"));
        assert!(fetch(NOT_ALLOWED).unwrap().ends_with("ClusterAction on the cluster"));
    }
}
