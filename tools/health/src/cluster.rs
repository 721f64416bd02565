//! The rules for a cluster, from what its brokers said.

use flowstone_client::Partition;
use flowstone_controller::REPAIR_PENDING_KEY;
use flowstone_wire::symptoms::Kind;

use crate::facts::{ClusterFacts, Topic, Voter, is_denial};
use crate::finding::{Finding, State, by_urgency, judge};
use crate::quorum::SILENCE_MS_MAX;
use crate::space::judge_space;

/// Records of the metadata log that a controller may lack for a moment.
const CONTROLLER_LAG_MAX: i64 = 1_000;
/// A controller that runs is heard twice a second.
const CONTROLLER_SILENCE_MS_MAX: i64 = 10_000;
/// The share of partitions that another replica than the preferred one may lead.
const DISPLACED_PERCENT_MAX: usize = 10;

/// The name of the check for damage.
pub const DAMAGED_SEGMENTS: &str = "damaged segments";

/// What to do if the quorum has no leader.
pub const NO_LEADER_ADVICE: &str = "Topics cannot be created or changed, and no leaders are elected. Start the controllers that are down: more than half must run. If their disks are lost, see `flowstone metadata recover --help`.";

/// The checks of `flowstone doctor` for a cluster, the most urgent first.
pub fn diagnose_cluster(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = of_brokers(cluster);
    findings.extend([offline(cluster), preferred_leaders(cluster)]);
    findings.extend(super::groups::check(cluster));
    findings.extend(SYMPTOMS.iter().filter_map(|rule| symptoms(cluster, rule)));
    findings.extend(io_choice(cluster));
    findings.extend(old_clients(cluster));
    findings.extend(super::tiered::check(cluster));
    findings.extend(super::racks::check(cluster));
    findings.extend(super::nodes::check(cluster, State::Warning));
    findings.extend(super::nodes::mirror_topics(cluster));
    findings.extend(controllers(cluster, CONTROLLER_SILENCE_MS_MAX));
    findings.extend(pending_repair(cluster));
    for disk in &cluster.disks {
        if let Some((total, free)) = disk.total_and_free {
            findings.push(judge_space(
                &format!("broker {} {}", disk.broker, disk.path),
                total,
                free,
            ));
        }
    }
    if cluster.is_denied() {
        let found = "the principal may not describe the cluster, so the quorum and the disks were not checked";
        let advice = "Give the principal Describe and DescribeConfigs on the cluster and on all topics, and Describe on all groups.";
        findings.push(Finding::new("permissions", State::Unknown, found, advice));
    }
    let unanswered = cluster.unanswered.iter().filter(|why| !is_denial(why));
    findings.extend(unanswered.map(|why| Finding::unknown("request", why.as_str())));
    by_urgency(findings)
}

/// The check and the advice for each kind of symptom.
const SYMPTOMS: &[(Kind, &str, &str)] = &[
    (
        Kind::SavedRecords,
        "saved records",
        "A leader lacked these records, as after an unclean election or with a disk from a snapshot. Read them with `flowstone log dump`, produce those that you need again, and remove the directory.",
    ),
    (
        Kind::WrongClock,
        "clocks",
        "Compare `date` on the nodes, and correct the wrong clock. Retention ignores a jump for an hour, and for as long as the active controller's clock is earlier. After a downtime of more than a day, a jump ends by itself.",
    ),
    (
        Kind::Restarts,
        "restarts",
        "`journalctl -u flowstone` on the broker's host says why it ends. `journalctl -k` shows whether the kernel has killed it.",
    ),
    (
        Kind::SlowDisk,
        "slow disks",
        "Producers wait for each flush. Look for errors with `journalctl -k` and `nvme smart-log`. `flowstone cluster drain` moves the leaders off the broker.",
    ),
    (
        Kind::FlushLimit,
        "flushing",
        "The drive flushes no more than it gets now. Raise the producers' batch.size and linger.ms, or add a drive. Or set flowstone.durability=written for the busy topics, which then acknowledge before the flush, as in Apache Kafka. `flowstone size` compares the three.",
    ),
    (
        Kind::SlowReplicas,
        "slow replicas",
        "Records have one copy less until the disk is quick again. Look for errors with `journalctl -k` and `nvme smart-log`, and for other programs that use the disk.",
    ),
    (
        Kind::SilentBroker,
        "silent brokers",
        "Leaders have removed the broker from ISRs, so that producers need not wait. If it is down, start it. Otherwise look for swapping or a paused virtual machine, and check the network between the brokers.",
    ),
    (
        Kind::CutOff,
        "cut-off brokers",
        "The broker could commit nothing, and has sent its clients to other brokers. Check the network between the nodes, and that more than half of the controllers run.",
    ),
    (
        Kind::RefusedBatches,
        "refused batches",
        "These records were not written. Correct the producer, or change the topic's limits with `flowstone configs set`.",
    ),
    (
        Kind::InvalidRecords,
        "invalid records",
        "These records were written, but consumers may fail to read them. Correct the producer before you set flowstone.value.validation=refuse.",
    ),
];

/// The advice for a silent broker that is back. Its symptom stays for some minutes.
const IN_SYNC_AGAIN: &str = "The broker is in sync again. To find the cause, look for swapping or a paused virtual machine, and check the network between the brokers.";

/// `None` without such a symptom: Apache Kafka reports none, so that does not show that all is well.
fn symptoms(
    cluster: &ClusterFacts,
    &(kind, check, advice): &(Kind, &'static str, &str),
) -> Option<Finding> {
    let mut all: Vec<_> = cluster.symptoms.iter().filter(|it| it.kind == kind as i8).collect();
    // Several brokers report the same broker or topic.
    all.sort_by_key(|it| (&it.subject, it.age_seconds));
    all.dedup_by_key(|it| it.subject.clone());
    let lines =
        all.iter().map(|it| format!("{}: {} ({} s ago)", it.subject, it.text, it.age_seconds));
    let evidence: Vec<_> = lines.map(|line| line.replace(char::is_control, " ")).collect();
    let is_back = kind == Kind::SilentBroker && cluster.under_replicated() == 0;
    let advice = if is_back { IN_SYNC_AGAIN } else { advice };
    (!evidence.is_empty()).then(|| judge(check, State::Warning, &evidence, "", advice))
}

/// `None` without a move.
fn moves(cluster: &ClusterFacts) -> Option<Finding> {
    let copying = partitions(cluster, |topic, partition| {
        cluster.added(topic, partition).iter().any(|id| !partition.isr.contains(id))
    });
    let advice = "A move copies them to new replicas, which are not in sync yet. `flowstone partitions moves` shows the progress.";
    (!copying.is_empty()).then(|| judge("moves", State::Warning, &copying, "", advice))
}

/// Whether the brokers use io_uring. `None` if no broker tells.
fn io_choice(cluster: &ClusterFacts) -> Option<Finding> {
    let of = |kind: Kind| cluster.symptoms.iter().filter(move |it| it.kind == kind as i8);
    let texts = |kind| {
        let mut texts: Vec<_> = of(kind).map(|it| it.text.replace(char::is_control, " ")).collect();
        texts.sort();
        texts.dedup();
        texts.join("; ")
    };
    let refused = of(Kind::UringRefused).map(|it| format!("{} uses epoll", it.subject));
    let evidence: Vec<_> = refused.map(|line| line.replace(char::is_control, " ")).collect();
    let as_wanted = texts(Kind::IoAsWanted);
    let causes = texts(Kind::UringRefused);
    let advice = format!(
        "epoll is as durable as io_uring, but slower. The cause: {causes}. To keep epoll, set flowstone.io=epoll."
    );
    (!evidence.is_empty() || !as_wanted.is_empty())
        .then(|| judge("I/O", State::Warning, &evidence, &as_wanted, &advice))
}

fn pending_repair(cluster: &ClusterFacts) -> Option<Finding> {
    cluster.brokers.iter().find(|it| it.setting(REPAIR_PENDING_KEY) == "true")?;
    let found = "a repair of the metadata is not confirmed";
    let advice = "Retention and compaction wait, so the disks fill up. `flowstone metadata confirm` shows what they will delete, and asks.";
    Some(Finding::new("repair", State::Warning, found, advice))
}

/// Software that uses request versions which Kafka 4 has removed: a part of its default client id, and the setting that helps.
const OLD_CLIENTS: [(&str, &str); 5] = [
    ("telegraf", "In Telegraf, set `kafka_version = \"2.8.0\"`."),
    ("faust", "In Faust, set `topic_allow_declare=False`, and create its topics yourself."),
    ("burrow", "Upgrade Burrow, and set `kafka-version` in its client profile."),
    ("sarama", "In sarama, set `Config.Version` to 2.1.0 or later, or upgrade it."),
    ("rdkafka", "In librdkafka, set `api.version.request=true`, or upgrade it."),
];

/// Gives the settings of the software that the client ids name. If one id names none, it gives all settings.
fn old_clients(cluster: &ClusterFacts) -> Option<Finding> {
    let refused = cluster.symptoms.iter().filter(|it| it.kind == Kind::RefusedVersion as i8);
    let software = |client: &str| OLD_CLIENTS.iter().find(|(name, _)| client.contains(name));
    let named: Option<Vec<_>> = refused.map(|it| software(&it.subject.to_lowercase())).collect();
    let fitting =
        OLD_CLIENTS.iter().filter(|it| named.as_ref().is_none_or(|named| named.contains(it)));
    let mut advice = vec![
        "The broker closes their connections, as Kafka 4 does. A client must use the requests of Kafka 2.1 or later.",
    ];
    advice.extend(fitting.map(|(_, setting)| *setting));
    symptoms(cluster, &(Kind::RefusedVersion, "old clients", &advice.join(" ")))
}

fn preferred_leaders(cluster: &ClusterFacts) -> Finding {
    let mut evidence = partitions(cluster, |_, it| {
        it.replicas
            .first()
            .filter(|first| !cluster.is_drained(**first))
            .is_some_and(|first| it.leader >= 0 && *first != it.leader && it.isr.contains(first))
    });
    let all: usize = cluster.topics.iter().map(|topic| topic.partitions.len()).sum();
    if evidence.len() * 100 <= all * DISPLACED_PERCENT_MAX {
        evidence.clear();
    }
    let advice = "Their preferred replicas are in sync but do not lead, so other brokers carry more load. `flowstone partitions elect` elects them.";
    judge(
        "preferred leaders",
        State::Warning,
        &evidence,
        "nearly all that are in sync lead",
        advice,
    )
}

/// Whether all brokers, replicas and voters are there.
pub fn availability(cluster: &ClusterFacts) -> Vec<Finding> {
    of_brokers(cluster).into_iter().chain(controllers(cluster, SILENCE_MS_MAX)).collect()
}

fn of_brokers(cluster: &ClusterFacts) -> Vec<Finding> {
    let always = [fenced, advertised, leaderless, refusing, lagging_replicas];
    let if_found = [stuck_metadata(cluster), damaged_segments(cluster), moves(cluster)];
    always.into_iter().map(|rule| rule(cluster)).chain(if_found.into_iter().flatten()).collect()
}

/// `None` without evidence, because only Flowstone brokers report it, and only of the records that were read.
fn damaged_segments(cluster: &ClusterFacts) -> Option<Finding> {
    let damaged = cluster.symptoms.iter().filter(|it| it.kind == Kind::DamagedSegment as i8);
    let lines = damaged.map(|it| format!("{}: {}", it.subject, it.text));
    let evidence: Vec<_> = lines.map(|line| line.replace(char::is_control, " ")).collect();
    let advice = "Consumers of this replica wait at that offset. The broker replaces the records from another replica, and drops \
         nothing before that. Start the replicas that are down, or free the space that a new copy needs. If the damage stays, see \"Damaged files\" in \
         docs/repair.md.";
    (!evidence.is_empty()).then(|| judge(DAMAGED_SEGMENTS, State::Wrong, &evidence, "", advice))
}

/// `None` without evidence, because only Flowstone brokers report it. Without an active controller, no broker gets metadata.
fn stuck_metadata(cluster: &ClusterFacts) -> Option<Finding> {
    let has_controller = cluster.quorum.as_ref().is_none_or(|quorum| quorum.leader >= 0);
    let evidence: Vec<_> =
        cluster.stuck.iter().map(|(id, why)| format!("broker {id}: {why}")).collect();
    let advice = "The broker may not learn of new topics and leaders. Check the disk of its metadata log, and its connection to the controllers.";
    (has_controller && !evidence.is_empty())
        .then(|| judge("metadata", State::Wrong, &evidence, "", advice))
}

fn fenced(cluster: &ClusterFacts) -> Finding {
    let fenced = cluster.brokers.iter().filter(|broker| broker.fenced);
    let evidence: Vec<_> = fenced.map(|it| format!("broker {} is fenced", it.id)).collect();
    let advice = "The controller receives no heartbeats from the broker. See `systemctl status flowstone` on its host, and \
         check the network between them.";
    judge("brokers", State::Wrong, &evidence, &format!("{} serve", cluster.brokers.len()), advice)
}

fn advertised(cluster: &ClusterFacts) -> Finding {
    let away = cluster.brokers.iter().filter(|broker| !broker.fenced);
    let evidence: Vec<_> = away
        .filter_map(|it| {
            let why = it.reached.as_ref().err()?;
            Some(format!("broker {} at {}: {why}", it.id, it.address))
        })
        .collect();
    let advice = "The broker advertises this address. If the broker is down, start it. If it runs, set advertised.listeners \
         to a name and port that clients can reach, and restart the broker.";
    judge(
        "addresses",
        State::Wrong,
        &evidence,
        "each broker is reachable at its advertised address",
        advice,
    )
}

fn controllers(cluster: &ClusterFacts, silence_ms_max: i64) -> Option<Finding> {
    const CHECK: &str = "controllers";
    let quorum = cluster.quorum.as_ref()?;
    if quorum.leader < 0 {
        let advice = NO_LEADER_ADVICE;
        return Some(Finding::new(
            CHECK,
            State::Wrong,
            "no controller is active, or the broker cannot reach it",
            advice,
        ));
    }
    // A quiet cluster writes few records, so a controller that is away lacks few.
    let brokers = quorum.voters.iter().filter(|it| it.is_only_broker);
    let brokers: Vec<_> = brokers
        .map(|it| format!("voter {} is a broker without the controller role", it.id))
        .collect();
    if !brokers.is_empty() {
        let advice = "It never votes, so the next election may fail. Run `flowstone quorum remove` for it before you stop a controller.";
        return Some(judge(CHECK, State::Wrong, &brokers, "", advice));
    }
    let trouble = |&Voter { id, lag, silent_ms, .. }: &Voter| match lag {
        None => Some(format!("controller {id} has not fetched since the election")),
        Some(_) if id == quorum.leader && silent_ms > SILENCE_MS_MAX => Some(format!(
            "the disk of the active controller {id} has flushed nothing for {} s",
            silent_ms / 1000
        )),
        Some(_) if silent_ms > silence_ms_max => {
            Some(format!("controller {id} has not fetched for {} s", silent_ms / 1000))
        }
        Some(lag) => {
            (lag > CONTROLLER_LAG_MAX).then(|| format!("controller {id} lacks {lag} records"))
        }
    };
    let evidence: Vec<_> = quorum.voters.iter().filter_map(trouble).collect();
    let advice =
        "The controller is down or slow, and the next failure may stop the cluster. See its log.";
    let good = format!("{} leads", quorum.leader);
    // The leader resigns if the others can do without it.
    let hangs =
        quorum.voters.iter().any(|it| it.id == quorum.leader && it.silent_ms > SILENCE_MS_MAX);
    Some(judge(CHECK, if hangs { State::Wrong } else { State::Warning }, &evidence, &good, advice))
}

/// The partitions for which `is_bad` holds.
pub fn partitions(
    cluster: &ClusterFacts,
    is_bad: impl Fn(&Topic, &Partition) -> bool,
) -> Vec<String> {
    described_partitions(cluster, |topic, partition| is_bad(topic, partition).then(String::new))
}

/// The partitions for which `describe` has a text, each followed by that text.
fn described_partitions(
    cluster: &ClusterFacts,
    describe: impl Fn(&Topic, &Partition) -> Option<String>,
) -> Vec<String> {
    let all = cluster.topics.iter().flat_map(|it| std::iter::repeat(it).zip(&it.partitions));
    all.filter_map(|(topic, partition)| {
        let text = describe(topic, partition)?;
        Some(format!("{}-{}{text}", topic.name, partition.index))
    })
    .collect()
}

fn leaderless(cluster: &ClusterFacts) -> Finding {
    let evidence = partitions(cluster, |_, partition| partition.leader < 0);
    let advice = "They can neither be written nor read. Bring back the brokers or disks that hold them; `flowstone topics describe --under-replicated` names the brokers.";
    judge("leaders", State::Wrong, &evidence, "each partition has one", advice)
}

/// Why the first of these replicas that takes no records takes none, such as ` (broker 4: its disk is full)`.
fn first_broken<'a>(
    cluster: &ClusterFacts,
    (topic, partition): (&Topic, &Partition),
    mut brokers: impl Iterator<Item = &'a i32>,
) -> Option<String> {
    brokers.find_map(|id| {
        Some(format!(" (broker {id}: {})", cluster.why_broken(topic, partition, *id)?))
    })
}

fn refusing(cluster: &ClusterFacts) -> Finding {
    let mut broken = described_partitions(cluster, |topic, partition| {
        let why = first_broken(cluster, (topic, partition), partition.isr.iter());
        why.filter(|_| partition.leader >= 0)
    });
    let evidence = partitions(cluster, |topic, partition| {
        partition.leader >= 0 && partition.isr.len() < cluster.min_in_sync(topic, partition)
    });
    if !broken.is_empty() {
        broken.extend(evidence);
        let advice = "Producers wait, or get KAFKA_STORAGE_ERROR. The broker's log has the cause, and docs/repair.md the remedy.";
        return judge("writable", State::Wrong, &broken, "", advice);
    }
    let advice = "Producers with acks=all are refused: fewer replicas are in sync than min.insync.replicas. Start the \
         brokers that are down.";
    judge("writable", State::Wrong, &evidence, "each partition accepts acks=all", advice)
}

fn lagging_replicas(cluster: &ClusterFacts) -> Finding {
    let evidence = described_partitions(cluster, |topic, partition| {
        let outside = partition.replicas.iter().filter(|id| !partition.isr.contains(id));
        let lags = cluster.is_under_replicated(topic, partition);
        first_broken(cluster, (topic, partition), outside).or(lags.then(String::new))
    });
    let advice = "Some of their replicas are not in sync: a broker is down or slow, or its disk takes no records. `flowstone topics describe --under-replicated` shows which.";
    judge("replicas", State::Warning, &evidence, "all are in sync", advice)
}

fn offline(cluster: &ClusterFacts) -> Finding {
    let offline = cluster.disks.iter().filter_map(|disk| {
        Some(format!("broker {} {}: {}", disk.broker, disk.path, disk.problem.as_ref()?))
    });
    let evidence: Vec<_> = offline.collect();
    let advice = "A write failed, and the directory is offline until a restart. The node's log says which write. Repair or replace the disk, then restart the node.";
    judge("disks", State::Wrong, &evidence, "all are online", advice)
}
