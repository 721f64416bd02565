//! Requests that are sent until the right broker answers, and the placement and content of any topic's first partition.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::Cluster;
use flowstone_batch::{Record, batches};
use flowstone_runtime::{now, sleep};
use flowstone_simulator::client::{Client, fetch_request, find_coordinator_request, reassignment};
use flowstone_simulator::records::records_of;
use flowstone_simulator::workload::code;
use flowstone_wire::ErrorCode;
use flowstone_wire::client::Request;
use flowstone_wire::messages::fetch_response::PartitionData;

/// Lines of `server.properties`: there is one coordinator of each kind.
pub const ONE_COORDINATOR: &str = "offsets.topic.num.partitions=1\n\
    transaction.state.log.num.partitions=1\n\
    share.coordinator.state.topic.num.partitions=1\n";
/// Longer than a broker waits for another one.
pub const LONG_PATIENCE: Duration = Duration::from_mins(1);

/// After these, a client waits or looks for another broker.
const RETRIED: [ErrorCode; 7] = [
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotCoordinator,
    ErrorCode::ConcurrentTransactions,
];

/// The records of all batches, without markers.
pub fn records_in(bytes: &bytes::Bytes) -> Vec<Record> {
    let data = batches(bytes).map(Result::unwrap).filter(|it| !it.1.attributes.is_control());
    data.flat_map(|(_, _, batch)| records_of(&bytes.slice_ref(batch))).collect()
}

impl Cluster {
    pub async fn connect(&self, broker: i32) -> Client {
        Client::connect(self.broker(broker).unwrap().1, LONG_PATIENCE).await.unwrap()
    }

    /// Asks one broker, once.
    pub async fn ask<R: Request>(&self, broker: i32, version: i16, request: &R) -> R::Response {
        self.connect(broker).await.ask(version, request).await.unwrap()
    }

    /// Asks the running brokers in turn, until one gives an answer that a client would not retry.
    pub async fn ask_any<R: Request>(
        &self,
        version: i16,
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        let end = now().after(LONG_PATIENCE);
        loop {
            let mut codes = Vec::new();
            for broker in
                self.last_brokers().iter().filter(|it| self.control.is_running(it.machine))
            {
                let response = self.ask(broker.id, version, request).await;
                match code(code_of(&response)) {
                    retried if RETRIED.contains(&retried) => codes.push(retried),
                    _ => return response,
                }
            }
            assert!(now() < end, "API {}: {codes:?}", R::KEY);
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// The same for a request that must succeed.
    pub async fn have_done<R: Request>(
        &self,
        version: i16,
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        let response = self.ask_any(version, request, &code_of).await;
        assert_eq!(code(code_of(&response)), ErrorCode::None, "API {}", R::KEY);
        response
    }

    /// The broker that coordinates the transactional id `a`.
    pub async fn transaction_coordinator(&self) -> i32 {
        let request = find_coordinator_request("a").with_key_type(1);
        self.have_done(3, &request, |it| it.error_code).await.node_id.0
    }

    /// Moves a partition to these brokers, and waits until all are in sync. The first one leads.
    pub async fn place(&self, topic: &str, brokers: &[i32]) {
        for replicas in [&brokers[..1], brokers] {
            let request = reassignment(topic, 0, Some(replicas.to_vec())).with_timeout_ms(1_000);
            self.have_done(0, &request, |it| it.responses[0].partitions[0].error_code).await;
            let is_done = async |it: &Self| {
                let (leader, in_sync) = it.led_of(topic).await;
                leader == brokers[0] && in_sync.len() == replicas.len()
            };
            self.until("it is placed", is_done).await;
        }
    }

    /// What a read_committed consumer gets from the leader, from offset 0 on.
    pub async fn fetch(&self, topic: &str) -> PartitionData {
        let request = fetch_request(topic, 0, 0).with_isolation_level(1);
        let fetched = self.have_done(4, &request, |it| it.responses[0].partitions[0].error_code);
        fetched.await.responses.remove(0).partitions.remove(0)
    }

    /// The records of that fetch.
    pub async fn read(&self, topic: &str) -> Vec<Record> {
        records_in(&self.fetch(topic).await.records.unwrap_or_default())
    }

    /// The offsets of those that have a key. The topic's first record has none.
    pub async fn keyed_offsets(&self, topic: &str) -> Vec<i64> {
        self.read(topic).await.iter().filter(|it| it.key.is_some()).map(|it| it.offset.0).collect()
    }

    /// Whether these bytes are in a segment of the broker's replica.
    pub fn stores(&self, broker: i32, topic: &str, wanted: &[u8]) -> bool {
        let directory = Path::new("/data").join(format!("{topic}-0"));
        let disk = self.control.image(self.node(broker).machine);
        disk.paths().iter().any(|path| {
            path.parent() == Some(&directory)
                && path.extension().is_some_and(|it| it == "log")
                && disk.read(path).windows(wanted.len()).any(|it| it == wanted)
        })
    }

    /// The files of a node.
    pub fn paths(&self, id: i32) -> impl Iterator<Item = PathBuf> + use<> {
        self.control.image(self.node(id).machine).paths().into_iter()
    }

    /// Waits until so many brokers have these bytes in a segment.
    pub async fn until_stored_by(&self, count: usize, topic: &str, wanted: &[u8]) {
        let what = format!("{count} brokers have {}", wanted.escape_ascii());
        let is_so =
            async |it: &Self| (4..=6).filter(|id| it.stores(*id, topic, wanted)).count() == count;
        self.until(&what, is_so).await;
    }

    pub fn crash(&self, broker: i32) {
        self.control.crash(self.broker(broker).unwrap().0.machine);
    }
}
