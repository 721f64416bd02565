//! Consumer groups (KIP-848): the order of their tombstones, and regular expressions under ACLs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::ONE_COORDINATOR;
use flowstone_runtime::sleep;
use flowstone_simulator::client::acl_request;
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_simulator::workload::code;
use flowstone_types::{AclOperation, AclPermission, CONSUMER_OFFSETS};
use flowstone_wire::messages::consumer_group_describe_response::{Assignment, DescribedGroup};
use flowstone_wire::messages::consumer_group_heartbeat_request::TopicPartitions;
use flowstone_wire::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, GroupId,
};
use flowstone_wire::{ErrorCode, Uuid, string};

/// A member of the group `g`, as its next heartbeat.
struct Consumer(ConsumerGroupHeartbeatRequest);

impl Consumer {
    fn new(member: &str, regex: &str) -> Self {
        let join = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string("g")))
            .with_member_id(string(member))
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_regex(Some(string(regex)))
            .with_topic_partitions(Some(Vec::new()));
        Self(join)
    }

    /// Sends a heartbeat and takes the assignment. Returns the topics that it then owns.
    async fn beat(&mut self, cluster: &Cluster) -> Vec<Uuid> {
        let answer = cluster.have_done(1, &self.0, |it| it.error_code).await;
        self.0.member_epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            let owned = assignment.topic_partitions.into_iter().map(|it| {
                TopicPartitions::default().with_topic_id(it.topic_id).with_partitions(it.partitions)
            });
            self.0.topic_partitions = Some(owned.collect());
        }
        self.0.topic_partitions.iter().flatten().map(|it| it.topic_id).collect()
    }

    /// Sends heartbeats until it owns so many topics, and has confirmed that.
    async fn own(&mut self, cluster: &Cluster, topics: usize) {
        for _ in 0..40 {
            if self.beat(cluster).await.len() == topics {
                assert_eq!(self.beat(cluster).await.len(), topics);
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
        panic!("it does not get {topics} topics: {:?}", self.0);
    }

    async fn leave(self, cluster: &Cluster) {
        cluster.have_done(1, &self.0.with_member_epoch(-1), |it| it.error_code).await;
    }
}

async fn describe(cluster: &Cluster) -> DescribedGroup {
    let request =
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(string("g"))]);
    cluster.ask_any(0, &request, |it| it.groups[0].error_code).await.groups.remove(0)
}

/// The type of a key of the group `g` in `__consumer_offsets`, and its member or expression.
fn name_of(key: &[u8]) -> String {
    let entry = || String::from_utf8_lossy(&key[7..]);
    match key[1] {
        1 => "offset".into(),
        2 => "classic group".into(),
        3 => "group".into(),
        4 => "topics".into(),
        5 => format!("member {}", entry()),
        6 => "target epoch".into(),
        7 => format!("target {}", entry()),
        8 => format!("assignment {}", entry()),
        16 => format!("expression {}", entry()),
        other => panic!("a record of type {other}"),
    }
}

/// Kafka's `GroupMetadataManager` fails to load a member's tombstone before those of its assignments, and a group's
/// before that of its target epoch. A group that changes its type must end first.
#[test]
fn a_group_writes_its_tombstones_in_the_order_that_kafka_loads() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        cluster.until("there is a topic", async |it| it.create("u").await).await;
        cluster.store_offset(7).await; // That makes a classic group.
        let mut members = [Consumer::new("a", "t"), Consumer::new("b", "u")];
        for member in &mut members {
            member.own(&cluster, 1).await;
        }
        for member in members {
            member.leave(&cluster).await;
        }
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(string("g"))]);
        cluster.have_done(2, &delete, |it| it.results[0].error_code).await;

        let records = cluster.read(CONSUMER_OFFSETS).await;
        let log = records.iter().map(|it| (name_of(it.key.as_ref().unwrap()), it.value.is_some()));
        let log: Vec<_> = log.collect();
        assert_eq!(log[..2], [("offset".to_owned(), true), ("classic group".to_owned(), false)]);
        let ended: Vec<_> = log[2..].iter().filter(|it| !it.1).map(|it| it.0.as_str()).collect();
        let expected = [
            &["assignment a", "target a", "member a", "expression t"][..],
            &["assignment b", "target b", "member b", "expression u"],
            &["offset", "target epoch", "topics", "group"],
        ];
        assert_eq!(ended, expected.concat());
        let last: BTreeMap<_, _> = log.into_iter().collect();
        assert!(last.values().all(|has_value| !has_value), "{last:?}");
    });
}

/// As in Kafka, the member keeps the topic until the expression is resolved again. The group is not described meanwhile.
#[test]
fn a_regular_expression_loses_a_topic_that_may_no_longer_be_described() {
    let acls = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
        allow.everyone.if.no.acl.found=true\n";
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR, acls];
    // A controller that has not loaded the ACLs serves only super users. On the brokers, the client is none.
    let nodes = "super.users=User:ANONYMOUS\n";
    Cluster::with_controller_properties(&properties, nodes, async |cluster| {
        let names = |assignment: &Assignment| {
            let topics = assignment.topic_partitions.iter();
            let mut names: Vec<_> = topics.map(|it| it.topic_name.to_string()).collect();
            names.sort();
            names
        };
        cluster.until("there is a topic", async |it| it.create("trade").await).await;
        cluster.until("it has a coordinator", async |it| it.coordinator().await.is_some()).await;
        let mut member = Consumer::new("a", "t.*");
        member.own(&cluster, 2).await;
        assert_eq!(names(&describe(&cluster).await.members[0].assignment), ["t", "trade"]);

        let request =
            acl_request("ANONYMOUS", AclPermission::Deny, AclOperation::Describe, "trade");
        cluster.have_done(2, &request, |it| it.results[0].error_code).await;
        cluster.until("it is denied", async |it| describe(it).await.error_code != 0).await;
        let refused = describe(&cluster).await;
        assert_eq!(code(refused.error_code), ErrorCode::TopicAuthorizationFailed);
        assert!(!format!("{refused:?}").contains("trade"), "{refused:?}");

        member.own(&cluster, 1).await;
        let group = describe(&cluster).await;
        assert_eq!(code(group.error_code), ErrorCode::None);
        let described = &group.members[0];
        assert_eq!(names(&described.assignment), ["t"]);
        assert_eq!(names(&described.target_assignment), ["t"]);
        assert!(!format!("{group:?}").contains("trade"), "{group:?}");
        let allowed = described.assignment.topic_partitions[0].topic_id;
        assert_eq!(member.beat(&cluster).await, [allowed]);
    });
}
