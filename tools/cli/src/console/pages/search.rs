//! The search of a topic by time, key and text.
//!
//! Timestamps may be out of order, so Until ends no partition. The search calls itself complete only after it has read to each end.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use maud::{Html, html};

use super::parts::{bytes, count, counted, link};
use super::records::{self, Within};
use super::{View, topics};
use crate::client::{Cluster, IsolationLevel, Topic};
use crate::commands::produce::now_ms;
use crate::console::filter::Filter;
use crate::console::search::Search;
use crate::failure::Failure;
use crate::output::{parse_time_or_ago, time_text};
use crate::reader::{Reader, Start};
use crate::{doctor, survey};

/// A page begins no further fetch once it has read this much, or for this long.
const READ_BYTES_MAX: u64 = 256_000_000;
const READ_TIME_MAX: Duration = Duration::from_secs(5);
/// The wait is for a broker that throttles, or whose high watermark is behind after an election.
const FETCH_WAIT: Duration = Duration::from_millis(100);

/// The form, and the matches once it was sent.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("name", "Name")?)?;
    let inputs = [
        ("text", "Text", "in key, value or headers"),
        ("key", "Key", "the whole key"),
        ("from", "From", "-1h or 2026-03-01T12:00"),
        ("until", "Until", "now"),
    ];
    let is_sent = inputs.iter().any(|(name, ..)| view.request.query.contains_key(*name));
    let found = is_sent.then(|| results(view, &topic)).map(|found| view.part(found));
    Ok(html! {
        (topics::title(&topic, "search"))
        form.search {
            input type="hidden" name="name" value=(topic.name);
            @for (name, title, hint) in inputs {
                label { (title) input name=(name) value=(view.asked(name)) placeholder=(hint); }
            }
            label.check { input type="checkbox" name="case" value="any" checked[view.asked("case") == "any"]; "Text in any case" }
            button { "Search" }
        }
        @if let Some(found) = found { (found) } @else {
            p.note { "The search reads all partitions, oldest records first. Times are in UTC." }
        }
    })
}

fn results(view: &mut View<'_>, topic: &Topic) -> Result<Html, Failure> {
    let from_ms = time(view, "from", "From")?;
    let until_ms = time(view, "until", "Until")?;
    if from_ms.zip(until_ms).is_some_and(|(from, until)| from >= until) {
        return Err(Failure::Usage("From is not before Until.\nNo record can match.".to_owned()));
    }
    let key = view.asked("key");
    let text = view.asked("text");
    let case = view.asked("case");
    let times = from_ms.unwrap_or(i64::MIN)..until_ms.unwrap_or(i64::MAX);
    let filter = Filter::new(key, text, case == "any");
    let mut decoder = view.decoder(&topic.name);
    let ranges = ranges(&mut view.cluster, topic, from_ms.map_or(Start::Beginning, Start::Time));
    let missing = topic.partitions.iter().filter(|it| !ranges.contains_key(&it.index));
    let missing: Vec<String> = missing.map(|it| it.index.to_string()).collect();
    let mut search = Search::new(&ranges, view.asked("next"))
        .ok_or_else(|| Failure::Usage("This link is damaged.\nSearch again.".to_owned()))?;
    let began = Instant::now();
    let mut failed = None;
    while let Some((index, offset)) = search.next_fetch()
        && search.bytes < READ_BYTES_MAX
        && began.elapsed() < READ_TIME_MAX
    {
        let mut reader = Reader::of_partition(&topic.name, index, offset..ranges[&index].1);
        let all = match reader.poll(&mut view.cluster, FETCH_WAIT, |_| search.has_lost = true) {
            Ok(mut fetched) => fetched.pop().map_or_default(|it| it.records),
            Err(failure) => {
                failed = Some(view.part(Err(failure)));
                break;
            }
        };
        // Small values may have long JSON, so one fetch can take long too. The wait for schemas has its own limit.
        let fetched_at = Instant::now();
        search.take((index, reader.position(index)), &all, |record| {
            if !times.contains(&record.timestamp.0) {
                return ControlFlow::Continue(None);
            }
            if fetched_at.elapsed() > READ_TIME_MAX + decoder.waited {
                return ControlFlow::Break(());
            }
            let decoded = decoder.record(record);
            let row = || records::row(&topic.name, index, record, &decoded, Within::List(text));
            ControlFlow::Continue(filter.matches(record, &decoded).then(row))
        });
    }
    // A time such as -1h must mean the same on the next page.
    let [from, until] = [from_ms, until_ms].map(|it| it.and_then(time_text).unwrap_or_default());
    let is_partial = !missing.is_empty() || search.has_lost || view.asked("partial") == "1";
    let more = search.cursor().map(|next| {
        let query = [
            ("name", &*topic.name),
            ("text", text),
            ("key", key),
            ("case", case),
            ("from", &*from),
            ("until", &*until),
            ("next", &*next),
        ];
        link("search", &query) + if is_partial { "&partial=1" } else { "" }
    });
    let found = search.matches().len();
    Ok(html! {
        @if let Some(failed) = failed { (failed) }
        @if !missing.is_empty() {
            div.finding.warning { p { b { "These partitions were not searched, because their leaders do not answer: " (doctor::some_of(&missing)) } } }
        }
        @if search.has_lost {
            div.finding.warning { p { b { "Records were deleted before the search reached them." } } }
        }
        @if let Some(why) = &decoder.first_failure {
            div.finding.warning {
                p { b { "Keys and values that were not decoded, and were searched as they are stored: " (count(decoder.failures)) } }
                p { "The first reason: " (why) }
            }
        }
        p.note {
            b { (found) @if found == 1 { " match" } @else { " matches" } }
            " in " (counted(search.records, "record")) " (" (bytes(search.bytes)) "). "
            @if let Some(more) = &more {
                b { "The search is not complete. " } "It has yet to read " (counted(search.unread(), "offset")) ". "
                @if search.has_passed(times.end) { "Each partition has passed Until, so only records with timestamps out of order can still match. " }
                a href=(more) { "Continue" }
            }
            @else if is_partial { "The search has ended, but some records were not searched." }
            @else { "The search is complete." }
        }
        @if found > 0 {
            (records::table(search.matches()))
            @if let Some(more) = &more { p.pages { a href=(more) { "Continue" } } }
        }
    })
}

/// The first offset and the end of each partition whose leader answers.
fn ranges(cluster: &mut Cluster, topic: &Topic, start: Start) -> BTreeMap<i32, (i64, i64)> {
    let mut ranges = BTreeMap::new();
    for indices in topic.by_leader(&topic.led(&topic.indices())).unwrap_or_default().values() {
        let Ok(ends) = cluster.offsets(&topic.name, indices, survey::END) else { continue };
        let starts = start.positions(cluster, &topic.name, &ends, IsolationLevel::ReadUncommitted);
        ranges.extend(starts.into_iter().flatten().map(|(index, at)| (index, (at, ends[&index]))));
    }
    ranges
}

fn time(view: &View<'_>, key: &str, title: &str) -> Result<Option<i64>, Failure> {
    let text = view.asked(key).trim();
    match parse_time_or_ago(text, now_ms()) {
        None if !text.is_empty() => Err(Failure::Usage(format!(
            "{title}: {text} is not a time.\nWrite `2026-03-01T12:00` for UTC, `2026-03-01T12:00+01:00` with a zone, `-1h` for an hour ago, or `now`."
        ))),
        time => Ok(time.map(|ms| ms.max(0))),
    }
}
