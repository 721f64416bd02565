//! S36: three brokers have a replica each of many partitions. All time-outs are the defaults.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flowstone_client::Error;
use flowstone_launcher::cpu;
use flowstone_wire::ErrorCode;

use super::{LEDGER, LEDGER_PARTITIONS, admin, ending, goes_on, load, plan, start, without};
use crate::client::cluster::{Partitions, live_brokers, not_served, partitions};
use crate::client::{Client, Placement, accept_existing, create_topic, plain_batch, produce};
use crate::load::Load;
use crate::probe::{MIB, held, mappings};
use crate::scenarios::many::{FILES_PER_PARTITION, IDLE_FOR, IDLE_SHARE_MAX, READY_WITHIN};
use crate::stage::{Cluster, Layout, PATIENCE, Stage};

/// Partitions of one topic.
const OF_TOPIC: u32 = 1_000;
/// Mappings of a process, however many partitions it has.
const MAPPINGS_MAX: usize = 1_000;
/// `flowstone.broker.disconnect.grace.ms`: a broker is not fenced sooner after its end.
const GRACE: Duration = Duration::from_millis(500);
/// From the fencing of a broker until others serve all its partitions.
const LED_WITHIN: Duration = Duration::from_secs(2);
/// With more partitions, the cores that the nodes share decide that time. It is then only reported.
const TIMED_PARTITIONS_MAX: u32 = 10_000;
/// `controller.quorum.fetch.timeout.ms`.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// From the end of that time until another controller has committed a change.
const SERVES_WITHIN: Duration = Duration::from_secs(1);

/// Writes that are timed, and the pause between two.
const QUIET_WRITES: usize = 50;
const QUIET_PAUSE: Duration = Duration::from_millis(100);
/// Such a write among all partitions, as a multiple of one among those of a single topic.
const QUIET_TIMES_MAX: f64 = 3.0;

/// With the usual load on a few of them.
fn start_many(stage: &mut Stage) -> anyhow::Result<(Cluster, Load)> {
    let mut cluster = start(stage, with_memory(stage, Layout::separate()))?;
    let began = Instant::now();
    create(&mut cluster, 0..stage.partitions())?;
    stage.count("partitions", stage.partitions().into());
    stage.at_most("seconds to create", began.elapsed().as_secs_f64());
    let load = load(&mut cluster, plan(LEDGER, LEDGER_PARTITIONS))?;
    Ok((cluster, load))
}

fn with_memory(stage: &Stage, layout: Layout) -> Layout {
    let memory = (128 * MIB).max(u64::from(stage.partitions()) * 16_000);
    layout.set("flowstone.memory.bytes", &memory.to_string())
}

/// The topic that begins with this partition of all.
fn topic_from(first: u32) -> String {
    format!("many-{first}")
}

/// Makes the topics that have these partitions of all, and waits until each is served.
fn create(cluster: &mut Cluster, all: Range<u32>) -> anyhow::Result<()> {
    for first in all.clone().step_by(OF_TOPIC as usize) {
        let partitions = OF_TOPIC.min(all.end - first) as i32;
        let placement = Placement::Spread { partitions, replicas: 3 };
        let topic = topic_from(first);
        admin::create(cluster, &topic, &placement, &[])?;
        are_served(cluster, Some(&[&topic]), &[])?;
    }
    Ok(())
}

/// Waits until each partition of these topics, or of all, has a leader that is not `dead` and tells the partition's end.
fn are_served(cluster: &mut Cluster, topics: Option<&[&str]>, dead: &[i32]) -> anyhow::Result<()> {
    let live = without(&cluster.broker_ids(), dead);
    cluster.until("all partitions to be served", |cluster| {
        let told = partitions(&mut admin::connect(cluster, live[0])?, topics)?;
        let mut led = BTreeMap::<i32, BTreeMap<&str, Vec<i32>>>::new();
        for (topic, states) in &told {
            for (index, state) in (0..).zip(states) {
                let leader = state.leader.filter(|id| live.contains(id));
                let leader = leader.with_context(|| format!("{topic}-{index}: {state:?}"))?;
                led.entry(leader).or_default().entry(topic).or_default().push(index);
            }
        }
        for (id, partitions) in &led {
            let left = not_served(&mut admin::connect(cluster, *id)?, partitions)?;
            ensure!(left == 0, "broker {id} does not serve {left} of its partitions");
        }
        Ok(())
    })
}

/// The broker that leads the most partitions, and how many.
fn busiest(whole: &Partitions, cluster: &Cluster) -> anyhow::Result<(i32, usize)> {
    let led = |id| whole.values().flatten().filter(|state| state.leader == Some(id)).count();
    let all = cluster.broker_ids().into_iter().map(|id| (id, led(id)));
    all.max_by_key(|(_, led)| *led).context("there is no broker")
}

/// One broker is killed and started again.
pub fn restart(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, mut load) = start_many(stage)?;
    for _ in 0..stage.rounds(1, 1) {
        let (victim, _) = busiest(&admin::whole(&mut cluster)?, &cluster)?;
        cluster.kill(&[victim])?;
        goes_on(&load)?;
        let ready = cluster.start(&[victim])?;
        stage.within("seconds to ready", ready, READY_WITHIN);
        let began = Instant::now();
        admin::whole(&mut cluster)?;
        stage.at_most("seconds to all in sync after that", began.elapsed().as_secs_f64());
        goes_on(&load)?;
    }
    load.settle()?;
    sleep(Duration::from_secs(5)); // What follows a start and a load (flushes) is not idleness.
    let pids: Vec<_> = cluster.ids().into_iter().map(|id| (id, cluster.daemon(id).pid())).collect();
    let before = pids.iter().map(|(_, pid)| cpu(*pid)).collect::<anyhow::Result<Vec<_>>>()?;
    sleep(IDLE_FOR);
    for ((id, pid), before) in pids.into_iter().zip(before) {
        let share = cpu(pid)?.saturating_sub(before).as_secs_f64() / IDLE_FOR.as_secs_f64();
        let held = held(pid)?;
        let mappings = mappings(pid)?;
        stage.at_most("files", held.files as f64);
        stage.at_most("mappings", mappings as f64);
        stage.at_most("MiB resident", (held.bytes / MIB) as f64);
        stage.at_most("% of a core, idle", share * 100.0);
        let files_max = u64::from(stage.partitions().max(OF_TOPIC)) * FILES_PER_PARTITION;
        ensure!(held.files <= files_max, "node {id} has {} open files", held.files);
        ensure!(mappings <= MAPPINGS_MAX, "node {id} has {mappings} mappings");
        if share > IDLE_SHARE_MAX {
            stage.too_slow(format!(
                "node {id} takes {:.1} % of a core with nothing to do",
                share * 100.0
            ));
        }
    }
    ending::judge(stage, cluster, [load])
}

/// Kills the broker that leads the most, right after `before`, and waits until others serve its partitions. The time counts
/// from the earliest moment at which the broker can be fenced, and includes the questions that show who leads.
fn kill_busiest(
    stage: &mut Stage,
    cluster: &mut Cluster,
    before: impl FnOnce(),
) -> anyhow::Result<i32> {
    // Otherwise all nodes would apply the metadata on the first core.
    cluster.ids().into_iter().try_for_each(|id| cluster.daemon(id).unpin())?;
    let whole = admin::whole(cluster)?;
    let (victim, led) = busiest(&whole, cluster)?;
    let live = without(&cluster.broker_ids(), &[victim]);
    // The partitions of a topic get their leaders in order. Questions about all of them would delay the elections.
    let mut last_led = BTreeMap::new();
    for (topic, states) in &whole {
        let last = states.iter().rposition(|state| state.leader == Some(victim));
        last_led.extend(last.map(|index| (topic.as_str(), vec![index as i32])));
    }
    let clients = live.iter().map(|id| admin::connect(cluster, *id));
    let mut clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
    before();
    let killed = Instant::now();
    cluster.kill(&[victim])?;
    cluster.until("new leaders", |_| {
        let mut served = 0;
        for client in &mut clients {
            served += last_led.len() - not_served(client, &last_led)?;
        }
        ensure!(served == last_led.len(), "only {served} topics have them");
        Ok(())
    })?;
    let elected = killed.elapsed();
    // The fencing follows the changes of all partitions in the metadata log.
    cluster.until("the broker to be fenced", |cluster| {
        for id in &live {
            let brokers = live_brokers(&mut admin::connect(cluster, *id)?)?;
            ensure!(!brokers.contains(&victim), "broker {id} does not know of it");
        }
        Ok(())
    })?;
    let known = killed.elapsed();
    are_served(cluster, None, &[victim])?;
    let served = killed.elapsed();
    stage.say(&format!(
        "broker {victim} led {led} partitions: others lead them {elected:.2?} after the kill, all ISRs have changed after {known:.2?}, and all partitions are checked after {served:.2?}"
    ));
    let took = served.saturating_sub(GRACE);
    let limit = if stage.partitions() > TIMED_PARTITIONS_MAX { Duration::MAX } else { LED_WITHIN };
    stage.within("seconds from fencing to all led elsewhere", took, limit);
    Ok(victim)
}

/// The broker that leads the most is killed under load. A tenth of the partitions has records.
pub fn failover(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_many(stage)?;
    for first in (0..stage.partitions()).step_by(10 * OF_TOPIC as usize) {
        let mut write = writer(&mut cluster, first, OF_TOPIC as usize)?;
        (0..OF_TOPIC).try_for_each(|_| write(Duration::ZERO).map(drop))?;
    }
    for _ in 0..stage.rounds(1, 2) {
        let victim = kill_busiest(stage, &mut cluster, || _ = load.take_longest_gap())?;
        goes_on(&load)?;
        stage.at_most("longest gap, s", load.take_longest_gap().as_secs_f64());
        cluster.start(&[victim])?;
    }
    ending::judge(stage, cluster, [load])
}

/// The active controller is killed. Another one serves when it has created a topic.
pub fn takeover(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_many(stage)?;
    for round in 0..stage.rounds(1, 3) {
        let active = admin::voters_follow(&mut cluster)?.leader;
        let others = cluster.controllers.iter().filter(|(id, _)| **id != active);
        let others = others.map(|(_, address)| Client::connect(*address, PATIENCE));
        let mut others = others.collect::<Result<Vec<_>, _>>()?;
        let killed = Instant::now();
        cluster.kill(&[active])?;
        cluster.until("another controller to create a topic", |_| {
            let mut refusals = Vec::new();
            for client in &mut others {
                match accept_existing(create_topic(client, &format!("after-{round}"), 1, &[])) {
                    Ok(()) => return Ok(()),
                    Err(refusal @ Error::Refused { .. }) => refusals.push(refusal.to_string()),
                    Err(error) => return Err(error.into()),
                }
            }
            anyhow::bail!("{refusals:?}")
        })?;
        let serves = killed.elapsed();
        stage.say(&format!("controller {active} is killed: another one serves after {serves:.2?}"));
        stage.within(
            "seconds from the time-out to a change",
            serves.saturating_sub(FETCH_TIMEOUT),
            SERVES_WITHIN,
        );
        cluster.start(&[active])?;
        goes_on(&load)?;
        stage.at_most("longest gap, s", load.take_longest_gap().as_secs_f64());
    }
    ending::judge(stage, cluster, [load])
}

/// Measures an idle cluster and single writes, with one topic, while the others are created, and with all. Then a broker is killed. Brokers have one
/// shard each.
pub fn quiet(stage: &mut Stage) -> anyhow::Result<()> {
    let layout = Layout { voters: vec![1], ..Layout::separate() }.set("flowstone.shards", "1");
    let mut cluster = start(stage, with_memory(stage, layout))?;
    let few = OF_TOPIC.min(stage.partitions());
    let all = stage.partitions();
    create(&mut cluster, 0..few)?;
    let (_, among_few) = idle_and_write(stage, &mut cluster, few)?;
    let beside = write_beside_creation(stage, &mut cluster, few..all)?;
    let beside = beside.as_secs_f64() / among_few.as_secs_f64();
    stage.at_most("a write while partitions are created, as a multiple of one before", beside);
    if beside > QUIET_TIMES_MAX {
        stage.too_slow(format!(
            "a write takes {beside:.1} times as long while partitions are created"
        ));
    }
    let (share, among_all) = idle_and_write(stage, &mut cluster, all)?;
    let times = among_all.as_secs_f64() / among_few.as_secs_f64();
    stage.count("partitions", all.into());
    stage.at_most("% of a core, idle", share * 100.0);
    stage.at_most("a write, as a multiple of one among 1,000", times);
    if share > IDLE_SHARE_MAX || times > QUIET_TIMES_MAX {
        stage.too_slow(format!(
            "an idle broker takes {:.1} % of a core, and a write {times:.1} times as long",
            share * 100.0
        ));
    }
    kill_busiest(stage, &mut cluster, || {})?;
    cluster.must_run()
}

/// A function that writes one record to the next of a topic's first `count` partitions, and then pauses. It returns the time of the write.
fn writer(
    cluster: &mut Cluster,
    first: u32,
    count: usize,
) -> anyhow::Result<impl FnMut(Duration) -> anyhow::Result<Duration> + use<>> {
    let name = topic_from(first);
    let topic = admin::whole(cluster)?.remove(&name).context("the topic is gone")?;
    let clients = cluster.broker_ids().into_iter().map(|id| Ok((id, admin::connect(cluster, id)?)));
    let mut clients = clients.collect::<anyhow::Result<BTreeMap<_, _>>>()?;
    let mut index = 0_usize;
    Ok(move |pause: Duration| {
        index = (index + 1) % count.min(topic.len());
        let leader =
            topic[index].leader.and_then(|id| clients.get_mut(&id)).context("no leader")?;
        let began = Instant::now();
        let code = produce(leader, &name, index as i32, plain_batch(&[b"quiet"]))?.code;
        ensure!(code == ErrorCode::None, "{name}-{index}: {code}");
        let took = began.elapsed();
        sleep(pause);
        Ok(took)
    })
}

/// Creates these partitions. Returns the median time of a write to another partition meanwhile.
fn write_beside_creation(
    stage: &mut Stage,
    cluster: &mut Cluster,
    new: Range<u32>,
) -> anyhow::Result<Duration> {
    let mut write = writer(cluster, 0, QUIET_WRITES)?;
    let is_over = AtomicBool::new(false);
    let began = Instant::now();
    let mut took = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut took = vec![write(QUIET_PAUSE)?];
            while !is_over.load(Relaxed) {
                took.push(write(QUIET_PAUSE)?);
            }
            anyhow::Ok(took)
        });
        let created = create(cluster, new);
        is_over.store(true, Relaxed);
        created.and(writer.join().expect("the writer returns its errors"))
    })?;
    took.sort_unstable();
    let all = began.elapsed();
    let median = took[took.len() / 2];
    let longest = took[took.len() - 1];
    stage.say(&format!(
        "created in {all:.1?}: a write takes {median:.1?}, the longest {longest:.1?}"
    ));
    Ok(median)
}

/// The share of a core that the busiest idle broker takes, and the median time of a write to a partition without traffic.
fn idle_and_write(
    stage: &mut Stage,
    cluster: &mut Cluster,
    count: u32,
) -> anyhow::Result<(f64, Duration)> {
    let ids = cluster.broker_ids();
    let mut write = writer(cluster, 0, QUIET_WRITES)?;
    let mut write_to_each = |pause: Duration| -> anyhow::Result<Vec<Duration>> {
        (0..QUIET_WRITES).map(|_| write(pause)).collect()
    };
    write_to_each(Duration::ZERO)?; // A first record also makes the files of its log.
    sleep(Duration::from_secs(10)); // The followers open their last logs.
    let used =
        || ids.iter().map(|id| cpu(cluster.daemon(*id).pid())).collect::<anyhow::Result<Vec<_>>>();
    let before = used()?;
    sleep(IDLE_FOR);
    let busiest =
        used()?.into_iter().zip(before).map(|(now, before)| now.saturating_sub(before)).max();
    let share = busiest.unwrap_or_default().as_secs_f64() / IDLE_FOR.as_secs_f64();
    let mut took = write_to_each(QUIET_PAUSE)?;
    took.sort_unstable();
    let median = took[took.len() / 2];
    stage.say(&format!(
        "{count} partitions: an idle broker takes {:.1} % of a core, a write {median:.1?}",
        share * 100.0
    ));
    Ok((share, median))
}
