//! The list of groups, and one group. Lag is shown in records, and as the age of the oldest record that is not committed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_wire::messages::ListGroupsRequest;
use flowstone_wire::messages::list_groups_response::ListedGroup;
use maud::{Html, html};

use super::View;
use super::parts::{UNKNOWN, badge, count, failure, filter, known, link, paged, span, tile};
use crate::client::{Cluster, Fetcher, IsolationLevel, block_on, committed};
use crate::commands::group_members::{described, readers};
use crate::commands::partitions::Place;
use crate::commands::produce::now_ms;
use crate::failure::{Failure, check};
use crate::survey;

/// How long a page fetches records to learn their age. The largest lags come first.
const AGES_TIME_MAX: Duration = Duration::from_secs(1);
/// How long the list asks for the offsets of its groups.
const OFFSETS_TIME_MAX: Duration = Duration::from_secs(3);

/// A committed offset.
struct Position {
    place: Place,
    committed: i64,
    end: Option<i64>,
    /// The age of the next record. It needs Read on the topic.
    seconds: Option<i64>,
}

impl Position {
    fn lag(&self) -> Option<i64> {
        Some((self.end? - self.committed).max(0))
    }
}

fn positions(cluster: &mut Cluster, group: &str) -> Result<Vec<Position>, Failure> {
    let all = committed(cluster, group)?.into_iter().flat_map(|(topic, offsets)| {
        offsets.into_iter().map(move |(index, committed)| Position {
            place: (topic.clone(), index),
            committed,
            end: None,
            seconds: None,
        })
    });
    Ok(all.collect())
}

/// Adds the ends, and as many ages as there is time for.
fn measure(view: &mut View<'_>, mut positions: Vec<&mut Position>) {
    let topics: BTreeSet<String> = positions.iter().map(|it| it.place.0.clone()).collect();
    let ends =
        survey::offsets(&mut view.cluster, &view.serving, |it| topics.contains(it), survey::END);
    for position in &mut positions {
        position.end = ends.get(&position.place).copied();
    }
    positions.sort_by_key(|it| Reverse(it.lag()));
    let began = Instant::now();
    let mut unreadable = BTreeSet::new();
    for position in positions {
        let (topic, index) = &position.place;
        position.seconds = match position.lag() {
            Some(0) => Some(0),
            Some(_) if began.elapsed() < AGES_TIME_MAX && !unreadable.contains(topic) => {
                let from = [(*index, position.committed)].into();
                let mut fetcher =
                    Fetcher::new(topic.clone(), from, IsolationLevel::ReadUncommitted);
                let fetched = block_on(fetcher.poll(&mut *view.cluster, Duration::ZERO, |_| ()));
                let fetched = fetched.inspect_err(|_| _ = unreadable.insert(topic.clone()));
                let first =
                    fetched.ok().and_then(|all| Some(all.first()?.records.first()?.timestamp.0));
                first.filter(|ms| *ms >= 0).map(|ms| (now_ms() - ms).max(0) / 1000)
            }
            _ => None,
        };
    }
}

/// The lag in records and in time. A lower bound if a partition is not known.
fn totals(positions: &[Position]) -> (String, String) {
    let total = |values: Vec<Option<i64>>, join: fn(i64, i64) -> i64, text: fn(i64) -> String| {
        let bound = if values.contains(&None) { "\u{2265} " } else { "" };
        known(values.into_iter().flatten().reduce(join), |it| format!("{bound}{}", text(it)))
    };
    let lags = positions.iter().map(Position::lag).collect();
    let ages = positions.iter().map(|it| it.seconds).collect();
    (total(lags, i64::saturating_add, count), total(ages, i64::max, span))
}

fn state(name: &str, positions: &[Position]) -> Html {
    match name {
        "Stable" => badge("ok", name),
        "Empty" if positions.iter().any(|it| it.lag() > Some(0)) => {
            badge("warning", "No consumers")
        }
        _ => badge("unknown", name),
    }
}

/// The groups of all brokers by name, and why some are missing.
fn listed(view: &mut View<'_>) -> (BTreeMap<String, ListedGroup>, Vec<Failure>) {
    let mut groups = BTreeMap::new();
    let mut failures = Vec::new();
    for broker in view.serving.clone() {
        let listed = view.cluster.call(broker, |_| ListGroupsRequest::default()).and_then(|it| {
            groups.extend(it.groups.into_iter().map(|it| (it.group_id.to_string(), it)));
            check(|| format!("groups of broker {broker}"), it.error_code, None)
        });
        failures.extend(listed.err());
    }
    (groups, failures)
}

/// All groups.
#[expect(clippy::unnecessary_wraps, reason = "all pages have one type")]
pub fn list(view: &mut View<'_>) -> Result<Html, Failure> {
    let (groups, failures) = listed(view);
    let wanted = view.asked("filter").trim();
    let groups: Vec<_> = groups.into_iter().filter(|(name, _)| name.contains(wanted)).collect();
    let (shown, pages) = paged(view, &groups);
    let began = Instant::now();
    let all = shown.iter().map(|(name, _)| {
        let asked =
            (began.elapsed() < OFFSETS_TIME_MAX).then(|| positions(&mut view.cluster, name));
        asked.and_then(Result::ok).unwrap_or_default()
    });
    let all = all.collect();
    let table = table(view, shown, all);
    Ok(html! {
        div.title { h1 { "Groups" } (filter(view)) }
        @for why in &failures { (failure(why)) }
        (table)
        @if groups.is_empty() { p.note { "There is no such group that you may describe." } }
        (pages)
    })
}

/// The groups that have committed offsets of a topic, with their lag in that topic.
pub fn of_topic(view: &mut View<'_>, topic: &str) -> Html {
    let (groups, failures) = listed(view);
    let began = Instant::now();
    let mut shown = Vec::new();
    let mut all = Vec::new();
    let mut unknown = 0_usize;
    // Share groups commit no offsets.
    for (name, group) in
        groups.into_iter().filter(|(_, it)| !it.group_type.eq_ignore_ascii_case("share"))
    {
        let asked =
            (began.elapsed() < OFFSETS_TIME_MAX).then(|| positions(&mut view.cluster, &name));
        let Some(Ok(mut positions)) = asked else {
            unknown += 1;
            continue;
        };
        positions.retain(|it| it.place.0 == topic);
        if !positions.is_empty() {
            shown.push((name, group));
            all.push(positions);
        }
    }
    html! {
        @for why in &failures { (failure(why)) }
        @if shown.is_empty() { p.note { "No group with committed offsets of this topic was found." } } @else { (table(view, &shown, all)) }
        @if unknown > 0 { p.note { "Groups whose offsets could not be read in time: " (count(unknown)) } }
    }
}

/// `all` has the positions of each group.
fn table(
    view: &mut View<'_>,
    shown: &[(String, ListedGroup)],
    mut all: Vec<Vec<Position>>,
) -> Html {
    measure(view, all.iter_mut().flatten().collect());
    html! {
        table {
            tr { th { "Group" } th { "State" } th { "Type" } th.n { "Partitions" } th.n { "Lag in records" } th.n { "Lag in time" } }
            @for ((name, group), positions) in shown.iter().zip(&all) {
                @let (lag, age) = totals(positions);
                tr {
                    td { a href=(link("group", &[("name", name)])) { (name) } }
                    td { (state(&group.group_state, positions)) }
                    td { (&*group.group_type) }
                    td.n { (count(positions.len())) }
                    td.n { (lag) }
                    td.n { (age) }
                }
            }
        }
    }
}

/// One group, with the largest lags first.
pub fn one(view: &mut View<'_>) -> Result<Html, Failure> {
    let name = view.asked("name");
    let group = described(&mut view.cluster, name)?;
    let mut positions = positions(&mut view.cluster, name)?;
    measure(view, positions.iter_mut().collect());
    positions.sort_by_key(|it| Reverse(it.lag()));
    let readers = readers(group.as_ref());
    let (lag, age) = totals(&positions);
    let (shown, pages) = paged(view, &positions);
    Ok(html! {
        div.title { h1 { (name) } (state(group.as_ref().map_or("Unknown", |it| &it.state), &positions)) }
        div.tiles {
            (tile("Members", &known(group.as_ref(), |it| count(it.members.len())), ""))
            (tile("Lag in records", &lag, ""))
            (tile("Lag in time", &age, ""))
        }
        table {
            tr { th { "Topic" } th { "Partition" } th.n { "Committed" } th.n { "End" } th.n { "Lag in records" } th.n { "Lag in time" } th { "Consumer" } th {} }
            @for it in shown {
                @let (topic, index) = &it.place;
                tr {
                    td { a href=(link("topic", &[("name", topic)])) { (topic) } }
                    td { (index) }
                    td.n { (count(it.committed)) }
                    td.n { (known(it.end, count)) }
                    td.n { (known(it.lag(), count)) }
                    td.n { (known(it.seconds, span)) }
                    td { @if let Some(member) = readers.get(&it.place) { (member.client) " " span.note { (member.host) } } @else { (UNKNOWN) } }
                    td { a href=(link("records", &[("topic", topic), ("partition", &index.to_string()), ("offset", &it.committed.to_string())])) { "Next records" } }
                }
            }
        }
        (pages)
    })
}
