//! Nodes that answer and do not work, and voters that have lost their disks.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_runtime::sim::DiskFaults;
use flowstone_runtime::{connect, now, sleep};
use flowstone_simulator::client::{Client, one_record, produce_error, produce_request};
use flowstone_simulator::scenarios::cluster::Member;
use flowstone_types::CLUSTER_METADATA;
use flowstone_wire::client::encode;
use flowstone_wire::messages::describe_quorum_request::{PartitionData, TopicData};
use flowstone_wire::messages::{DescribeLogDirsRequest, DescribeQuorumRequest};
use flowstone_wire::symptoms::{Kind, Symptoms};
use flowstone_wire::topic_name;

/// Kafka's defaults.
pub const TIMEOUTS: &str = "broker.heartbeat.interval.ms=2000\nbroker.session.timeout.ms=9000\nreplica.lag.time.max.ms=30000\n";
/// A part of the `client.id` with which a node fetches the metadata log.
const METADATA_FETCHES: &str = "raft-client-";

/// Each request to it takes so long.
pub fn slow_drive(time: Duration) -> DiskFaults {
    DiskFaults { latency: (time, time), sync_latency: (time, time), ..DiskFaults::default() }
}

impl Cluster {
    pub fn node(&self, id: i32) -> &Member {
        &self.members[id as usize - 1]
    }

    /// The active controller, as the last broker knows it.
    pub async fn controller(&self) -> Option<i32> {
        let topic = TopicData::default()
            .with_topic_name(topic_name(CLUSTER_METADATA))
            .with_partitions(vec![PartitionData::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
        let response = self.ask_last(1, &request).await?;
        let partition = response.topics.first()?.partitions.first()?;
        (partition.error_code == 0).then_some(partition.leader_id.0)
    }

    pub async fn symptoms(&self, broker: i32) -> Symptoms {
        let request = Symptoms::ask(DescribeLogDirsRequest::default());
        Symptoms::of(&self.ask(broker, 4, &request).await).unwrap()
    }

    pub async fn takes_record(&self, topic: &str) -> bool {
        let Some((_, leader)) = self.broker(self.led_of(topic).await.0) else { return false };
        let request = produce_request(topic, 0, one_record(b"value"));
        let Ok(mut client) = Client::connect(leader, PATIENCE).await else { return false };
        let response = client.ask(8, &request.with_timeout_ms(500)).await;
        response.is_ok_and(|it| produce_error(&it) == 0)
    }

    fn freeze_disk(&self, id: i32) {
        let stuck_for = Duration::from_hours(1);
        let faults = DiskFaults { stuck: 1.0, stuck_for, ..DiskFaults::default() };
        self.control.set_disk_faults(self.node(id).machine, faults);
    }

    /// Each operation on the disk of a node takes so long.
    pub fn set_latency(&self, id: i32, time: Duration) {
        self.control.set_disk_faults(self.node(id).machine, slow_drive(time));
    }

    /// Cuts or heals the direction from each of `these` nodes to each of `those`.
    pub fn set_cut(&self, these: &[i32], those: &[i32], is_cut: bool) {
        for (from, to) in these.iter().flat_map(|one| those.iter().map(move |it| (one, it))) {
            let [from, to] = [from, to].map(|id| self.node(*id).machine);
            if is_cut { self.control.cut(from, to) } else { self.control.heal(from, to) }
        }
    }

    /// The same for both directions.
    pub fn set_links(&self, these: &[i32], those: &[i32], are_cut: bool) {
        self.set_cut(these, those, are_cut);
        self.set_cut(those, these, are_cut);
    }

    /// The same between one node and all others.
    pub fn set_isolated(&self, id: i32, is_isolated: bool) {
        self.set_links(&[id], &(1..=6).filter(|it| *it != id).collect::<Vec<_>>(), is_isolated);
    }

    /// The fetches of the metadata log by a broker stop.
    pub fn delay_metadata(&self, id: i32) {
        for controller in &self.members[..3] {
            self.control.delay(self.node(id).machine, controller.machine, METADATA_FETCHES);
        }
    }

    /// Starts stopped voters on empty disks. They get beyond the epoch and the log that their quorum had.
    pub async fn start_anew(&self, ids: &[i32]) {
        let voters: Vec<_> = ids.iter().map(|id| self.node(*id).without_history()).collect();
        for voter in &voters {
            voter.replace_disk(&self.control).await;
            voter.boot(&self.control);
        }
        sleep(Duration::from_secs(20)).await;
        for voter in voters.iter().cycle().take(6) {
            voter.stop(&self.control).await;
            voter.boot(&self.control);
            sleep(Duration::from_secs(4)).await;
        }
    }

    /// Without the zeros after the last batch, which a node removes when it closes the log.
    pub fn metadata_log(&self, id: i32) -> Vec<u8> {
        let path = Path::new("/data/__cluster_metadata-0/00000000000000000000.log");
        let mut bytes = self.control.image(self.node(id).machine).read(path);
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1);
        bytes
    }
}

#[test]
fn an_active_controller_whose_disk_hangs_resigns() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        let first = cluster.controller().await.unwrap();
        cluster.freeze_disk(first);
        let is_replaced = async |it: &Cluster| it.controller().await.is_some_and(|id| id != first);
        cluster.until("another controller is active", is_replaced).await;
        assert_eq!(cluster.brokers().await.len(), 3);
        assert!(cluster.create("u").await);
    });
}

#[test]
fn a_leader_stays_on_a_hanging_disk_until_its_producer_with_acks_0_disconnects() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        let leader = cluster.led().await.0;
        let client = connect(cluster.broker(leader).unwrap().1).await.unwrap();
        let request = produce_request("t", 0, one_record(b"value")).with_acks(0);
        client.send(vec![encode(&request, 8, 0, None).unwrap()]).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        cluster.freeze_disk(leader);
        assert!(!cluster.produce(10).await);
        sleep(Duration::from_secs(4)).await;
        assert!(!cluster.produce(10).await);
        drop(client);
        cluster.until("another broker takes a record", async |it| it.produce(10).await).await;
    });
}

/// Other nodes connect again after each timeout.
#[test]
fn a_voter_whose_disk_hangs_keeps_no_connection_that_its_peer_has_closed() {
    /// A controller resigns, and cannot store its successor's epoch. Without a third voter it stays, and commits nothing.
    async fn hang(cluster: Rc<Cluster>, has_third_voter: bool) {
        let id = cluster.controller().await.unwrap();
        let control = &cluster.control;
        if !has_third_voter {
            control.crash(cluster.node(id % 3 + 1).machine);
        }
        control.hang(cluster.node(id).machine, CLUSTER_METADATA);
        sleep(Duration::from_mins(2)).await;
        let (_, connections) = control.open_handles(cluster.node(id).machine);
        assert!(connections <= 20, "{connections} connections");
    }
    Cluster::with_properties(&[TIMEOUTS], |cluster| hang(cluster, true));
    Cluster::with_properties(&[TIMEOUTS], |cluster| hang(cluster, false));
}

/// Nothing writes to the disk, so only the new logs show that it hangs.
#[test]
fn new_partitions_take_records_beside_a_disk_that_hangs() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        sleep(Duration::from_secs(2)).await;
        cluster.freeze_disk(4);
        let began = now();
        let topics = ["a", "b", "c", "d", "e", "f"];
        for topic in topics {
            cluster.until("it is created", async |it| it.create(topic).await).await;
        }
        for topic in topics {
            cluster.until(topic, async |it| it.takes_record(topic).await).await;
        }
        assert!(now().since(began) < Duration::from_secs(12), "{:?}", now().since(began));
        assert!(cluster.create("later").await);
        cluster.until("it is known", async |it| it.led_of("later").await.0 > 0).await;
        assert!(!cluster.led_of("later").await.1.contains(&4));
    });
}

#[test]
fn a_broker_reports_the_replicas_of_an_idle_disk_that_hangs() {
    Cluster::with_properties(&[TIMEOUTS, "flowstone.silence.ms=0\n"], async |cluster| {
        let healthy = cluster.symptoms(4).await;
        assert!(healthy.broken.is_empty() && healthy.metadata_problem.is_empty(), "{healthy:?}");
        sleep(Duration::from_secs(2)).await;
        cluster.freeze_disk(4);
        let symptoms = cluster.symptoms(4).await;
        let [replicas] = &symptoms.broken[..] else { panic!("{symptoms:?}") };
        assert_eq!((&*replicas.topic, &replicas.partitions[..]), ("t", &[0][..]));
        assert!(replicas.reason.contains("/data") && symptoms.metadata_problem.contains("/data"));
    });
}

/// The broker's metadata stops as the leader is killed, so the controller may elect it.
#[test]
fn a_partition_does_not_wait_for_a_broker_without_metadata() {
    Cluster::with_properties(&[TIMEOUTS, "min.insync.replicas=1\n"], async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        cluster.delay_metadata(5);
        sleep(Duration::from_millis(600)).await;
        cluster.crash(4);
        cluster.until("broker 5 is elected", async |it| it.led().await.0 == 5).await;
        cluster.until("it takes records", async |it| it.takes_record("t").await).await;
        assert_eq!(cluster.led().await, (6, vec![6]));
        assert!(cluster.symptoms(5).await.metadata_problem.contains("no metadata"));
    });
}

/// The same voter is elected again after its restart, so the broker finds it without metadata.
#[test]
fn a_new_controller_replaces_a_leader_that_has_missed_its_election() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        let control = &cluster.control;
        let id = cluster.controller().await.unwrap();
        let [active, behind, third] = [0, 1, 2].map(|step| cluster.node((id - 1 + step) % 3 + 1));
        control.crash(behind.machine);
        cluster.delay_metadata(5);
        sleep(Duration::from_millis(600)).await;
        cluster.crash(4);
        cluster.until("broker 5 is elected", async |it| it.led().await.0 == 5).await;
        control.crash(active.machine);
        control.crash(third.machine);
        active.boot(control);
        behind.boot(control);
        cluster.until("broker 6 leads", async |it| it.led().await == (6, vec![6])).await;
    });
}

/// Voter 1 and the brokers 5 and 6 are in one room. Voter 2 and broker 4 are in the other.
#[test]
fn a_witness_does_not_resign_to_a_room_without_in_sync_replicas() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        let control = &cluster.control;
        cluster.node(3).stop(control).await;
        cluster.node(3).configured("flowstone.controller.witness=true\n").boot(control);
        sleep(Duration::from_secs(3)).await;
        cluster.set_links(&[2], &[1, 3, 4, 5, 6], true);
        cluster.until("voter 1 is active", async |it| it.controller().await == Some(1)).await;
        cluster.set_links(&[1, 5, 6], &[4], true);
        cluster.set_links(&[2], &[3, 4], false);
        cluster.until("its room goes on", async |it| it.led().await.1.len() == 2).await;
        sleep(Duration::from_secs(35)).await;

        control.pause(cluster.node(1).machine, Duration::from_secs(8));
        cluster.until("the witness is active", async |it| it.controller().await == Some(3)).await;
        cluster.until("voter 1 is back", async |it| it.controller().await == Some(1)).await;
        sleep(Duration::from_secs(12)).await;
        assert_eq!(cluster.controller().await, Some(1));
        assert!(cluster.takes_record("t").await);
    });
}

/// The voters 2 and 3 start on empty disks, and get beyond the epoch and the log of voter 1.
async fn replace_two_voters(cluster: &Cluster) {
    (2..=6).for_each(|id| cluster.crash(id));
    cluster.start_anew(&[2, 3]).await;
}

async fn exits_with_its_log(cluster: &Cluster, before: &[u8]) {
    let control = &cluster.control;
    let machine = cluster.node(1).machine;
    cluster.until("the voter exits", async |_| !control.is_running(machine)).await;
    assert!(control.trace().contains("`flowstone metadata recover`"));
    let after = cluster.metadata_log(1);
    assert!(after == before, "the log had {} bytes, and has {}", before.len(), after.len());
}

/// No checkpoint has its high watermark yet.
#[test]
fn a_killed_voter_keeps_its_metadata_from_two_empty_voters() {
    Cluster::with(async |cluster| {
        cluster.control.crash(cluster.node(1).machine);
        replace_two_voters(&cluster).await;
        let before = cluster.metadata_log(1);
        cluster.control.keep_trace(10_000);
        cluster.node(1).boot(&cluster.control);
        exits_with_its_log(&cluster, &before).await;
    });
}

/// The new quorum's first epoch is longer than the voter's log, so Raft would append the new records to that log.
#[test]
fn a_running_voter_keeps_its_metadata_from_two_empty_voters() {
    Cluster::with(async |cluster| {
        cluster.set_links(&[1], &[2, 3], true);
        replace_two_voters(&cluster).await;
        let before = cluster.metadata_log(1);
        cluster.control.keep_trace(10_000);
        cluster.set_links(&[1], &[2, 3], false);
        exits_with_its_log(&cluster, &before).await;
    });
}

#[test]
fn a_broker_reports_the_damage_that_compaction_has_found() {
    const DAMAGED: &str = "/data/t-0/00000000000000000000.log";
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = cluster.node(4);
        assert!(cluster.configure(2, "segment.bytes", "1048576").await);
        for _ in 0..3 {
            assert!(cluster.produce(600_000).await);
        }
        control.corrupt(member.machine, Path::new(DAMAGED), 1_000, b"damage");
        // The damage stays, because no other replica answers.
        for other in [5, 6] {
            control.delay(member.machine, cluster.node(other).machine, "-repair");
        }
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        let reported = async |it: &Cluster| {
            let all = it.symptoms(4).await.all;
            all.into_iter().find(|symptom| symptom.kind == Kind::DamagedSegment as i8)
        };
        cluster.until("it reports it", async |it| reported(it).await.is_some()).await;
        let symptom = reported(&cluster).await.unwrap();
        assert_eq!(symptom.subject, "t-0 on broker 4");
        assert!(symptom.text.contains(DAMAGED), "{}", symptom.text);
    });
}
