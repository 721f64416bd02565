//! Groups that have read further than a `written` log reaches after a power failure.

use std::path::Path;
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::ONE_COORDINATOR;
use super::share_consumer::{Session, ShareConsumer, start_offset};
use flowstone_runtime::{File, OpenOptions, sleep};
use flowstone_simulator::client::{Client, commit_request, elect_request, offset_fetch_request};
use flowstone_simulator::scenarios::cluster::{Member, ONE_REPLICA, SHORT_SESSIONS};
use flowstone_simulator::share_requests::ACCEPT;
use flowstone_wire::messages::update_features_request::FeatureUpdateKey;
use flowstone_wire::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use flowstone_wire::{ErrorCode, string};

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
/// A client that tracks leader epochs, and one that does not.
const JAVA: &str = "apache-kafka-java";
const SARAMA: &str = "sarama";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Failure {
    /// The only node loses power.
    SingleNode,
    /// The broker with the only replica loses power, and the coordinator goes on.
    OnlyReplica,
    /// The three brokers lose power.
    AllReplicas,
    /// The leader loses power, and an intact replica takes over.
    Leader,
    /// The only follower loses power. The leader fails before that follower has caught up.
    Follower(Unclean),
}

/// When an unclean election is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unclean {
    ByOperator,
    WithFencing,
}

impl Failure {
    const ALL: [Self; 6] = [
        Self::SingleNode,
        Self::OnlyReplica,
        Self::AllReplicas,
        Self::Leader,
        Self::Follower(Unclean::ByOperator),
        Self::Follower(Unclean::WithFencing),
    ];

    /// Plays `story` with a `written` topic that has one flushed record, and three that are not.
    fn play(self, story: impl AsyncFnOnce(&Cluster) + 'static) {
        let story = async move |cluster: std::rc::Rc<Cluster>| {
            if self == Self::OnlyReplica {
                cluster.place("t", &[4]).await;
            }
            if let Self::Follower(election) = self {
                cluster.place("t", &[4, 5]).await;
                let is_automatic = (election == Unclean::WithFencing).to_string();
                assert!(
                    cluster.configure(2, "unclean.leader.election.enable", &is_automatic).await
                );
            }
            assert!(cluster.configure(2, "flowstone.durability", "written").await);
            sleep(Duration::from_secs(1)).await;
            cluster.produce_records(3).await;
            story(&cluster).await;
        };
        if self == Self::SingleNode {
            Cluster::alone(&[SHORT_SESSIONS, ONE_COORDINATOR, ONE_REPLICA], story);
        } else {
            Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], story);
        }
    }

    /// Lets the failure happen, and five more records arrive. Returns the offset of the first one.
    async fn happen(self, cluster: &Cluster) -> i64 {
        let victims = self.cut_power(cluster).await;
        self.recover(cluster, victims).await
    }

    /// Returns the nodes that have lost power.
    async fn cut_power(self, cluster: &Cluster) -> &[Member] {
        let leader = cluster.broker(cluster.led().await.0).unwrap().0;
        leader.dismiss_witness();
        let victims = match self {
            Self::AllReplicas => cluster.last_brokers(),
            Self::SingleNode | Self::OnlyReplica | Self::Leader => std::slice::from_ref(leader),
            Self::Follower(_) => {
                cluster.set_cut(&[4], &[5], true);
                std::slice::from_ref(cluster.node(5))
            }
        };
        for victim in victims {
            cluster.control.power_loss(victim.machine);
        }
        for victim in victims {
            keep_first_batch(cluster, victim).await;
        }
        sleep(Duration::from_secs(5)).await;
        victims
    }

    /// The rest of [`Self::happen`].
    async fn recover(self, cluster: &Cluster, victims: &[Member]) -> i64 {
        for victim in victims {
            victim.boot(&cluster.control);
        }
        sleep(Duration::from_secs(10)).await;
        if let Self::Follower(election) = self {
            cluster.control.crash(cluster.node(4).machine);
            sleep(Duration::from_secs(5)).await;
            if election == Unclean::ByOperator {
                cluster.elect_uncleanly().await;
                sleep(Duration::from_secs(1)).await;
            }
            cluster.set_cut(&[4], &[5], false);
            cluster.node(4).boot(&cluster.control);
            sleep(Duration::from_secs(10)).await;
        }
        cluster.produce_records(5).await;
        let first = if self == Self::Leader { 4 } else { 1 };
        assert_eq!(cluster.read("t").await.len() as i64, first + 5, "{self:?}");
        first
    }
}

/// The kernel has written nothing else.
async fn keep_first_batch(cluster: &Cluster, member: &Member) {
    let bytes = cluster.control.image(member.machine).read(Path::new(SEGMENT));
    let first = flowstone_batch::batches(&bytes).next().and_then(Result::ok);
    let len = first.map_or(0, |(_, header, _)| header.total_len());
    let cut = async move {
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        let file = File::open(Path::new(SEGMENT), options).await?;
        file.set_len(len as u64).await?;
        file.sync().await
    };
    member.on_disk(&cluster.control, cut).await;
}

impl Cluster {
    async fn produce_records(&self, count: usize) {
        for _ in 0..count {
            assert!(self.produce(10).await);
        }
    }

    async fn elect_uncleanly(&self) {
        let request = elect_request("t", 0).with_election_type(1);
        let response = self.ask_last(1, &request).await.unwrap();
        assert_eq!(response.replica_election_results[0].partition_result[0].error_code, 0);
    }

    async fn disable_eligible_leader_replicas(&self) {
        let feature = string("eligible.leader.replicas.version");
        let downgrade = FeatureUpdateKey::default().with_feature(feature).with_upgrade_type(2);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![downgrade]);
        assert_eq!(self.ask_last(2, &request).await.unwrap().error_code, 0);
    }

    /// A connection of this client to the group's coordinator.
    async fn connect_with(&self, software: &str) -> Client {
        let coordinator = self.coordinator().await.unwrap();
        let mut client = self.connect(self.members[coordinator].id).await;
        let request = ApiVersionsRequest::default()
            .with_client_software_name(string(software))
            .with_client_software_version(string("1.0"));
        client.ask(3, &request).await.unwrap();
        client
    }

    /// The group's offset and its leader epoch, as this client gets them. `None` if it must wait.
    async fn position(&self, software: &str) -> Option<(i64, i32)> {
        let mut client = self.connect_with(software).await;
        let response = client.ask(5, &offset_fetch_request("g", "t", 0)).await.unwrap();
        if response.error_code == ErrorCode::CoordinatorLoadInProgress as i16 {
            return None;
        }
        let found = &response.topics[0].partitions[0];
        Some((found.committed_offset, found.committed_leader_epoch))
    }

    /// The leader epoch of the last record.
    async fn last_epoch(&self) -> i32 {
        let records = self.fetch("t").await.records.unwrap();
        flowstone_batch::batches(&records).last().unwrap().unwrap().1.leader_epoch.0
    }

    async fn group_offset(&self) -> i64 {
        let fetched =
            self.have_done(5, &offset_fetch_request("g", "t", 0), |it| it.error_code).await;
        fetched.topics[0].partitions[0].committed_offset
    }
}

#[test]
fn a_group_continues_at_the_first_record_that_arrives_after_a_loss() {
    for failure in Failure::ALL {
        failure.play(async move |cluster| {
            cluster.store_offset(4).await;
            let first_new = failure.happen(cluster).await;
            assert_eq!(cluster.group_offset().await, first_new, "{failure:?}");
            cluster.store_offset(5).await;
            for broker in cluster.last_brokers() {
                broker.stop(&cluster.control).await;
                broker.boot(&cluster.control);
                sleep(Duration::from_secs(5)).await;
            }
            assert_eq!(cluster.group_offset().await, 5, "{failure:?}: a later commit stays");
        });
    }
}

#[test]
fn before_the_election_a_consumer_gets_an_epoch_or_waits_but_not_after_a_controlled_shutdown() {
    Failure::OnlyReplica.play(async |cluster| {
        let control = &cluster.control;
        let broker = cluster.node(4);
        cluster.store_offset(4).await;
        let epoch = cluster.last_epoch().await;
        assert_eq!(cluster.position(SARAMA).await, Some((4, -1)));

        broker.stop(control).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.position(SARAMA).await, Some((4, -1)));
        assert_eq!(cluster.position(JAVA).await, Some((4, -1)));
        broker.boot(control);
        sleep(Duration::from_secs(5)).await;

        control.crash(broker.machine);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.position(SARAMA).await, None);
        assert_eq!(cluster.position(JAVA).await, Some((4, epoch)));
        let coordinator = cluster.addresses[cluster.coordinator().await.unwrap()];
        assert_eq!(cluster.committed(coordinator).await, Some(4), "a tool does not wait");
        broker.boot(control);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.position(SARAMA).await, Some((4, -1)));
    });
}

#[test]
fn a_lost_position_that_is_committed_after_the_loss_is_lowered() {
    for failure in Failure::ALL {
        failure.play(async move |cluster| {
            cluster.store_offset(1).await;
            let old = cluster.last_epoch().await;
            let first_new = failure.happen(cluster).await;
            let new = cluster.last_epoch().await;
            for (software, epoch, expected) in
                [(JAVA, old, first_new), (JAVA, new, 4), (JAVA, -1, 4), (SARAMA, old, 4)]
            {
                let mut request = commit_request("g", "t", 0, 4);
                request.topics[0].partitions[0].committed_leader_epoch = epoch;
                let response = cluster.connect_with(software).await.ask(8, &request).await.unwrap();
                assert_eq!(response.topics[0].partitions[0].error_code, 0);
                assert_eq!(
                    cluster.group_offset().await,
                    expected,
                    "{failure:?} {software} {epoch}"
                );
            }
        });
    }
}

#[test]
fn a_share_group_gets_all_records_that_arrive_after_a_loss() {
    for failure in Failure::ALL {
        failure.play(async move |cluster| {
            assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
            let partition = ShareConsumer::default().assigned(cluster, 0).await;
            let mut session = Session::new(cluster, cluster.led().await.0, partition).await;
            let offsets = session.fetch_through(3).await;
            session.acknowledge(&offsets, ACCEPT).await;
            let first_new = failure.happen(cluster).await;
            assert_eq!(start_offset(cluster).await, first_new, "{failure:?}");
            let mut session = Session::new(cluster, cluster.led().await.0, partition).await;
            let expected: Vec<_> = (first_new..first_new + 5).collect();
            assert_eq!(session.fetch_through(first_new + 4).await, expected, "{failure:?}");
        });
    }
}

/// Each start is stopped a little later than the one before.
async fn stop_starts(cluster: &Cluster, victims: &[Member]) {
    let mut length = Duration::from_micros(500);
    while length < Duration::from_millis(500) {
        for victim in victims {
            victim.boot(&cluster.control);
        }
        sleep(length).await;
        for victim in victims {
            victim.stop(&cluster.control).await;
        }
        sleep(Duration::from_secs(2)).await;
        length = length * 4 / 3;
    }
}

#[test]
fn a_stop_during_the_first_start_hides_no_loss() {
    for (failure, has_elr) in
        [(Failure::SingleNode, true), (Failure::OnlyReplica, true), (Failure::OnlyReplica, false)]
    {
        failure.play(async move |cluster| {
            if !has_elr {
                cluster.disable_eligible_leader_replicas().await;
            }
            cluster.store_offset(4).await;
            let victims = failure.cut_power(cluster).await;
            stop_starts(cluster, victims).await;
            let first_new = failure.recover(cluster, victims).await;
            assert_eq!(cluster.group_offset().await, first_new, "{failure:?} {has_elr}");
        });
    }
}

#[test]
fn stopped_starts_without_a_crash_store_no_end() {
    for failure in [Failure::SingleNode, Failure::OnlyReplica] {
        failure.play(async move |cluster| {
            let broker = cluster.node(cluster.led().await.0);
            cluster.store_offset(9).await; // A stored end would lower it.
            broker.stop(&cluster.control).await;
            stop_starts(cluster, std::slice::from_ref(broker)).await;
            broker.boot(&cluster.control);
            sleep(Duration::from_secs(5)).await;
            assert_eq!(cluster.group_offset().await, 9, "{failure:?}");
        });
    }
}

#[test]
fn after_an_unclean_election_a_consumer_waits_only_until_the_leader_has_told_its_end() {
    let failure = Failure::Follower(Unclean::ByOperator);
    failure.play(async move |cluster| {
        let control = &cluster.control;
        cluster.store_offset(4).await;
        cluster.place("__consumer_offsets", &[6]).await;
        failure.cut_power(cluster).await[0].boot(control);
        sleep(Duration::from_secs(10)).await;
        cluster.node(4).stop(control).await;
        control.pause(cluster.node(5).machine, Duration::from_millis(300));
        cluster.elect_uncleanly().await;
        cluster.until("the follower leads", async |it| it.led().await.0 == 5).await;
        assert_eq!(cluster.position(SARAMA).await, None);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.position(SARAMA).await, Some((1, -1)));
    });
}
