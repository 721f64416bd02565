//! Groups that have read further than a `written` log reaches after a power failure.

use std::path::Path;
use std::time::Duration;

use super::cluster::Cluster;
use super::requests::ONE_COORDINATOR;
use super::share_consumer::{Session, ShareConsumer, start_offset};
use flowstone_runtime::{File, OpenOptions, sleep};
use flowstone_simulator::client::offset_fetch_request;
use flowstone_simulator::scenarios::cluster::{Member, ONE_REPLICA, SHORT_SESSIONS};
use flowstone_simulator::share_requests::ACCEPT;

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";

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
}

impl Failure {
    const ALL: [Self; 4] = [Self::SingleNode, Self::OnlyReplica, Self::AllReplicas, Self::Leader];

    /// Plays `story` with a `written` topic that has one flushed record, and three that are not.
    fn play(self, story: impl AsyncFnOnce(&Cluster) + 'static) {
        let story = async move |cluster: std::rc::Rc<Cluster>| {
            if self == Self::OnlyReplica {
                cluster.place("t", &[4]).await;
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
        let leader = cluster.broker(cluster.led().await.0).unwrap().0;
        leader.dismiss_witness();
        let victims = match self {
            Self::AllReplicas => cluster.last_brokers(),
            Self::SingleNode | Self::OnlyReplica | Self::Leader => std::slice::from_ref(leader),
        };
        for victim in victims {
            cluster.control.power_loss(victim.machine);
        }
        for victim in victims {
            keep_first_batch(cluster, victim).await;
        }
        sleep(Duration::from_secs(5)).await;
        for victim in victims {
            victim.boot(&cluster.control);
        }
        sleep(Duration::from_secs(10)).await;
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
