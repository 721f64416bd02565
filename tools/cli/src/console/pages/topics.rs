//! The list of topics, and one topic with its partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};

use super::parts::{
    badge, bytes, count, filter, is_filtered_in, known, link, marked, nothing_found, paged, rate,
    tile,
};
use super::{View, chart};
use crate::client::{Partition, Topic};
use crate::commands::partitions::Place;
use crate::commands::produce::now_ms;
use crate::console::history::Measure;
use crate::failure::Failure;
use crate::survey;

/// How a partition or a topic stands, the worst last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    InSync,
    UnderReplicated,
    Offline,
}

impl Health {
    fn of(partition: &Partition) -> Self {
        match partition {
            Partition { leader: ..0, .. } => Self::Offline,
            Partition { isr, replicas, .. } if isr.len() < replicas.len() => Self::UnderReplicated,
            _ => Self::InSync,
        }
    }

    fn of_topic(topic: &Topic) -> Self {
        topic.partitions.iter().map(Self::of).max().unwrap_or(Self::InSync)
    }

    fn badge(self) -> Html {
        match self {
            Self::InSync => badge("ok", "in sync"),
            Self::UnderReplicated => badge("warning", "under-replicated"),
            Self::Offline => badge("wrong", "no leader"),
        }
    }
}

/// Empty if the user may not describe the cluster.
fn sizes(view: &mut View<'_>) -> BTreeMap<Place, u64> {
    let stored = view.serving.iter().filter_map(|id| survey::stored(&mut view.cluster, *id).ok());
    survey::sizes(&stored.collect::<Vec<_>>())
}

/// The sizes in tiered storage of the partitions whose topic `is_wanted`.
fn remote_sizes(view: &mut View<'_>, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<Place, u64> {
    let all = survey::tiered_partitions(&mut view.cluster, &view.serving).into_iter();
    let wanted = all.filter(|(_, it)| is_wanted(&it.topic));
    wanted.filter_map(|(place, it)| Some((place, it.known_remote_bytes()?))).collect()
}

fn size_headers(remote: &BTreeMap<Place, u64>) -> Html {
    html! { @if remote.is_empty() { th.n { "Size" } } @else { th.n { "Local size" } th.n { "Remote size" } } }
}

fn size_of(sizes: &BTreeMap<Place, u64>, topic: &Topic) -> String {
    let own = sizes.range((topic.name.clone(), 0)..=(topic.name.clone(), i32::MAX));
    known(own.map(|(_, bytes)| *bytes).reduce(|sum, more| sum + more), bytes)
}

/// All topics, the broken ones first.
pub fn list(view: &mut View<'_>) -> Result<Html, Failure> {
    let broker = view.broker("broker", "Broker")?;
    view.sample(|_| true);
    let now = now_ms();
    let remote = remote_sizes(view, |_| true);
    let sizes = sizes(view);
    let wanted = view.asked("filter");
    let mut topics: Vec<&Topic> =
        view.cluster.topics().values().filter(|it| is_filtered_in(&it.name, wanted)).collect();
    if let Some(id) = broker {
        topics.retain(|topic| topic.partitions.iter().any(|it| it.replicas.contains(&id)));
    }
    topics.sort_by_cached_key(|topic| (Reverse(Health::of_topic(topic)), topic.internal));
    let (shown, pages) = paged(view, &topics);
    Ok(html! {
        div.title { h1 { "Topics" @if let Some(id) = broker { " on broker " (id) } } (filter(view)) }
        table {
            tr { th { "Topic" } th { "State" } th.n { "Partitions" } th.n { "Replicas" } (size_headers(&remote)) th.n { "Records a second" } th {} }
            @for topic in shown {
                @let rates = view.history.of_topic(Measure::RecordsIn, topic);
                tr {
                    td { a href=(link("topic", &[("name", &topic.name)])) { (marked(&topic.name, wanted)) } }
                    td { (Health::of_topic(topic).badge()) }
                    td.n { (count(topic.partitions.len())) }
                    td.n { (known(topic.partitions.first(), |it| count(it.replicas.len()))) }
                    td.n { (size_of(&sizes, topic)) }
                    @if !remote.is_empty() { td.n { (size_of(&remote, topic)) } }
                    td.n { (known(chart::latest(&rates, now), rate)) }
                    td { (chart::line(&rates)) }
                }
            }
        }
        @if topics.is_empty() { (nothing_found(view, "topic")) }
        (pages)
    })
}

/// One topic, with its broken partitions first.
pub fn one(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("name", "Name")?)?;
    let is_it = |name: &str| name == topic.name;
    let ends = view.sample(is_it);
    let now = now_ms();
    let starts = survey::offsets(&mut view.cluster, &view.serving, is_it, survey::START);
    let remote = remote_sizes(view, is_it);
    let sizes = sizes(view);
    let rates = view.history.of_topic(Measure::RecordsIn, &topic);
    let mut partitions: Vec<&Partition> = topic.partitions.iter().collect();
    partitions.sort_by_key(|it| Reverse(Health::of(it)));
    let (shown, pages) = paged(view, &partitions);
    Ok(html! {
        (title(&topic, "topic"))
        div.tiles {
            (tile("Partitions", &count(partitions.len()), ""))
            (tile("Size of one replica", &size_of(&sizes, &topic), ""))
            @if !remote.is_empty() { (tile("Size in tiered storage", &size_of(&remote, &topic), "")) }
            (tile("Records a second", &known(chart::latest(&rates, now), rate), ""))
        }
        (chart::large(&rates, now))
        h2 { "Partitions" }
        table {
            tr { th { "Partition" } th { "State" } th { "Leader" } th { "Replicas" } th.n { "Start" } th.n { "End" } (size_headers(&remote)) th.n { "Records a second" } th {} th {} }
            @for it in shown {
                @let place = (topic.name.clone(), it.index);
                @let rates = view.history.of_partition(&topic, it.index);
                tr {
                    td { (it.index) }
                    td { (Health::of(it).badge()) }
                    td { (count(it.leader)) }
                    td { @for id in &it.replicas { @if it.isr.contains(id) { (id) } @else { del title="not in sync" { (id) } } " " } }
                    td.n { (known(starts.get(&place).copied(), count)) }
                    td.n { (known(ends.get(&place).copied(), count)) }
                    td.n { (known(sizes.get(&place).copied(), bytes)) }
                    @if !remote.is_empty() { td.n { (known(remote.get(&place).copied(), bytes)) } }
                    td.n { (known(chart::latest(&rates, now), rate)) }
                    td { (chart::line(&rates)) }
                    td { a href=(link("records", &[("topic", &topic.name), ("partition", &it.index.to_string())])) { "Records" } }
                }
            }
        }
        (pages)
    })
}

/// The name of a topic, and the links to its pages. `current` is the name of the page that shows it.
pub fn title(topic: &Topic, current: &str) -> Html {
    html! {
        div.title { h1 { (topic.name) } (Health::of_topic(topic).badge()) }
        p.tabs {
            @for (page, title) in [("topic", "Partitions"), ("search", "Search"), ("clients", "Clients"), ("topic-schemas", "Schemas"), ("configs", "Configs")] {
                a href=(link(page, &[("name", &topic.name)])) aria-current=[(page == current).then_some("page")] { (title) }
            }
        }
    }
}
