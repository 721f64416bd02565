//! S28, S29: scripted changes of the leader, after which replicas and consumers must find where logs part.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use flowstone_wire::ErrorCode;

use super::single::{self, Acks, Promised};
use super::{admin, ending, goes_on, start_loaded, without};
use crate::client::cluster::end_of_epoch;
use crate::client::{Placement, Wanted, code, fetch_in_epoch, fetch_request};
use crate::stage::{Cluster, Layout, Stage};

const GAMES: &str = "games";
/// Records of each step of an unclean election.
const RECORDS: usize = 5;
/// No broker that a script pauses is fenced for that, however slow the machine is. One that is killed is fenced at once.
const SESSION_MS: &str = "30000";

/// Is given the three brokers, the leader first.
type Game = fn(&mut Cluster, [i32; 3]) -> anyhow::Result<()>;

/// S28.
pub fn games(stage: &mut Stage) -> anyhow::Result<()> {
    let layout = Layout::separate()
        .set("broker.session.timeout.ms", SESSION_MS)
        .set("flowstone.silence.ms", "0");
    let (mut cluster, load) = start_loaded(stage, layout)?;
    admin::create(&mut cluster, GAMES, &Placement::Spread { partitions: 1, replicas: 3 }, &[])?;
    let mut promised = Promised::new(GAMES);
    let games: [(_, Game); 4] = [
        ("empty epochs", empty_epochs),
        ("one record in each epoch", single_records),
        ("a follower misses two epochs", missed_epochs),
        ("three logs that differ", three_logs),
    ];
    for _ in 0..stage.rounds(1, 3) {
        for (name, game) in games {
            let mut brokers = [4, 5, 6];
            brokers.sort_by_cached_key(|_| stage.random.bits());
            let mut play = || {
                admin::make_leader(&mut cluster, GAMES, brokers[0])?;
                promised.write(&mut cluster)?;
                game(&mut cluster, brokers)?;
                admin::whole(&mut cluster)?;
                promised.check(&mut cluster)?;
                goes_on(&load)
            };
            play().with_context(|| format!("{name}, with the brokers {brokers:?}"))?;
        }
    }
    stage.count("leader epochs", admin::state(&cluster, GAMES)?.epoch as u64);
    let mut truncations = 0;
    for id in cluster.broker_ids() {
        let said = cluster.launch(id).said();
        let cuts = said.lines().filter(|line| line.contains(GAMES) && line.contains("truncat"));
        truncations += cuts.count() as u64;
    }
    ensure!(truncations > 0, "no broker has logged a truncation: this shows nothing");
    stage.count("truncations", truncations);
    ending::judge(stage, cluster, [load])
}

/// KAFKA-10706.
fn empty_epochs(cluster: &mut Cluster, [a, b, c]: [i32; 3]) -> anyhow::Result<()> {
    [b, c, a].into_iter().try_for_each(|next| admin::make_leader(cluster, GAMES, next))
}

/// KIP-279.
fn single_records(cluster: &mut Cluster, [a, b, c]: [i32; 3]) -> anyhow::Result<()> {
    [b, c, a].into_iter().try_for_each(|next| {
        single::write(cluster, GAMES, "single", Acks::Leader)?;
        admin::make_leader(cluster, GAMES, next)
    })
}

/// KAFKA-7164: the follower has a record of the first epoch that the later leaders may lack.
fn missed_epochs(cluster: &mut Cluster, [a, b, c]: [i32; 3]) -> anyhow::Result<()> {
    cluster.freeze(&[b])?;
    unreplicated(cluster)?;
    cluster.freeze(&[c])?;
    cluster.thaw(&[b])?;
    for next in [b, a] {
        admin::make_leader(cluster, GAMES, next)?;
        single::write(cluster, GAMES, "missed", Acks::Leader)?;
    }
    cluster.thaw(&[c])
}

/// KIP-101, KAFKA-6361: each broker leads once, and appends what the others do not get.
fn three_logs(cluster: &mut Cluster, [a, b, c]: [i32; 3]) -> anyhow::Result<()> {
    let mut left = vec![a, b, c];
    for _ in 0..2 {
        let leader = admin::leader(cluster, GAMES, &without(&[a, b, c], &left))?;
        left = without(&left, &[leader]);
        single::write(cluster, GAMES, "first of its leader", Acks::Leader)?;
        cluster.freeze(&left)?;
        unreplicated(cluster)?;
        cluster.kill(&[leader])?;
        cluster.thaw(&left)?;
    }
    single::write(cluster, GAMES, "of the last leader", Acks::Leader)?;
    cluster.start(&without(&[a, b, c], &left))?;
    Ok(())
}

/// A follower that is paused still gets the answer to the fetch that it has sent. It does not get what follows.
fn unreplicated(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..3 {
        single::write(cluster, GAMES, "unreplicated", Acks::Leader)?;
        sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// S29: two topics on the same two brokers. Only one of them allows an unclean election.
pub fn unclean(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, Layout::separate())?;
    let ahead = 4;
    let behind = 5;
    for (topic, allows) in [("unclean", "true"), ("clean", "false")] {
        let configs = [("unclean.leader.election.enable", allows), ("min.insync.replicas", "1")];
        let configs = configs.map(|(key, value)| (key, value.to_owned()));
        admin::create(&mut cluster, topic, &Placement::On(vec![vec![ahead, behind]]), &configs)?;
    }
    let mut unclean = Promised::new("unclean");
    let mut clean = Promised::new("clean");
    for _ in 0..stage.rounds(1, 2) {
        (0..RECORDS).try_for_each(|_| unclean.write(&mut cluster))?;
        let common = single::read(&mut cluster, "unclean")?.len() as i64;
        cluster.stop(&[behind])?;
        for _ in 0..RECORDS {
            single::write(&mut cluster, "unclean", "on one replica", Acks::All)?;
            clean.write(&mut cluster)?;
        }
        let read = single::read(&mut cluster, "unclean")?;
        let epoch = read.last().context("nothing was read")?.epoch;
        cluster.kill(&[ahead])?;
        cluster.start(&[behind])?;
        admin::leader(&mut cluster, "unclean", &[ahead])?;
        // The new log grows beyond the consumer's position, so only the epoch can tell.
        (0..2 * RECORDS).try_for_each(|_| unclean.write(&mut cluster))?;
        consumer_is_told(&cluster, read.len() as i64, epoch, common)?;
        let state = admin::state(&cluster, "clean")?;
        ensure!(state.leader.is_none(), "a replica that is not in sync leads: {state:?}");
        cluster.start(&[ahead])?;
        admin::whole(&mut cluster)?;
        unclean.check(&mut cluster)?;
        clean.check(&mut cluster)?;
        goes_on(&load)?;
        stage.count("records lost by unclean elections", (read.len() as i64 - common) as u64);
    }
    ending::judge(stage, cluster, [load])
}

/// A consumer has read up to `position`, last in `epoch`. Each of its three ways must show that the log was cut to `end`.
fn consumer_is_told(cluster: &Cluster, position: i64, epoch: i32, end: i64) -> anyhow::Result<()> {
    let mut client = single::to_leader(cluster, "unclean")?;
    let wanted =
        Wanted { partition: 0, offset: position, bytes_max: 1 << 20, wait: Duration::ZERO };
    let fenced = fetch_in_epoch(&mut client, "unclean", wanted, epoch)?.code;
    ensure!(fenced == ErrorCode::FencedLeaderEpoch, "a fetch in the old epoch gets {fenced}");
    let told = end_of_epoch(&mut client, "unclean", epoch)?;
    ensure!(told == end, "OffsetForLeaderEpoch says {told}; the log was cut to {end}");
    let mut request = fetch_request("unclean", wanted);
    request.topics[0].partitions[0].last_fetched_epoch = epoch;
    let response = client.ask(12, &request)?;
    let answer = response.responses.first().and_then(|topic| topic.partitions.first());
    let answer = answer.context("no answer of the partition")?;
    let told = answer.diverging_epoch.end_offset;
    let error = code(answer.error_code);
    let has_records = answer.records.iter().any(|it| !it.is_empty());
    ensure!(
        told == end && !has_records,
        "a fetch says that logs part at {told} ({error}), not at {end}"
    );
    Ok(())
}
