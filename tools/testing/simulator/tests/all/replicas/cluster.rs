//! Three controllers and three brokers with one topic, and what the tests ask of them.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchBuilder;
use flowstone_metadata::ResourceKind;
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{now, sleep, wall_clock};
use flowstone_simulator::client::{
    Client, alteration, commit_request, create_request, find_coordinator_request, metadata_request,
    produce_error, produce_request, reassignment,
};
use flowstone_simulator::daemon_log::traced;
use flowstone_simulator::scenarios::cluster::{Member, SHORT_SESSIONS, members_with};
use flowstone_simulator::workload::code;
use flowstone_types::Offset;
use flowstone_wire::client::Request;
use flowstone_wire::messages::{GroupId, MetadataRequest, OffsetFetchRequest};
use flowstone_wire::{ErrorCode, string};

/// How long one waits for an answer.
pub const PATIENCE: Duration = Duration::from_secs(3);
pub const CONTROLLERS: &[i32] = &[1, 2, 3];
/// Nothing here takes as long.
const AT_LAST: Duration = Duration::from_secs(30);

pub struct Cluster {
    pub control: Control,
    pub members: Vec<Member>,
    pub addresses: Vec<SocketAddr>,
    /// Broker 4 on another machine, with an empty disk. It does not run.
    pub double: Member,
}

fn last_three(members: &[Member]) -> &[Member] {
    &members[members.len().saturating_sub(3)..]
}

impl Cluster {
    /// Plays `story` with three controllers and three brokers. There is a topic with three replicas, and a record in it.
    pub fn with(story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        Self::with_properties(&[SHORT_SESSIONS], story);
    }

    /// The same with other lines in `server.properties` than those for short sessions.
    pub fn with_properties(properties: &[&str], story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        Self::with_controller_properties(properties, "", story);
    }

    /// The same with more lines for the controllers alone.
    pub fn with_controller_properties(
        properties: &[&str],
        more: &str,
        story: impl AsyncFnOnce(Rc<Self>) + 'static,
    ) {
        let world = World::new(1);
        let mut members = members_with(&world, 3, false, &properties.concat(), || 1);
        for controller in &mut members[..3] {
            *controller = controller.configured(more);
        }
        Self::play(&world, members, story);
    }

    /// The same with six nodes, each of which is a controller and a broker.
    pub fn combined(properties: &[&str], story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let world = World::new(1);
        Self::play(&world, members_with(&world, 6, true, &properties.concat(), || 1), story);
    }

    /// The same with four brokers. The first one is also the only controller.
    pub fn with_one_voter(properties: &[&str], story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let world = World::new(1);
        let mut members = members_with(&world, 1, false, &properties.concat(), || 1);
        let voter = &mut members[0];
        let listeners =
            format!("PLAINTEXT://{},{}", voter.address(&world), voter.property("listeners"));
        *voter =
            voter.configured(&format!("process.roles=broker,controller\nlisteners={listeners}\n"));
        Self::play(&world, members, story);
    }

    /// The same with one node, and one replica.
    pub fn alone(properties: &[&str], story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let world = World::new(1);
        Self::play(&world, members_with(&world, 1, true, &properties.concat(), || 2), story);
    }

    /// The last three nodes, or the only one.
    pub fn last_brokers(&self) -> &[Member] {
        last_three(&self.members)
    }

    fn play(world: &World, members: Vec<Member>, story: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let double = last_three(&members)[0].replaced_by(world, world.machine("double"));
        let addresses = members.iter().map(|member| member.address(world)).collect();
        let cluster = Rc::new(Self { control: world.control(), members, addresses, double });
        let play = async move {
            for member in cluster.members.iter().chain([&cluster.double]) {
                member.format(&cluster.control).await;
            }
            for member in &cluster.members {
                member.boot(&cluster.control);
            }
            cluster.until("there is a topic", async |it| it.create("t").await).await;
            cluster.until("it takes a record", async |it| it.produce(10).await).await;
            let replicas = cluster.last_brokers().len();
            cluster.until("all are in sync", async |it| it.led().await.1.len() == replicas).await;
            story(cluster).await;
        };
        traced(world.control(), || world.run(play));
    }

    pub async fn until(&self, what: &str, is_so: impl AsyncFn(&Self) -> bool) {
        let end = now().after(AT_LAST);
        while !is_so(self).await {
            assert!(now() < end, "{what}: not in time");
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn broker(&self, id: i32) -> Option<(&Member, SocketAddr)> {
        let found = self.members.iter().position(|member| member.id == id)?;
        Some((&self.members[found], self.addresses[found]))
    }

    /// Asks the last broker once. `None` if it does not answer.
    pub async fn ask_last<R: Request>(&self, version: i16, request: &R) -> Option<R::Response> {
        Client::connect(*self.addresses.last()?, PATIENCE)
            .await
            .ok()?
            .ask(version, request)
            .await
            .ok()
    }

    pub async fn create(&self, name: &str) -> bool {
        let replicas = self.last_brokers().len() as i16;
        let request = create_request(name, 1, replicas, &[]).with_timeout_ms(1_000);
        let code = self.ask_last(5, &request).await.map(|it| code(it.topics[0].error_code));
        matches!(code, Some(ErrorCode::None | ErrorCode::TopicAlreadyExists))
    }

    /// The leader and the ISR, as the last broker knows them.
    pub async fn led(&self) -> (i32, Vec<i32>) {
        self.led_of("t").await
    }

    /// The same for the first partition of any topic.
    pub async fn led_of(&self, topic: &str) -> (i32, Vec<i32>) {
        let response = self.ask_last(8, &metadata_request(topic)).await;
        let Some(partition) = response.as_ref().and_then(|it| it.topics[0].partitions.first())
        else {
            return (-1, Vec::new());
        };
        (partition.leader_id.0, partition.isr_nodes.iter().map(|node| node.0).collect())
    }

    /// The brokers that are not fenced, as the last broker knows them.
    pub async fn brokers(&self) -> Vec<i32> {
        let response = self.ask_last(8, &MetadataRequest::default()).await;
        response.iter().flat_map(|it| &it.brokers).map(|broker| broker.node_id.0).collect()
    }

    /// Assigns the partition to these brokers. Returns whether that is done.
    pub async fn assign(&self, brokers: &[i32]) -> bool {
        let request = reassignment("t", 0, Some(brokers.to_vec())).with_timeout_ms(1_000);
        let Some(response) = self.ask_last(0, &request).await else { return false };
        response.error_code == 0 && response.responses[0].partitions[0].error_code == 0
    }

    /// Which member coordinates the group.
    pub async fn coordinator(&self) -> Option<usize> {
        let response = self.ask_last(3, &find_coordinator_request("g")).await?;
        self.members.iter().position(|member| member.id == response.node_id.0)
    }

    /// Waits until the group has a coordinator, which has stored this offset. Returns which member that is.
    pub async fn store_offset(&self, offset: i64) -> usize {
        self.until("it has a coordinator", async |it| it.coordinator().await.is_some()).await;
        let at = self.coordinator().await.unwrap();
        let commit = async || self.commit(self.addresses[at], offset).await;
        self.until("it is stored", async |_| commit().await == Some(ErrorCode::None)).await;
        at
    }

    /// Sets a config of the topic (resource 2), of all brokers (4) or of the group (32).
    pub async fn configure(&self, resource: i8, key: &str, value: &str) -> bool {
        let resource = match resource {
            2 => (ResourceKind::Topic, "t"),
            32 => (ResourceKind::Group, "g"),
            _ => (ResourceKind::Broker, ""),
        };
        self.ask_last(0, &alteration(resource, key, Some(value)))
            .await
            .is_some_and(|response| response.responses[0].error_code == 0)
    }

    /// Commits an offset of a group at this broker.
    pub async fn commit(&self, address: SocketAddr, offset: i64) -> Option<ErrorCode> {
        let mut client = Client::connect(address, Duration::from_secs(10)).await.ok()?;
        let response = client.ask(8, &commit_request("g", "t", 0, offset)).await.ok()?;
        ErrorCode::from_number(response.topics[0].partitions[0].error_code)
    }

    /// The offset that this broker gives for the group.
    pub async fn committed(&self, address: SocketAddr) -> Option<i64> {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(string("g")));
        let mut client = Client::connect(address, Duration::from_secs(10)).await.ok()?;
        let response = client.ask(5, &request.with_topics(None)).await.ok()?;
        Some(response.topics.first()?.partitions[0].committed_offset)
    }

    /// Whether the leader acknowledges a record of so many bytes for all in-sync replicas.
    pub async fn produce(&self, bytes: usize) -> bool {
        let Some((_, leader)) = self.broker(self.led().await.0) else { return false };
        self.produce_with(leader, bytes, -1).await == Some(ErrorCode::None)
    }

    pub async fn produce_with(&self, to: SocketAddr, bytes: usize, acks: i16) -> Option<ErrorCode> {
        self.produce_record(to, None, Some(&vec![7; bytes]), acks).await
    }

    pub async fn produce_record(
        &self,
        address: SocketAddr,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        acks: i16,
    ) -> Option<ErrorCode> {
        let mut builder = BatchBuilder::new(Offset::ZERO);
        builder.push(wall_clock(), key, value, &[]);
        let request =
            produce_request("t", 0, builder.build()).with_acks(acks).with_timeout_ms(1_000);
        let mut client = Client::connect(address, PATIENCE).await.ok()?;
        ErrorCode::from_number(produce_error(&client.ask(8, &request).await.ok()?))
    }
}
