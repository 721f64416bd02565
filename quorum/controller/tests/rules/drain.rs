//! A drain is a state of the broker. It moves leaders, and changes no assignment.

use crate::common::{Cluster, config, nodes, topic};
use flowstone_controller::{
    ConfigChange, ConfigOp, ElectionType, ErrorKind, NewTopic, REPAIR_PENDING_KEY, Sender,
    alter_configs, replace_configs,
};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{NodeId, Uuid};
use std::time::Duration;

const MOMENT: Duration = Duration::from_millis(1);

fn set_drained(cluster: &mut Cluster, id: i32, op: ConfigOp) {
    let change = ConfigChange { key: Image::DRAINED.into(), op, value: Some("true".into()) };
    let request = [(ConfigResource::broker(NodeId(id)), vec![change])];
    let answers = cluster
        .decide(|it| alter_configs(it.image(), &request, false, &config(), Sender::OwnClient));
    assert_eq!(answers[0].1, Ok(()));
}

fn leaders(cluster: &Cluster, topic: Uuid, count: i32) -> Vec<i32> {
    (0..count).map(|index| cluster.led(topic, index).0).collect()
}

#[test]
fn a_drained_broker_hands_over_its_partitions_and_gets_the_same_ones_back() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let id = cluster.create(topic("t", &[&[1, 2], &[1, 3], &[2, 1]]));
    set_drained(&mut cluster, 1, ConfigOp::Set);
    cluster.pass(MOMENT);
    assert_eq!(leaders(&cluster, id, 3), [2, 3, 2]);

    let asked = [("t".to_owned(), vec![0])];
    let elected = cluster.decide(|it| {
        it.elect_leaders(ElectionType::Preferred, Some(&asked), Duration::from_secs(8))
    });
    assert_eq!(elected[0].1[0].1, Err(ErrorKind::ElectionNotNeeded.into()));
    cluster.pass(Duration::from_mins(6));
    assert_eq!(leaders(&cluster, id, 3), [2, 3, 2]);
    assert_eq!(*cluster.partition(id, 0).replicas, *nodes(&[1, 2]));

    let wide =
        cluster.create(NewTopic { partitions: 3, replication_factor: 3, ..topic("wide", &[]) });
    assert!(!leaders(&cluster, wide, 3).contains(&1));

    set_drained(&mut cluster, 1, ConfigOp::Delete);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(leaders(&cluster, id, 3), [1, 1, 2]);
    assert!(leaders(&cluster, wide, 3).contains(&1));
}

#[test]
fn a_drained_broker_leads_only_while_no_other_can() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let id = cluster.create(topic("t", &[&[2, 1, 3]]));
    set_drained(&mut cluster, 1, ConfigOp::Set);
    cluster.fence(2);
    assert_eq!(leaders(&cluster, id, 1), [3]);
    cluster.fence(3);
    cluster.pass(MOMENT);
    assert_eq!(leaders(&cluster, id, 1), [1]);
    assert!(cluster.controller.next_deadline() > cluster.now, "the controller rests");
    cluster.start(3);
    cluster.expand(id, 0, &[1, 3]);
    cluster.pass(MOMENT);
    assert_eq!(leaders(&cluster, id, 1), [3]);
}

#[test]
fn replacing_the_configs_of_brokers_ends_neither_a_drain_nor_a_repair() {
    let mut cluster = Cluster::new(&[1]);
    let one = ConfigResource::broker(NodeId(1));
    let all = ConfigResource::all_brokers();
    for (resource, key) in [(one, Image::DRAINED), (all, REPAIR_PENDING_KEY)] {
        let before = cluster.controller.image().configs.get(&resource).cloned().unwrap_or_default();
        for (name, value) in [(key, "true"), ("log.retention.ms", "5")] {
            let others = before.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
            let request =
                [(resource.clone(), others.chain([(name.into(), Some(value.into()))]).collect())];
            let answers = cluster.decide(|it| {
                replace_configs(it.image(), &request, false, &config(), Sender::Broker)
            });
            assert_eq!(answers[0].1, Ok(()));
        }
        assert_eq!(cluster.controller.image().config(&resource, key), Some("true"));
    }
}

#[test]
fn a_new_controller_completes_a_drain_of_several_rounds() {
    let mut cluster = Cluster::new(&[1, 2]);
    let id = cluster.create(topic("t", &vec![&[1, 2][..]; 1001]));
    set_drained(&mut cluster, 1, ConfigOp::Set);
    let mut cluster = Cluster::of(cluster.controller.image().clone());
    cluster.pass(MOMENT);
    cluster.pass(MOMENT);
    assert_eq!(leaders(&cluster, id, 1001), [2; 1001]);
}
