//! The controller and one follower are lost. The leader refuses `acks=all`, and sends only those producers to other brokers.

use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::World;
use flowstone_runtime::sleep;
use flowstone_types::NodeId;
use flowstone_wire::ErrorCode;

use super::writer::Writer;
use super::{Cluster, DEFAULTS};
use crate::client::{Client, metadata_request, one_record, produce_request};
use crate::scenarios::cluster::member::{Layout, Member};
use crate::scenarios::cluster::operator::Operator;
use crate::workload::TOPIC;

/// Longer than a session, and the patience for a follower.
const LOST_FOR: Duration = Duration::from_secs(12);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Plays it.
pub fn play(world: &World) {
    let layout = Layout { controllers: 1, combined: false, dynamic: false, has_spares: false };
    let properties = format!("{DEFAULTS}default.replication.factor=3\n");
    let members: Rc<[Member]> = layout.members(world, &properties, || 2).into();
    let operator = Operator::new(world.control(), Rc::clone(&members), false);
    let cluster = Cluster { control: world.control(), members };
    let desk = world.machine("clients");
    world.run(async move {
        let control = &cluster.control;
        let writer = Rc::new(Writer::new(-1, cluster.start(&operator).await));
        control.spawn_on(desk, Rc::clone(&writer).run());
        writer.stop().await;
        let (_, told) = cluster.partition().expect("it was created");
        for lost in [NodeId(1), told.replicas[2]] {
            control.crash(cluster.member(lost).machine);
        }
        sleep(LOST_FOR).await;
        for (acks, code, leader) in
            [(1, ErrorCode::None, told.leader), (-1, ErrorCode::NotLeaderOrFollower, NodeId::NONE)]
        {
            let address = cluster.member(told.leader).address(control);
            let mut client = Client::connect(address, TIMEOUT).await.expect("the leader runs");
            let produce = produce_request(TOPIC, 0, one_record(b"value")).with_acks(acks);
            let response = client.ask(9, &produce).await.expect("the leader answers");
            assert_eq!(response.responses[0].partition_responses[0].error_code, code as i16);
            assert_eq!(ask_leader(&mut client).await, leader, "with acks={acks}");
        }
    });
}

async fn ask_leader(client: &mut Client) -> NodeId {
    let response = client.ask(8, &metadata_request(TOPIC)).await.expect("the leader answers");
    NodeId(response.topics[0].partitions[0].leader_id.0)
}
