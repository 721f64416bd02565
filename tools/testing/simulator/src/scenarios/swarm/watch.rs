//! Looks at the active site ten times a second. It ends faults, starts nodes as systemd does, starts the clients of new
//! partitions, and tells the ledger what Apache Kafka would lose and serve.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{now, sleep};
use flowstone_segments::{Part, names};
use flowstone_types::{Instant, NodeId};

use super::faults::{Fault, Harm};
use super::kafka::Kafka;
use super::ledger::{ANY_OFFSET, Acks, Excuse, Expected, Service, TopicPartition};
use super::report::{Irreversible, reached};
use super::run::{Run, TICK};
use super::site::{Change, is_tiered_in};
use super::table::Kind;
use super::{clients, consumers};

/// A cluster is calm once it has been settled for this long.
const CALM_AFTER: Duration = Duration::from_secs(1);
/// What a failover adds to a session: the election of a controller, and two timeouts of a client.
const FAILOVER: Duration = Duration::from_secs(8);
/// Here Flowstone is meant to serve less than Apache Kafka. Such a leader cannot know whether it is the one that is
/// cut off, and whether others lead by now. Kafka takes the records, and loses them in that case. Flowstone refuses them in both.
const LONE_LEADER: &str = "a leader that hears no other node refuses acks=1";

pub async fn watch(run: Rc<Run>) {
    let mut has_clients = BTreeSet::new();
    loop {
        sleep(TICK).await;
        run.faults.advance(&run);
        let site = run.site();
        for member in site.members.iter().filter(|it| !site.runs(it.id)) {
            if site.is_supervised.get() && !run.faults.keep_down(member.id) {
                let is_over =
                    |it: &Fault| it.node == Some(member.id) && it.harm.ends_with_process();
                run.faults.end(&run, is_over);
                site.boot(member);
            }
        }
        run.backups.supervise(&run);
        for change in site.take_changes() {
            follow(&run, &change);
        }
        let has_fault = !run.faults.all().is_empty();
        if has_fault || !site.is_supervised.get() || site.check_settled(&run.partitions()).is_err()
        {
            run.disturbed_at.set(now());
        } else if now().since(run.disturbed_at.get()) > CALM_AFTER {
            run.calm_at.set(now());
            run.moves_leaders.set(false);
            run.forget_trouble();
            run.ledger.borrow_mut().note_calm(now());
            note_watermarks(&run);
            note_deletions(&run);
            for partition in run.partitions().into_iter().filter(|it| has_clients.insert(*it)) {
                clients::start_producers(&run, partition);
                consumers::start(&run, partition);
            }
        }
        run.judge_kill();
        run.kafka.borrow_mut().follow(&run);
        let expected = expected(&run, &has_clients);
        let bound = run.history.session() + FAILOVER;
        run.judge(|ledger| ledger.expect(&expected, now(), run.clients.claims.get().until, bound));
    }
}

/// Excuses what Apache Kafka loses by a change of the metadata, if a fault or a command accounts for that change.
fn follow(run: &Run, change: &Change) {
    let Change { before, after, .. } = change;
    for id in run.site().brokers().map(|it| NodeId(it.id)).filter(|id| change.fences(*id)) {
        reached(Irreversible::Fencing);
        assert!(!run.is_unharmed(id.0), "Live: a broker without a fault is fenced: {id}");
        if run.had_fault() {
            run.excuse_unreplicated("acks=1 to a fenced broker", Acks::One, Some(id.0));
        }
    }
    for partition in run.partitions() {
        let TopicPartition { topic, index } = partition;
        let [Some(old), Some(new)] =
            [before, after].map(|it| it.topics.named(topic).and_then(|it| it.partition(index)))
        else {
            continue;
        };
        if topic == "tiered" && !is_tiered_in(after, topic) {
            run.untiered_leaders.borrow_mut().insert((partition, new.leader.0));
        }
        if new.isr.len() < old.isr.len() {
            reached(Irreversible::IsrShrink);
        }
        if old.leader == new.leader {
            continue;
        }
        run.tell(format_args!(
            "  {partition} has the leader {} and the ISR {:?}",
            new.leader, new.isr
        ));
        reached(Irreversible::Election);
        if change.fences(old.leader) || !after.is_active(old.leader) {
            run.kafka.borrow_mut().lose_leader(partition);
        }
        let is_asked = run.moves_leaders.get() || run.has("eager-balance");
        // Kafka elects the preferred replica every five minutes.
        let is_planned = is_asked || new.leader == new.replicas[0];
        assert!(
            is_planned || !run.is_unharmed(old.leader.0),
            "Live: a leader without a fault is replaced: {partition}"
        );
        if is_planned || run.had_fault() {
            let excuse = run.unreplicated(partition, "acks=0 to a former leader");
            run.excuse(Excuse { acks: Acks::Zero, ..excuse });
        }
        if is_asked && run.had_fault() {
            let excuse = run.unreplicated(partition, "acks=1 and a move during a fault");
            run.excuse(Excuse { acks: Acks::One, ..excuse });
        }
        if new.recovering {
            reached(Irreversible::UncleanElection);
            if run.has("unclean-elections") && run.had_fault() {
                excuse_unclean_election(run, partition);
            }
        }
    }
}

/// Each replica has what the cluster had when it was calm, unless a step has replaced the replica since.
fn excuse_unclean_election(run: &Run, partition: TopicPartition) {
    let mut excuse = run.unreplicated(partition, "unclean election");
    if run.replica_replaced_at.get() >= run.calm_at.get() {
        run.calm_watermarks.take();
        excuse.offsets = ANY_OFFSET;
        excuse.times.start = Instant(0);
    }
    // The new leader may have missed a trim of older records.
    run.ledger.borrow_mut().excuse_revival(&Excuse { offsets: ANY_OFFSET, ..excuse.clone() });
    run.copies.diverged.borrow_mut().push(excuse.clone());
    run.excuse(excuse);
}

fn note_watermarks(run: &Run) {
    let site = run.site();
    let lowest = |partition| {
        let watermark = site.replicas(partition).map(|it| it.high_watermark.0).min()?;
        Some((site.id(partition)?, watermark))
    };
    run.calm_watermarks.replace(run.partitions().into_iter().filter_map(lowest).collect());
}

fn note_deletions(run: &Run) {
    for state in run.partitions().into_iter().filter_map(|it| run.site().leading_replica(it)) {
        if state.start.0 > 0 {
            reached(Irreversible::LogStartRaised);
        }
        if state.local_start > state.start {
            reached(Irreversible::LocalRetention);
        }
    }
}

/// The deletion of the first local segment, if a node leads a partition with local retention, and the store has a copy.
fn deletion(run: &Run, partition: TopicPartition, node: i32) -> Option<Service> {
    let site = run.site();
    let topic = partition.topic;
    let state = site.replica(partition, node).filter(|it| it.leads_in.is_some())?;
    let first = format!("{}{:020}-", names::partition_prefix(topic, state.id), state.local_start.0);
    let is_manifest =
        |key: &String| key.starts_with(&first) && key.ends_with(Part::Manifest.suffix());
    // A node whose metadata log is full does not learn of its successor.
    let is_leader = site.leader(partition) == Some(node) && site.is_tiered(topic);
    let is_due = is_leader && run.bucket.objects.borrow().keys().any(is_manifest);
    is_due.then_some(Service::Space(partition, state.local_start.0))
}

/// The services for which a client waits, and which it must get.
fn expected(run: &Run, has_clients: &BTreeSet<TopicPartition>) -> Vec<(Service, Expected)> {
    let mut all = vec![];
    let claims = run.clients.claims.get();
    let mut partitions = run.partitions();
    partitions.retain(|it| has_clients.contains(it));
    // Nobody can tell what Apache Kafka would serve on a network that fails at random, or leads to the wrong nodes.
    if run.clients.is_held() || run.faults.has(Harm::Flaky) || run.faults.has(Harm::MovedAddresses)
    {
        return all;
    }
    for row in run.history.rows.iter().filter(|_| !run.clients.is_quiet.get()) {
        let Kind::Producer(style) = row.kind else { continue };
        let Some(acks) = style.awaited_acks() else { continue };
        for &partition in &partitions {
            let service = Service::Write(partition, row.name);
            let mut is_due = run.kafka.borrow().serves(run, partition, acks);
            if is_due && Kafka::lone_leader(run, partition).is_some() {
                run.ledger.borrow_mut().waive(LONE_LEADER);
                is_due = false;
            }
            all.extend(is_due.then_some((service, Expected::Live)));
            // A follower that answers may lag for `replica.lag.time.max.ms`.
            let may_wait = acks == Acks::All && run.faults.has(Harm::SlowFollowers);
            all.extend((claims.takes_records && !may_wait).then_some((service, Expected::Honest)));
        }
    }
    if let [Fault { harm: Harm::FullDisk, node: Some(node), .. }] = run.faults.all()[..] {
        let due = run.partitions_of("tiered").filter_map(|it| deletion(run, it, node));
        all.extend(due.map(|service| (service, Expected::Live)));
    }
    let store_fails = run.faults.has(Harm::FailingStore);
    for &partition in &partitions {
        let kafka = run.kafka.borrow();
        let missed = kafka.missed_in_isr(run, partition);
        all.extend(missed.into_iter().map(|id| (Service::InSync(partition, id), Expected::Live)));
        let may_rest = run.clients.is_quiet.get() || (store_fails && partition.topic == "tiered");
        if !may_rest && kafka.serves(run, partition, Acks::All) {
            all.extend(
                consumers::LEVELS.map(|(_, name)| (Service::Read(partition, name), Expected::Live)),
            );
        }
    }
    // A leader with new records has something to upload.
    if claims.has_store && !run.clients.is_quiet.get() && run.site().is_tiered("tiered") {
        all.extend(store_fails.then_some((Service::Store, Expected::Honest)));
    }
    if claims.nodes_work {
        let stopped = run.faults.all().into_iter().filter(|it| it.harm.stops_node());
        all.extend(stopped.filter_map(|it| Some((Service::Node(it.node?), Expected::Honest))));
    }
    if run.has("monitoring") {
        // A client reaches the quorum only through a broker.
        let has_broker = run.site().brokers().any(|it| run.faults.spare(it.id));
        let is_due = has_broker && Kafka::has_quorum(run);
        all.extend(is_due.then_some((Service::Change, Expected::Live)));
        all.extend(claims.has_quorum.then_some((Service::Change, Expected::Honest)));
    }
    all
}
