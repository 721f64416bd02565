//! The operator's changes of nodes. Each begins in a calm cluster, and may lose only records with `acks=0`.

use std::time::Duration;

use flowstone_balance::{Broker, Partition, Planner, Tolerance};
use flowstone_client::check;
use flowstone_metadata::raw;
use flowstone_runtime::sim::NetFaults;
use flowstone_runtime::{deadline, now, random_u64, sleep};
use flowstone_types::NodeId;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{BrokerId, UnregisterBrokerRequest};

use super::commands::{assign, elect, or_done};
use super::faults;
use super::history::Step;
use super::ledger::Acks;
use super::report::{Irreversible, reached};
use super::run::{Run, TICK};
use super::table::Row;
use super::trouble::Trouble;
use crate::scenarios::cluster::Member;

/// The default of `flowstone cluster balance`.
const TOLERANCE: Tolerance = Tolerance { share: 0.1, bytes: 0, traffic: 0 };
/// A broker that lives is back within `flowstone.broker.disconnect.grace.ms`, if it is refused for this time without any latency.
const REFUSED_MS_MAX: u64 = 350;
/// The messages that it needs for that, one after the other.
const MESSAGES: u64 = 6;

/// Restarts one node after the other.
pub async fn roll(run: &Run, _: Step) -> Option<()> {
    for member in &run.site().members {
        run.until_calm().await;
        run.tell(format_args!("restart node {}", member.id));
        stop(run, member).await;
    }
    Some(())
}

/// Moves all replicas off a broker, and unregisters it. It then joins with an empty disk, and gets them back.
pub async fn replace_broker(run: &Run, step: Step) -> Option<()> {
    run.until_calm().await;
    let site = run.site();
    let image = run.site().image();
    let member = site.find(step).filter(|it| !it.is_controller())?;
    let id = NodeId(member.id);
    let mut moved = Vec::new();
    run.tell(format_args!("remove broker {id}"));
    for topic in image.topics.iter() {
        for (index, told) in topic.partitions().filter(|(_, it)| it.replicas.contains(&id)) {
            let others: Vec<i32> =
                site.brokers().map(|it| it.id).filter(|it| *it != id.0).collect();
            assign(run, (&topic.name, index), others).await;
            moved.push((topic, index, raw(&told.replicas)));
        }
    }
    run.until_calm().await;
    reached(Irreversible::ReplicaRemoval);
    site.is_supervised.set(false);
    stop(run, member).await;
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id.0));
    run.insist("UnregisterBroker", async |client| {
        let code = client.call_any(|_| request.clone()).await?.error_code;
        or_done(check(|| format!("broker {id}"), code, None), ErrorCode::BrokerIdNotRegistered)
    })
    .await;
    run.tell(format_args!("add broker {id}"));
    member.replace_disk(&run.control).await;
    site.start();
    run.until_calm().await;
    for (topic, index, replicas) in moved {
        assign(run, (&topic.name, index), replicas).await;
    }
    run.until_calm().await;
    Some(())
}

/// Takes replicas and leaders off a broker, and runs `flowstone cluster balance`. The next steps meet its moves.
pub async fn balance(run: &Run, step: Step) -> Option<()> {
    let id = run.site().find(step).filter(|it| it.is_broker())?.id;
    run.tell(format_args!("empty broker {id}, and balance the cluster"));
    carry_out(run, |planner| {
        planner.evacuate(id);
        planner.demote(id);
    })
    .await;
    carry_out(run, |planner| {
        planner.separate_racks();
        planner.balance_replicas(TOLERANCE);
        planner.balance_leaders(TOLERANCE.share);
    })
    .await;
    Some(())
}

/// Plans moves for all partitions, and asks for them. All partitions count as equally large.
async fn carry_out(run: &Run, plan: impl FnOnce(&mut Planner<'_>)) {
    run.until_calm().await;
    let image = run.site().image();
    let mut places = Vec::new();
    let mut partitions = Vec::new();
    for topic in image.topics.iter() {
        for (index, told) in topic.partitions() {
            places.push((&*topic.name, index));
            partitions.push(Partition { replicas: raw(&told.replicas), bytes: 1, traffic: 0 });
        }
    }
    let broker = |id| {
        let rack = image.rack(NodeId(id)).map(str::to_owned);
        Broker { id, rack, disk_bytes: 0, is_active: true }
    };
    let brokers: Vec<_> = run.site().brokers().map(|it| broker(it.id)).collect();
    let mut planner = Planner::new(&brokers, &partitions);
    plan(&mut planner);
    for (at, replicas) in planner.changes() {
        assign(run, places[at], replicas).await;
        run.replica_replaced_at.set(now());
    }
    elect(run, None).await;
}

/// A broker loses its connections to the controllers, which refuse new ones for a moment. That is no fault, so it stays active.
/// If the step is long, the broker is then killed on the same slow network.
pub async fn reset_connections(run: &Run, step: Step) -> Option<()> {
    run.until_calm().await;
    let control = &run.control;
    let broker = run.site().find(step).filter(|it| it.is_broker())?;
    let latency_ms = random_u64() % (REFUSED_MS_MAX / MESSAGES);
    let refused_ms = random_u64() % (REFUSED_MS_MAX - MESSAGES * latency_ms);
    run.tell(format_args!("refuse broker {} for {refused_ms} ms", broker.id));
    let latency = Duration::from_millis(latency_ms);
    let slow = NetFaults { latency: (latency, latency), ..NetFaults::default() };
    control.set_net_faults(NetFaults { refuse: 1.0, ..slow.clone() });
    run.site().voters().for_each(|it| control.reset_connections(broker.machine, it.machine));
    sleep(Duration::from_millis(refused_ms)).await;
    control.set_net_faults(slow);
    sleep(super::UNDISTURBED).await;
    if step.length > super::UNDISTURBED {
        run.latency.set(latency);
        faults::kill(run, Step { row: Row::named("kill")?, ..step });
        sleep(super::UNDISTURBED).await;
        run.latency.take();
    }
    control.set_net_faults(run.healthy_network.clone());
    Some(())
}

/// Removes a voter from the quorum, and adds it again.
pub async fn replace_voter(run: &Run, step: Step) -> Option<()> {
    run.until_calm().await;
    let voter = run.site().find(step).filter(|it| it.is_controller())?;
    let what = || format!("voter {}", voter.id);
    run.tell(format_args!("remove {}, and add it again", what()));
    run.insist("RemoveRaftVoter", async |client| {
        let code = client.call_any(|_| voter.removal_as_voter()).await?.error_code;
        or_done(check(what, code, None), ErrorCode::VoterNotFound)
    })
    .await;
    sleep(step.length.min(run.history.session())).await;
    run.insist("AddRaftVoter", async |client| {
        let code = client.call_any(|_| voter.addition_as_voter(&run.control)).await?.error_code;
        or_done(check(what, code, None), ErrorCode::DuplicateVoter)
    })
    .await;
    Some(())
}

/// A controlled shutdown.
pub async fn stop(run: &Run, member: &Member) {
    run.excuse_unreplicated("acks=0 to a broker that stops", Acks::Zero, Some(member.id));
    run.note_trouble(Trouble::Shutdown(member.id));
    run.struck.borrow_mut().insert(member.id);
    if member.is_broker() {
        run.begin_move().await;
    }
    run.control.terminate(member.machine);
    while deadline(now().after(TICK), run.control.ended(member.machine)).await.is_none() {
        run.disturbed_at.set(now());
    }
    run.disturbed_at.set(now());
}
