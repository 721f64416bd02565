//! The first page: what is broken, the traffic, and then the nodes and the quorum.

use std::collections::BTreeMap;

use flowstone_health::GROUPS_CHECK;
use flowstone_health::quorum::SILENCE_MS_MAX;
use maud::{Html, html};

use super::parts::{UNKNOWN, advice, badge, bytes, count, known, link, span, tile};
use super::{View, times, traffic};
use crate::client::Partition;
use crate::doctor::{self, Broker, ClusterFacts, Disk, Quorum};
use crate::failure::Failure;
use crate::finding::{Finding, State};

/// The page.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let mut facts = doctor::ask(&mut view.cluster)?;
    facts.topics.sort_by_key(|it| it.internal); // A finding names only the first few partitions.
    let findings = doctor::diagnose_cluster(&facts);
    let (good, bad): (Vec<&Finding>, Vec<_>) =
        findings.iter().partition(|it| it.state == State::Good);
    Ok(html! {
        @if bad.is_empty() {
            div.finding.ok { p { b { "The cluster is healthy." } " All " (good.len()) " checks pass." } }
        }
        @for Finding { check, state, found, advice: to_do } in &bad {
            div class={ "finding " (state.name()) } {
                p { (badge(state.name(), fault(check))) " " b { (linked(&facts, check, found)) } }
                @if !to_do.is_empty() { p { (advice(to_do)) } }
            }
        }
        // A link opens the list, because a refresh would close a `details` element.
        @if view.asked("checks").is_empty() {
            p.checks { a href="./?checks=1" { "Show the checks that pass: " (good.len()) } }
        } @else {
            p.checks { a href="./" { "Hide the checks that pass" } }
            ul.note { @for it in &good { li { (it.check) ": " (it.found) } } }
        }
        (tiles(&facts))
        (traffic::section(view))
        h2 { "Brokers" }
        (brokers(&facts))
        @if let Some(quorum) = facts.quorum.as_ref().filter(|it| it.leader >= 0) {
            h2 { "Metadata quorum" }
            (voters(&facts, quorum))
        }
        (times::sections(&facts))
    })
}

/// The text of a finding, with links. It is a list, and each item begins with its subject.
fn linked(facts: &ClusterFacts, check: &str, found: &str) -> Html {
    let mut rest = found;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        if let Some((length, target)) = subject(facts, check, rest) {
            parts.push(html! { a href=(target) { (&rest[..length]) } });
            rest = &rest[length..];
        }
        let (item, others) = rest.split_at(rest.find(", ").map_or(rest.len(), |at| at + 2));
        parts.push(html! { (item) });
        rest = others;
    }
    html! { @for part in parts { (part) } }
}

/// The length of the group, broker, topic or partition that `text` begins with, and its page.
fn subject(facts: &ClusterFacts, check: &str, text: &str) -> Option<(usize, String)> {
    if check == GROUPS_CHECK {
        let begins = |name: &&str| text.strip_prefix(*name).is_some_and(|it| it.starts_with(": "));
        let name = facts.groups.iter().map(|it| it.name.as_str()).filter(begins).max()?;
        return Some((name.len(), link("group", &[("name", name)])));
    }
    let mut words = text.split([' ', ',', ':']);
    let first = words.next()?;
    let second = words.next().unwrap_or_default();
    let both = first.len() + 1 + second.len();
    let (length, topic) = match first {
        "broker" => return second.parse::<i32>().ok().map(|id| (both, format!("broker?id={id}"))),
        "topic" => (both, second),
        _ => (first.len(), first.rsplit_once('-').filter(|it| it.1.parse::<i32>().is_ok())?.0),
    };
    facts
        .topics
        .iter()
        .any(|it| it.name == topic)
        .then(|| (length, link("topic", &[("name", topic)])))
}

/// What it means that this check fails.
fn fault(check: &str) -> &str {
    match check {
        "leaders" => "no leader",
        "writable" => "below min.insync.replicas",
        "replicas" => "under-replicated",
        "addresses" => "no answer",
        "disks" => "offline",
        "slow disks" => "slow disk",
        other => other,
    }
}

fn partitions(facts: &ClusterFacts) -> impl Iterator<Item = &Partition> {
    facts.topics.iter().flat_map(|topic| &topic.partitions)
}

fn used(disk: &Disk) -> Option<f64> {
    let (total, free) = disk.total_and_free.filter(|(total, _)| *total > 0)?;
    Some(1.0 - free as f64 / total as f64)
}

fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

fn tiles(facts: &ClusterFacts) -> Html {
    let class = |is_bad: bool, state: State| if is_bad { state.name() } else { "" };
    let serving = facts.serving().len();
    let all = facts.brokers.len();
    let leader = facts.quorum.as_ref().map(|quorum| quorum.leader);
    let offline = partitions(facts).filter(|it| it.leader < 0).count();
    let lagging = facts.under_replicated();
    let controller =
        known(leader, |id| if id < 0 { "none".to_owned() } else { format!("node {id}") });
    html! {
        div.tiles {
            (tile("Brokers that serve", &format!("{serving} of {all}"), class(serving < all, State::Wrong)))
            (tile("Active controller", &controller, class(leader.is_some_and(|id| id < 0), State::Wrong)))
            (tile("Partitions", &count(partitions(facts).count()), ""))
            (tile("Without a leader", &count(offline), class(offline > 0, State::Wrong)))
            (tile("Under-replicated", &count(lagging), class(lagging > 0, State::Warning)))
            (tile("Fullest disk", &known(facts.disks.iter().filter_map(used).reduce(f64::max), percent), ""))
        }
    }
}

/// The partitions of one broker.
#[derive(Clone, Copy, Default)]
struct Held {
    leaders: usize,
    replicas: usize,
    out_of_sync: usize,
}

fn brokers(facts: &ClusterFacts) -> Html {
    let mut held: BTreeMap<i32, Held> = BTreeMap::new();
    for partition in partitions(facts) {
        for id in &partition.replicas {
            let held = held.entry(*id).or_default();
            held.leaders += usize::from(partition.leader == *id);
            held.replicas += 1;
            held.out_of_sync += usize::from(!partition.isr.contains(id));
        }
    }
    let mut brokers: Vec<&Broker> = facts.brokers.iter().collect();
    brokers.sort_by_key(|it| (it.serves(), it.id));
    html! {
        table {
            tr { th { "Node" } th { "State" } th { "Version" } th { "Address" } th { "Rack" } th.n { "Leaders" } th.n { "Replicas" } th.n { "Not in sync" } th { "Log directories" } }
            @for broker in brokers {
                @let Held { leaders, replicas, out_of_sync } = held.get(&broker.id).copied().unwrap_or_default();
                tr {
                    td { a href={ "broker?id=" (broker.id) } { (broker.id) } }
                    td { (state(facts, broker)) }
                    td { (facts.version(broker.id).unwrap_or(UNKNOWN)) }
                    td { (broker.address) }
                    td { (broker.rack.as_deref().unwrap_or(UNKNOWN)) }
                    td.n { (count(leaders)) }
                    td.n { (count(replicas)) }
                    td.n { (count(out_of_sync)) }
                    td { @for it in facts.disks.iter().filter(|it| it.broker == broker.id) { (disk(it)) } }
                }
            }
        }
    }
}

fn state(facts: &ClusterFacts, broker: &Broker) -> Html {
    match broker {
        Broker { fenced: true, .. } => badge("wrong", "fenced"),
        Broker { reached: Err(_), .. } => badge("wrong", "no answer"),
        _ => facts
            .maintenance(broker)
            .map_or_else(|| badge("ok", "serving"), |it| badge("unknown", it)),
    }
}

fn disk(disk: &Disk) -> Html {
    html! {
        div.disk title=(disk.path) {
            @if disk.problem.is_some() {
                (badge("wrong", "offline")) " " (disk.path)
            } @else if let (Some(used), Some((_, free))) = (used(disk), disk.total_and_free) {
                meter value=(used) low="0.75" high="0.92" optimum="0" {} " " (percent(used)) " used, " (bytes(free)) " free"
            } @else {
                (disk.path)
            }
        }
    }
}

fn voters(facts: &ClusterFacts, quorum: &Quorum) -> Html {
    html! {
        table {
            tr { th { "Node" } th { "State" } th { "Version" } th { "Host" } th.n { "Lag in records" } th.n { "Last fetch" } }
            @for voter in &quorum.voters {
                @let is_leader = voter.id == quorum.leader;
                tr {
                    td { (voter.id) }
                    td {
                        @if is_leader { (badge("ok", "leader")) }
                        @else if voter.lag.is_none() || voter.silent_ms > SILENCE_MS_MAX { (badge("wrong", "not fetching")) }
                        @else { (badge("ok", "follower")) }
                    }
                    td { (facts.version(voter.id).unwrap_or(UNKNOWN)) }
                    td { (voter.host.as_deref().unwrap_or(UNKNOWN)) }
                    td.n { (known(voter.lag, count)) }
                    td.n { (known(voter.lag.filter(|_| !is_leader), |_| span(voter.silent_ms / 1000) + " ago")) }
                }
            }
        }
    }
}
