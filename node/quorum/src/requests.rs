//! Gives Raft the requests of other nodes, and returns its responses.
//!
//! While an effect waits for the disk, no response is sent, and the other nodes keep repeating
//! their requests. These would pile up in memory. So once the disk has hung for the request
//! timeout, Raft gets only the requests that announce a new leader, which this node's broker needs
//! to know.

use crate::quorum::MetadataQuorum;
use flowstone_raft::{Input, Request, Response, Token};
use flowstone_runtime::{deadline, local, now};
use flowstone_types::NodeId;

impl MetadataQuorum {
    /// Gives Raft a request that came in on `listener`. Returns `None` if this node stops, or its
    /// disk hangs.
    pub async fn request(&self, listener: &str, request: Request) -> Option<Response> {
        if let Request::AddRaftVoter(add) = &request
            && let Some(refusal) = self.refuse_as_voter(NodeId(add.voter_id))
        {
            return Some(Response::AddRaftVoter(refusal));
        }
        if self.is_blocked() && !self.names_new_leader(&request) {
            // Wait for the disk, and drop the request once its sender must have given up.
            deadline(now().after(2 * self.0.request_timeout), self.0.performed.notified()).await?;
        }
        let token = Token(self.0.next_token.get());
        self.0.next_token.set(token.0 + 1);
        let (answer, coming) = local::oneshot();
        self.0.answers.borrow_mut().insert(token, answer);
        self.tell(Input::Request { token, listener: listener.to_owned(), request });
        coming.await
    }

    /// Whether an effect has waited for the disk for as long as a request may take.
    fn is_blocked(&self) -> bool {
        let since = self.0.performing_since.get();
        since.is_some_and(|since| now().since(since) >= self.0.request_timeout)
    }

    fn names_new_leader(&self, request: &Request) -> bool {
        let Request::BeginQuorumEpoch(begin) = request else { return false };
        let raft = self.0.raft.borrow();
        let first_unknown = raft.epoch().0.saturating_add(i32::from(raft.leader().is_some()));
        let mut partitions = begin.topics.iter().flat_map(|topic| &topic.partitions);
        begin.cluster_id.as_ref().is_none_or(|id| *id == self.0.cluster_id)
            && partitions.any(|it| it.leader_epoch >= first_unknown)
    }

    pub(crate) fn answer(&self, token: Token, response: Response) {
        let waiting = self.0.answers.borrow_mut().remove(&token);
        // The connection may be gone.
        drop(waiting.expect("a request is answered once").send(response));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::active::tests::only_voter;
    use flowstone_raft::messages::{BeginPartition, BeginQuorumEpochRequest, BeginTopic};
    use flowstone_runtime::sim::World;
    use flowstone_runtime::{fs, sleep};
    use flowstone_store::{LogDir, Store, StoreConfig};
    use flowstone_types::{CLUSTER_METADATA, Uuid};
    use std::path::Path;
    use std::time::Duration;

    fn begin(leader_epoch: i32) -> Request {
        let partitions = vec![BeginPartition { leader_id: 2, leader_epoch, ..Default::default() }];
        let topic =
            BeginTopic { topic_name: CLUSTER_METADATA.into(), partitions, ..Default::default() };
        let request = BeginQuorumEpochRequest {
            cluster_id: None,
            voter_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        Request::BeginQuorumEpoch(request)
    }

    #[test]
    fn repeated_requests_do_not_pile_up_behind_a_disk_that_hangs() {
        let world = World::new(1);
        let machine = world.machine("controller");
        let control = world.control();
        world.boot(machine, 1, move |_| {
            let control = control.clone();
            async move {
                fs::create_dir_all(Path::new("/data")).await.unwrap();
                let dir = LogDir::open("/data", Uuid(1_000)).await.unwrap();
                let store = Store::new(StoreConfig::new(vec![dir.clone()]));
                let quorum = only_voter(&store, &dir).await;
                sleep(Duration::from_secs(1)).await;
                control.hang(machine, CLUSTER_METADATA);
                let ask = async |epoch| {
                    let response = quorum.request("CONTROLLER", begin(epoch));
                    assert!(
                        deadline(now().after(Duration::from_secs(1)), response).await.is_none()
                    );
                };
                for _ in 0..60 {
                    ask(10).await;
                }
                assert!(quorum.0.answers.borrow().len() <= 3);
                ask(20).await;
                assert!(quorum.leader().epoch.0 >= 20);
            }
        });
        let control = world.control();
        world.run(async move { control.ended(machine).await });
    }
}
