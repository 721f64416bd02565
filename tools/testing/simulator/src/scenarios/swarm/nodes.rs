//! The operator's changes of nodes. Each begins in a calm cluster, and may lose only records with `acks=0`.

use flowstone_client::check;
use flowstone_metadata::raw;
use flowstone_runtime::{now, sleep};
use flowstone_types::NodeId;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{BrokerId, UnregisterBrokerRequest};

use super::commands::{assign, or_done};
use super::history::Step;
use super::ledger::{Acks, Excuse};
use super::report::{Irreversible, reached};
use super::run::Run;
use crate::scenarios::cluster::Member;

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
    let (site, image) = (run.site(), run.site().image());
    let member = site.find(step).filter(|it| !it.is_controller())?;
    let (id, mut moved) = (NodeId(member.id), Vec::new());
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
async fn stop(run: &Run, member: &Member) {
    let excuse = Excuse::all("acks=0 to a broker that stops");
    run.excuse_recent(Excuse { broker: Some(member.id), acks: Acks::Zero, ..excuse });
    run.moves_leaders.set(true);
    run.clients.hurry();
    run.control.terminate(member.machine);
    run.control.ended(member.machine).await;
    run.disturbed_at.set(now());
}
