//! `run --once` against a broker whose fetch responses come from a script. Its partition ends at offset 4.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use flowstone_backup::run::Options;
use flowstone_backup::{Action, Event, Host};
use flowstone_client::{Cluster, Connection, Error, Network, Socket, at_once};
use flowstone_types::Instant;
use flowstone_wire::messages::api_versions_response::ApiVersion;
use flowstone_wire::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use flowstone_wire::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use flowstone_wire::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use flowstone_wire::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use flowstone_wire::messages::{
    ApiVersionsResponse, DescribeConfigsResponse, DescribeQuorumResponse, FetchResponse,
    ListGroupsResponse, ListOffsetsResponse, MetadataResponse,
};
use flowstone_wire::{Api, RequestBody, ResponseBody, string, topic_name};

use crate::common::{FIRST, Memory, log};

type Configs = &'static [(&'static str, &'static str)];

struct Broker {
    configs: Configs,
    /// The high watermark and the batches of each response. Later responses are empty.
    fetches: RefCell<VecDeque<(i64, Vec<u8>)>>,
    now: Cell<Instant>,
}

impl Broker {
    fn answer(&self, request: &RequestBody) -> ResponseBody {
        match request {
            RequestBody::ApiVersions(_) => {
                let version = |api: &Api| {
                    ApiVersion::default()
                        .with_api_key(*api as i16)
                        .with_max_version(api.row().highest)
                };
                ApiVersionsResponse::default()
                    .with_api_keys(Api::ALL.iter().map(version).collect())
                    .into()
            }
            RequestBody::Metadata(_) => {
                let topic = MetadataResponseTopic::default()
                    .with_name(Some(topic_name("t")))
                    .with_partitions(vec![MetadataResponsePartition::default()]);
                MetadataResponse::default()
                    .with_brokers(vec![MetadataResponseBroker::default()])
                    .with_topics(vec![topic])
                    .into()
            }
            RequestBody::DescribeConfigs(_) => {
                let configs = self.configs.iter().map(|(key, value)| {
                    DescribeConfigsResourceResult::default()
                        .with_name(string(*key))
                        .with_value(Some(string(*value)))
                });
                let result = DescribeConfigsResult::default()
                    .with_resource_name(string("t"))
                    .with_configs(configs.collect());
                DescribeConfigsResponse::default().with_results(vec![result]).into()
            }
            RequestBody::DescribeQuorum(_) => DescribeQuorumResponse::default().into(),
            RequestBody::ListGroups(_) => ListGroupsResponse::default().into(),
            RequestBody::ListOffsets(_) => {
                let end = ListOffsetsPartitionResponse::default().with_offset(4);
                let topic = ListOffsetsTopicResponse::default()
                    .with_name(topic_name("t"))
                    .with_partitions(vec![end]);
                ListOffsetsResponse::default().with_topics(vec![topic]).into()
            }
            RequestBody::Fetch(fetch) => {
                assert!(
                    fetch.min_bytes > 0 && fetch.max_wait_ms > 0,
                    "it waits for records that exist"
                );
                // A fetch of one byte only compares the last batch.
                let next = (fetch.max_bytes > 1).then(|| self.fetches.borrow_mut().pop_front());
                let (end, batches) = next.flatten().unwrap_or((4, Vec::new()));
                let data = PartitionData::default()
                    .with_high_watermark(end)
                    .with_records(Some(batches.into()));
                FetchResponse::default()
                    .with_responses(vec![
                        FetchableTopicResponse::default().with_partitions(vec![data]),
                    ])
                    .into()
            }
            other => panic!("{other:?}"),
        }
    }
}

impl Socket for &Broker {
    async fn send(&self, frame: Bytes) -> Result<(), String> {
        self.exchange(frame).await.map(drop)
    }

    fn exchange(&self, frame: Bytes) -> impl Future<Output = Result<Bytes, String>> {
        let request = flowstone_wire::decode(frame.slice(4..)).unwrap();
        let mut parts = Vec::new();
        request.header.reply_to().encode(&self.answer(&request.body), &mut parts).unwrap();
        ready(Ok(Bytes::from(parts.concat()).slice(4..)))
    }
}

impl Network for &Broker {
    type Socket = Self;

    async fn connect(&self, address: &str, _: Duration) -> Result<Connection<Self>, Error> {
        let software = flowstone_client::Software { name: "test", version: "1" };
        Connection::new(*self, address, "test", software).await
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.now.update(|now| now.after(duration));
        ready(())
    }

    fn now(&self) -> Instant {
        self.now.get()
    }
}

impl Host for Broker {
    fn wall_clock(&self) -> i64 {
        0
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn report(&self, _: Event) {}
}

/// Whether the command succeeds, and how many records the backup has.
fn once(configs: Configs, fetches: &[(i64, Vec<u8>)]) -> (bool, u64) {
    once_to(&Memory::default(), configs, fetches)
}

fn once_to(store: &Memory, configs: Configs, fetches: &[(i64, Vec<u8>)]) -> (bool, u64) {
    let broker = Broker {
        configs,
        fetches: RefCell::new(fetches.to_vec().into()),
        now: Cell::new(Instant(0)),
    };
    let cluster = Cluster::new(&broker, "b:1", Duration::from_secs(1)).unwrap();
    let options =
        Options { once: true, no_acls: true, interval: Duration::MAX, ..Options::default() };
    let succeeds = at_once(options.run(cluster, store.writer().unwrap(), &broker)).is_ok();
    let manifest = store.manifest().unwrap();
    assert_eq!(manifest.topics[&1].id, "00000000-0000-0000-0000-000000000000", "as in version 1");
    let partition = manifest.partition(FIRST);
    assert_eq!([partition.is_complete(), partition.caught_up.is_some()], [succeeds; 2]);
    (succeeds, manifest.topics[&1].sum().records)
}

#[test]
fn a_run_without_merges_needs_no_deletions() {
    let store = Memory::default();
    for _ in 0..3 {
        at_once(store.writer().unwrap().commit(0)).unwrap();
    }
    let store = Memory { refused: Some(Action::Delete), ..store };
    assert_eq!(once_to(&store, &[], &[(4, log(0..4))]), (true, 4));
}

#[test]
fn manifests_that_cannot_be_deleted_do_not_slow_the_next_one() {
    let store = Memory { refused: Some(Action::Delete), ..Memory::default() };
    let mut writer = store.writer().unwrap();
    let times = [(); 40].map(|()| {
        drop(at_once(writer.commit(0)));
        store.now_ms.take()
    });
    assert_eq!((times[39], at_once(store.archive().newest())), (times[9], Ok(40)));
}

#[test]
fn an_empty_response_does_not_end_a_partition() {
    assert_eq!(once(&[], &[]), (false, 0));
    assert_eq!(once(&[], &[(4, Vec::new()), (4, log(0..4))]), (true, 4));
}

#[test]
fn the_low_high_watermark_of_a_new_leader_does_not_end_a_partition() {
    assert_eq!(once(&[], &[(2, log(0..2)), (4, log(2..4))]), (true, 4));
}

#[test]
fn only_a_compacted_log_of_kafka_3_may_lack_its_last_batch() {
    const BOTH: Configs = &[("cleanup.policy", "compact"), ("message.format.version", "3.0-IV1")];
    const TIERED: Configs = &[BOTH[0], BOTH[1], ("remote.storage.enable", "true")];
    for (configs, succeeds) in
        [(BOTH, true), (TIERED, false), (&BOTH[..1], false), (&BOTH[1..], false)]
    {
        assert_eq!(once(configs, &[(4, log(0..2))]), (succeeds, 2));
    }
}
