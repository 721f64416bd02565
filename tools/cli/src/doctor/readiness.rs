//! The review before production: each point with what was found, and why it matters.

use flowstone_health::local_setting;

use super::room::{self, Room};
use super::{
    Broker, ClusterFacts, Facts, NodeFile, Topic, certificates, host_of, is_loopback, judge,
    placement, security, some_of,
};
use crate::finding::{Finding, State};

/// Every point.
pub fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![start_at_boot(facts), encryption(facts)];
    findings.extend(certificates::check(facts));
    match &facts.cluster {
        Err(why) if facts.instead.is_some() => findings.push(Finding::unknown("broker", why)),
        Err(why) => findings.push(Finding::new(
            "broker",
            State::Wrong,
            why,
            "Start the cluster first: most points are read from its brokers.",
        )),
        Ok(cluster) => {
            let node = facts.file.as_ref().and_then(|file| file.as_ref().ok());
            findings.extend(placement::check(cluster, node));
            findings.extend(security::check(cluster));
            findings.extend([
                unclean_elections(cluster),
                retention(cluster, node),
                durability(cluster),
            ]);
            for broker in cluster.brokers.iter().filter(|broker| !broker.settings.is_empty()) {
                findings.extend([advertised(broker), topic_creation(broker), metrics(broker)]);
            }
            findings.extend(left_out(cluster));
        }
    }
    findings.extend([
        by_hand(
            "alerts",
            "Load alerts.yml into Prometheus, stop a node, and check that somebody is notified.",
        ),
        by_hand(
            "failover",
            "Stop each node once under load, also with SIGKILL, and measure what clients notice.",
        ),
    ]);
    let host = facts.host.iter().filter(|finding| finding.check != "encryption");
    findings.extend(host.filter(|finding| finding.state != State::Unknown).cloned());
    findings
}

/// What was not read must not pass for ready.
fn left_out(cluster: &ClusterFacts) -> Option<Finding> {
    let away = cluster.brokers.iter().filter(|broker| broker.fenced || broker.reached.is_err());
    let away = away.map(|broker| format!("broker {} is unreachable", broker.id));
    let evidence: Vec<String> = away.chain(cluster.unanswered.iter().cloned()).collect();
    let advice = "This review is not complete. It needs all brokers, and Describe and DescribeConfigs on the cluster and on all topics.";
    (!evidence.is_empty())
        .then(|| Finding::new("not reviewed", State::Warning, some_of(&evidence), advice))
}

/// What no command can see.
fn by_hand(check: &'static str, advice: &str) -> Finding {
    Finding::new(check, State::Unknown, "cannot be seen from here", advice)
}

fn start_at_boot(facts: &Facts) -> Finding {
    const CHECK: &str = "start at boot";
    match &facts.service {
        None => Finding::unknown(CHECK, "there is no flowstone.service on this host"),
        Some(service) if service.at_boot == "enabled" => {
            Finding::good(CHECK, "flowstone.service is enabled")
        }
        Some(service) => {
            let advice = "The node stays down after a reboot: `systemctl enable flowstone`.";
            Finding::new(
                CHECK,
                State::Warning,
                format!("flowstone.service is {}", service.at_boot),
                advice,
            )
        }
    }
}

fn encryption(facts: &Facts) -> Finding {
    const CHECK: &str = "disk encryption";
    let Some(Ok(file)) = &facts.file else {
        return Finding::unknown(CHECK, "give the node's file with -c");
    };
    let plain = file.dirs.iter().filter(|dir| dir.encrypted == Ok(false));
    let plain: Vec<String> = plain.map(|dir| dir.path.clone()).collect();
    if !plain.is_empty() {
        let advice = "Whoever takes such a disk can read the records. See docs/servers.md, \"Prepare the disks\".";
        return Finding::new(
            CHECK,
            State::Warning,
            format!("not encrypted: {}", some_of(&plain)),
            advice,
        );
    }
    match file.dirs.iter().find_map(|dir| dir.encrypted.as_ref().err()) {
        Some(why) => Finding::unknown(CHECK, why),
        None => Finding::good(CHECK, "all log directories"),
    }
}

/// Topics of users for which `is_bad` holds.
fn topics(cluster: &ClusterFacts, is_bad: impl Fn(&Topic) -> bool) -> Vec<String> {
    let topics = cluster.topics.iter().filter(|topic| !topic.internal && is_bad(topic));
    topics.map(|topic| topic.name.clone()).collect()
}

fn unclean_elections(cluster: &ClusterFacts) -> Finding {
    const CHECK: &str = "unclean elections";
    let key = "unclean.leader.election.enable";
    let allowed = topics(cluster, |topic| topic.settings.get(key).is_some_and(|it| it == "true"));
    if allowed.is_empty() {
        return Finding::good(CHECK, "no topic allows them");
    }
    let advice = "A replica that lacks acknowledged records may become leader, and they are lost. Set unclean.leader.election.enable=false.";
    Finding::new(CHECK, State::Warning, some_of(&allowed), advice)
}

/// The most bytes that retention leaves of a topic on one broker; `None` if no size limits it.
fn bytes_kept(topic: &Topic, broker: i32) -> Option<u64> {
    let partitions = topic.partitions.iter().filter(|it| it.replicas.contains(&broker)).count();
    let number = |key| local_setting(topic, key).and_then(|text| text.parse::<u64>().ok());
    // The active segment is not deleted.
    let of_partition = number("retention.bytes")? + number("segment.bytes").unwrap_or(0);
    Some(of_partition.saturating_mul(partitions as u64))
}

fn retention(cluster: &ClusterFacts, node: Option<&NodeFile>) -> Finding {
    const CHECK: &str = "retention";
    let is_deleted = |topic: &Topic| {
        topic.settings.get("cleanup.policy").is_some_and(|policy| policy.contains("delete"))
    };
    let is = |topic: &Topic, key: &str, value: &str| {
        local_setting(topic, key).is_some_and(|it| it == value)
    };
    let forever = topics(cluster, |topic| {
        is_deleted(topic) && is(topic, "retention.bytes", "-1") && is(topic, "retention.ms", "-1")
    });
    if !forever.is_empty() {
        let advice = "These topics are kept forever, and fill the disk some day. Set retention.ms or retention.bytes, or local.retention.bytes for a tiered topic.";
        return Finding::new(CHECK, State::Warning, some_of(&forever), advice);
    }
    let overfull = cluster.brokers.iter().filter_map(|broker| {
        let kept = cluster.topics.iter().filter(|topic| is_deleted(topic));
        let kept =
            kept.filter_map(|topic| bytes_kept(topic, broker.id)).fold(0, u64::saturating_add);
        let Room { least, most } = room::of_broker(cluster, broker.id, node);
        let found = |room: u64| {
            let kept = kept >> 30;
            let room = room >> 30;
            format!("broker {}: {kept} GiB may be kept on {room} GiB of disk", broker.id)
        };
        if most > 0 && kept > most {
            let advice =
                "Producers are refused once the disk is full. Lower retention.bytes, or add disks.";
            return Some(Finding::new(CHECK, State::Wrong, found(most), advice));
        }
        let advice = "Its log directories have the same size and free space, so they may share one file system. Run this on its host to be sure.";
        (least > 0 && kept > least).then(|| Finding::new(CHECK, State::Warning, found(least), advice))
    });
    if let Some(worst) = overfull.min_by_key(|finding| finding.state != State::Wrong) {
        return worst;
    }
    let by_time = topics(cluster, |topic| is_deleted(topic) && is(topic, "retention.bytes", "-1"));
    if by_time.is_empty() {
        return Finding::good(CHECK, "the retained data fits on the disks");
    }
    let advice = "Only time limits these topics: producers that send more than usual fill the disk. Set retention.bytes as well, or local.retention.bytes for a tiered topic.";
    Finding::new(CHECK, State::Warning, some_of(&by_time), advice)
}

fn advertised(broker: &Broker) -> Finding {
    const CHECK: &str = "addresses";
    let host = host_of(&broker.address);
    let found = format!("broker {}: advertises {}", broker.id, broker.address);
    if !is_loopback(host) {
        return Finding::good(CHECK, found);
    }
    let advice = "Clients on other hosts cannot connect. Set advertised.listeners to a name that they can reach.";
    Finding::new(CHECK, State::Warning, found, advice)
}

/// The brokers have the default, and each topic may have a value of its own.
fn durability(cluster: &ClusterFacts) -> Finding {
    const CHECK: &str = "durability";
    // Only Flowstone has this key.
    const KEY: &str = "flowstone.durability";
    let brokers = cluster.brokers.iter().map(|it| (format!("broker {}", it.id), it.setting(KEY)));
    let topics = cluster.topics.iter().map(|topic| {
        (format!("topic {}", topic.name), topic.settings.get(KEY).map_or("", String::as_str))
    });
    let values: Vec<(String, &str)> = brokers.chain(topics).collect();
    let weak = values.iter().filter(|(_, value)| !matches!(*value, "" | "flushed"));
    let weak: Vec<String> = weak.map(|(owner, value)| format!("{owner}: {value}")).collect();
    if let Some((owner, _)) = values.iter().find(|(_, value)| value.is_empty())
        && weak.is_empty()
    {
        return Finding::unknown(CHECK, format!("{owner} does not report it"));
    }
    let advice =
        "A power cut loses records that were acknowledged. Set flowstone.durability=flushed.";
    judge(CHECK, State::Warning, &weak, "flushed, on all brokers and topics", advice)
}

fn topic_creation(broker: &Broker) -> Finding {
    const CHECK: &str = "topic creation";
    if broker.setting("auto.create.topics.enable") != "true" {
        return Finding::good(CHECK, format!("broker {}: by command only", broker.id));
    }
    let advice = "A misspelt name in a client makes a topic with the defaults. Set auto.create.topics.enable=false.";
    Finding::new(CHECK, State::Warning, format!("broker {}: also by clients", broker.id), advice)
}

fn metrics(broker: &Broker) -> Finding {
    const CHECK: &str = "metrics";
    let address = broker.setting("flowstone.metrics.listener");
    let host = host_of(address);
    let found =
        format!("broker {}: {}", broker.id, if address.is_empty() { "off" } else { address });
    let advice = match address {
        "" => "No alert can report a full disk or a failed node. Set flowstone.metrics.listener.",
        _ if is_loopback(host) => {
            "Prometheus can read them on this host only. Set flowstone.metrics.listener=0.0.0.0:9644 if it runs elsewhere."
        }
        _ if security::is_set(broker, "authorizer.class.name")
            && !security::is_set(broker, "flowstone.metrics.password") =>
        {
            "Anybody who reaches this address can read the names of topics, groups and users, whatever the ACLs say. Set flowstone.metrics.password, and give it to Prometheus."
        }
        _ => return Finding::good(CHECK, found),
    };
    Finding::new(CHECK, State::Warning, found, advice)
}
