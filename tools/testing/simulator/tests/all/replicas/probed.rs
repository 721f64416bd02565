//! A controller and brokers 2 to 4, without a witness. Broker 2 leads all partitions, and the tests look into the brokers' shards.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker::Probe;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{Buffer, Connection, sleep};
use flowstone_simulator::client::{CLIENT_ID, Client, create_on_request, produce_request};
use flowstone_simulator::scenarios::cluster::{Member, members_with};
use flowstone_wire::ErrorCode;
use flowstone_wire::client::{Request, encode};

use super::producer::offset_of;

pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const PRODUCE_VERSION: i16 = 9;

pub struct Probed {
    pub control: Control,
    pub members: Vec<Member>,
    /// The address and the machine of broker 2.
    pub leader: SocketAddr,
    pub machine: MachineId,
    pub probes: Rc<RefCell<Vec<Probe>>>,
}

impl Probed {
    /// Plays `story` with so many MiB on each node. `shards` has a count for each node that runs.
    pub fn with<T: 'static>(
        seed: u64,
        properties: &str,
        (shards, mib): (&[usize], u64),
        story: impl AsyncFnOnce(Rc<Self>) -> T + 'static,
    ) -> T {
        let world = World::new(seed);
        let counts = RefCell::new(shards.iter());
        let mut members = members_with(&world, 1, false, properties, || {
            *counts.borrow_mut().next().unwrap_or(&1)
        });
        members.truncate(shards.len());
        let control = world.control();
        let leader = members[1].address(&world);
        let machine = members[1].machine;
        let cluster = Rc::new(Self { control, members, leader, machine, probes: Rc::default() });
        let has_two_disks = properties.contains("/second");
        world.run(async move {
            for member in &cluster.members {
                if has_two_disks {
                    member.format_others(&cluster.control, &["/second"]).await;
                }
                member.format(&cluster.control).await;
                let probes = Rc::clone(&cluster.probes);
                let is_broker = member.is_broker();
                let started = move |probe| probes.borrow_mut().extend(is_broker.then_some(probe));
                member.boot_probed(&cluster.control, mib << 20, Rc::new(started));
            }
            sleep(Duration::from_secs(4)).await;
            story(cluster).await
        })
    }

    pub async fn connect(&self) -> Client {
        Client::connect(self.leader, TIMEOUT).await.unwrap()
    }

    pub async fn create(&self, name: &str, partitions: i32, brokers: &[i32]) -> Client {
        let request = create_on_request(name, partitions, brokers, &[]);
        let mut client = self.connect().await;
        assert_eq!(client.ask(5, &request).await.unwrap().topics[0].error_code, 0);
        client
    }

    /// Sends a batch on a new connection. Returns its offset.
    pub async fn send(&self, topic: &str, partition: i32, batch: Bytes) -> Result<i64, ErrorCode> {
        let request = produce_request(topic, partition, batch);
        offset_of(&self.connect().await.ask(PRODUCE_VERSION, &request).await.unwrap())
    }

    pub fn sum(&self, of_shard: impl Fn(&Probe) -> u64) -> u64 {
        self.probes.borrow().iter().map(of_shard).sum()
    }

    /// The size of each partition's ISR, and whether that has ever changed.
    pub fn isrs(&self, topic: &str) -> Vec<(usize, bool)> {
        let (image, _) = self.probes.borrow()[0].image().unwrap();
        let partitions = image.topics.named(topic).unwrap().partitions();
        partitions.map(|(_, it)| (it.isr.len(), it.partition_epoch > 0)).collect()
    }
}

/// A request as it is sent.
pub fn frame(version: i16, request: &impl Request) -> Bytes {
    encode(request, version, 0, Some(CLIENT_ID)).unwrap()
}

pub async fn receive(connection: &Connection, bytes: usize) -> Bytes {
    let (received, buffer) = connection.recv_exact(Buffer::with_capacity(bytes), bytes).await;
    received.expect("a client is never disconnected");
    buffer.freeze()
}

pub async fn receive_length(connection: &Connection) -> usize {
    i32::from_be_bytes(receive(connection, 4).await[..].try_into().unwrap()) as usize
}
