//! Fixed stories for the topic `safe`, which begins on two brokers. Each is the smallest case of a fault.

use std::rc::Rc;
use std::time::Duration;

use flowstone_broker::ReplicaState;
use flowstone_config::TopicTiering;
use flowstone_runtime::sim::World;
use flowstone_runtime::sleep;
use flowstone_types::{NodeId, Offset};

use super::clients::Clients;
use super::store::Health;
use super::twin::Retention;
use super::{Run, reach};
use crate::client::create_on_request;
use crate::scenarios::cluster::races::admin::Election;
use crate::scenarios::cluster::races::faults::{End, Faults, Traffic, Way};
use crate::scenarios::cluster::races::{RISKY, SAFE, admin};
use crate::seeds::Stats;

/// All records of an open transaction are deleted. A new replica never learns of it, and then leads.
pub fn leader_lacks_a_transaction(world: &World) -> Stats {
    play(world, async |run, mut clients, [first, second, third]| {
        let cluster = &run.cluster;
        reach("no transaction begins", async || clients.write_one(SAFE, true).await).await;
        let end = run.state_of(first, |it| it.high_watermark == it.end).await.end;
        run.twins.borrow_mut().deletions.insert((SAFE, end));
        admin::delete_below(cluster, SAFE, first, end.0).await;
        run.state_of(second, |it| it.start == end).await;
        admin::assign(cluster, SAFE, Some(&[third, second])).await;
        run.state_of(third, |it| it.leads_in.is_some()).await;
        reach("no write succeeds", async || clients.write_one(SAFE, false).await).await;
        run.state_of(second, |it| it.stable > end).await;
    })
}

/// A follower keeps fewer segments than its leader. It stays in sync, gets no metadata while tiered storage is off, and then leads.
pub fn follower_misses_a_disablement(world: &World) -> Stats {
    play(world, async |run, mut clients, [leader, follower, _]| {
        let cluster = &run.cluster;
        let mut faults = Faults::new(Rc::clone(&run.cluster));
        admin::configure_broker(cluster, follower, "log.local.retention.ms", "200").await;
        for _ in 0..3 {
            reach("no write succeeds", async || clients.write_one(SAFE, false).await).await;
            sleep(Duration::from_millis(500)).await;
        }
        run.state_of(follower, |it| it.local_start > Offset::ZERO).await;
        faults.delay(follower, Traffic::Metadata, Way::Received);
        run.set_tiered(false).await;
        sleep(Duration::from_secs(3)).await;
        faults.end(leader, End::Kill);
        run.set_tiered(true).await;
        faults.release(follower, Traffic::Metadata);
        let state = run.state_of(follower, |it| it.leads_in.is_some()).await;
        assert!(state.start < state.local_start, "the follower has seen the disablement");
        let mut at = Offset::ZERO;
        reach("records cannot be read", async || clients.read_all(SAFE, follower, &mut at).await)
            .await;

        // Once both replicas know, all copies go.
        faults.mend().await;
        run.set_tiered(false).await;
        reach("deleted segments stay in the store", async || run.is_swept()).await;
    })
}

/// An unclean election loses uploaded records while the store is down. The former leader starts, truncates, and leads again.
pub fn former_leader_returns_during_an_outage(world: &World) -> Stats {
    lose_uploaded_records(world, false)
}

/// The same, but the new leader restarts before it takes a record, and the former one stays down.
pub fn unclean_leader_restarts_during_an_outage(world: &World) -> Stats {
    lose_uploaded_records(world, true)
}

fn lose_uploaded_records(world: &World, restarts: bool) -> Stats {
    play(world, async move |run, mut clients, [first, second, _]| {
        let cluster = &run.cluster;
        let mut faults = Faults::new(Rc::clone(&run.cluster));
        cluster.witness().allow_loss(SAFE);
        reach("no write succeeds", async || clients.write_one(SAFE, false).await).await;
        let kept = run.state_of(second, |it| it.high_watermark == it.end).await.end;
        faults.end(second, End::Kill);
        reach("no later segment is uploaded", async || {
            clients.write_one(SAFE, false).await?;
            let segments = run.store.segments();
            let is_ahead = segments.iter().any(|it| it.1.end > kept.plus(10));
            is_ahead.then_some(()).ok_or_else(|| format!("{segments:?}"))
        })
        .await;
        run.store.set(Health::Refusing);
        faults.end(first, End::Kill);
        faults.start(second).await;
        run.elect(second, Election::Unclean).await;
        let leader = if restarts { second } else { first };
        if restarts {
            sleep(Duration::from_secs(1)).await;
            faults.end(second, End::Shutdown);
        }
        faults.start(leader).await;
        run.elect(leader, Election::Preferred).await;
        reach("no write succeeds", async || clients.write_one(SAFE, false).await).await;

        // The leader uploads again only after it has compared its log with the store.
        run.store.set(Health::Good);
        let epoch = run.state_of(leader, |it| it.leads_in.is_some()).await.leads_in;
        reach("the uploads stop", async || {
            clients.write_one(SAFE, false).await?;
            let state = run.state_of(leader, |_| true).await;
            let is_uploaded = |at| run.store.has_had(state.id, at, epoch.expect("it leads"));
            is_uploaded(kept).then_some(()).ok_or_else(|| format!("{state:?}"))
        })
        .await;
    })
}

/// `story` gets the leader, the follower and another broker.
fn play(world: &World, story: impl AsyncFnOnce(&Run, Clients, [NodeId; 3]) + 'static) -> Stats {
    let run = Run::new(world, world.machine("store"), Retention::None, "", || 1);
    world.run(async move {
        let cluster = &run.cluster;
        cluster.start().await;
        let brokers = *cluster.brokers().first_chunk().expect("there are four");
        let [first, second, _]: [NodeId; 3] = brokers;
        let configs = [
            (TopicTiering::KEY, "true"),
            ("remote.log.delete.on.disable", "true"),
            ("segment.ms", "400"),
            ("min.insync.replicas", "1"),
        ];
        admin::ask(cluster, 5, &create_on_request(SAFE, 1, &[first.0, second.0], &configs)).await;
        admin::create(cluster, RISKY, &[]).await;
        story(&run, Clients::new(&run).await, brokers).await;
        cluster.stats.get()
    })
}

impl Run {
    /// Waits for a state of a replica.
    async fn state_of(&self, node: NodeId, holds: impl Fn(&ReplicaState) -> bool) -> ReplicaState {
        let find = || self.replicas(SAFE).into_iter().find(|it| it.0 == node && holds(&it.1));
        let why = || format!("node {node} of {:?}", self.replicas(SAFE));
        reach("a replica stays behind", async || find().map(drop).ok_or_else(why)).await;
        find().expect("it was just found").1
    }

    /// Asks for elections until `node` leads.
    async fn elect(&self, node: NodeId, election: Election) {
        reach("no leader is elected", async || {
            admin::elect(&self.cluster, SAFE, election).await;
            let leader = self.cluster.partition(SAFE).map(|it| it.1.leader);
            (leader == Some(node)).then_some(()).ok_or_else(|| format!("{leader:?}"))
        })
        .await;
    }

    async fn set_tiered(&self, is_tiered: bool) {
        self.twins.borrow_mut().disabled.insert(SAFE);
        let value = if is_tiered { "true" } else { "false" };
        reach("a config stays", async || {
            admin::configure(&self.cluster, SAFE, TopicTiering::KEY, Some(value)).await;
            (self.is_tiered(SAFE) == is_tiered).then_some(()).ok_or_else(|| value.to_owned())
        })
        .await;
    }
}
