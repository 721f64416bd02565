//! The search of a topic by time, key and text.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use maud::{Html, html};

use super::parts::{bytes, count, failure, link};
use super::{View, records, topics};
use crate::client::{Fetcher, IsolationLevel, Topic, block_on};
use crate::commands::produce::now_ms;
use crate::console::filter::Filter;
use crate::console::search::Search;
use crate::failure::Failure;
use crate::output::{parse_time_or_ago, time_text};
use crate::{doctor, survey};

/// A page begins no further fetch once it has read this much, or for this long.
const READ_BYTES_MAX: u64 = 256_000_000;
const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// The form, and the matches once it was sent.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.asked("name"))?;
    let inputs = [
        ("text", "Text", "in key, value or headers"),
        ("key", "Key", "the whole key"),
        ("from", "From", "-1h or 2026-03-01T12:00"),
        ("until", "Until", "now"),
    ];
    let is_sent = inputs.iter().any(|(name, ..)| view.request.query.contains_key(*name));
    let found = is_sent.then(|| results(view, &topic).unwrap_or_else(|why| failure(&why)));
    Ok(html! {
        (topics::title(&topic, "search"))
        form.search {
            input type="hidden" name="name" value=(topic.name);
            @for (name, title, hint) in inputs {
                label { (title) input name=(name) value=(view.asked(name)) placeholder=(hint); }
            }
            button { "Search" }
        }
        @if let Some(found) = found { (found) } @else {
            p.note { "The search reads all partitions, oldest records first. Times are in UTC, and upper and lower case differ." }
        }
    })
}

fn results(view: &mut View<'_>, topic: &Topic) -> Result<Html, Failure> {
    let from_ms = time(view.asked("from"))?;
    let until_ms = time(view.asked("until"))?;
    let key = view.asked("key");
    let text = view.asked("text");
    let filter = Filter::new(key, text, from_ms);
    let mut decoder = view.decoder(&topic.name);
    let ranges = ranges(view, topic, from_ms, until_ms);
    let missing = topic.partitions.iter().filter(|it| !ranges.contains_key(&it.index));
    let missing: Vec<String> = missing.map(|it| it.index.to_string()).collect();
    let mut search = Search::new(&ranges, view.asked("next"))
        .ok_or_else(|| Failure::Usage("This link is damaged.\nSearch again.".to_owned()))?;
    let began = Instant::now();
    let mut failed = None;
    while let Some((index, offset)) = search.next_fetch()
        && failed.is_none()
        && search.bytes < READ_BYTES_MAX
        && began.elapsed() < READ_TIME_MAX
    {
        let from = [(index, offset)].into();
        let mut fetcher = Fetcher::new(topic.name.clone(), from, IsolationLevel::ReadUncommitted);
        // The wait is for a broker that throttles, or whose high watermark is behind after an election.
        match block_on(fetcher.poll(&mut *view.cluster, Duration::from_millis(100), |_| ())) {
            Ok(mut fetched) => {
                let all = fetched.pop().map_or_default(|it| it.records);
                let place = (index, fetcher.positions[&index]);
                // Small values may have long JSON, so one fetch can take long too. The wait for schemas has its own limit.
                let fetched_at = Instant::now();
                search.take(place, &all, |record| {
                    if fetched_at.elapsed() > READ_TIME_MAX + decoder.waited {
                        return ControlFlow::Break(());
                    }
                    let decoded = decoder.record(record);
                    let row = || records::row(&topic.name, index, record, &decoded, false);
                    ControlFlow::Continue(filter.matches(record, &decoded).then(row))
                });
            }
            Err(why) => failed = Some(Failure::from(why)),
        }
    }
    // A time such as -1h must mean the same on the next page.
    let [from, until] = [from_ms, until_ms].map(|it| it.and_then(time_text).unwrap_or_default());
    let is_partial = !missing.is_empty() || view.asked("partial") == "1";
    let more = search.cursor().map(|next| {
        let query = [
            ("name", &*topic.name),
            ("text", text),
            ("key", key),
            ("from", &*from),
            ("until", &*until),
            ("next", &*next),
        ];
        link("search", &query) + if is_partial { "&partial=1" } else { "" }
    });
    let found = search.matches().len();
    Ok(html! {
        @if let Some(why) = &failed { (failure(why)) }
        @if !missing.is_empty() {
            div.finding.warning { p { b { "These partitions were not searched, because their leaders do not answer: " (doctor::some_of(&missing)) } } }
        }
        @if let Some(why) = &decoder.first_failure {
            div.finding.warning {
                p { b { "Keys and values that were not decoded, and were searched as they are stored: " (count(decoder.failures)) } }
                p { "The first reason: " (why) }
            }
        }
        p.note {
            b { (found) @if found == 1 { " match" } @else { " matches" } }
            " in " (count(search.records)) " records (" (bytes(search.bytes)) "). "
            @if let Some(more) = &more { "There are more records. " a href=(more) { "Continue" } }
            @else if is_partial { "The search has ended, but some partitions were not searched." }
            @else { "The search is complete." }
        }
        @if found > 0 {
            (records::table(search.matches()))
            @if let Some(more) = &more { p.pages { a href=(more) { "Continue" } } }
        }
    })
}

/// The first offset and the end of each partition whose leader answers.
fn ranges(
    view: &mut View<'_>,
    topic: &Topic,
    from_ms: Option<i64>,
    until_ms: Option<i64>,
) -> BTreeMap<i32, (i64, i64)> {
    let mut offsets =
        |at| survey::offsets(&mut view.cluster, &view.serving, |it| it == topic.name, at);
    let starts = offsets(from_ms.unwrap_or(survey::START));
    let ends = offsets(survey::END);
    let untils = until_ms.map(offsets);
    let ranges = ends.iter().filter_map(|(place, end)| {
        // The offset is -1 if no record is as late.
        let or_end = |offset: i64| if offset < 0 { *end } else { offset };
        let until = *untils.as_ref().unwrap_or(&ends).get(place)?;
        Some((place.1, (or_end(*starts.get(place)?), or_end(until))))
    });
    ranges.collect()
}

fn time(text: &str) -> Result<Option<i64>, Failure> {
    let text = text.trim();
    match parse_time_or_ago(text, now_ms()) {
        None if !text.is_empty() => Err(Failure::Usage(format!(
            "{text} is not a time.\nWrite `2026-03-01T12:00` for UTC, `2026-03-01T12:00+01:00` with a zone, or `-1h` for an hour ago."
        ))),
        time => Ok(time.map(|ms| ms.max(0))),
    }
}
