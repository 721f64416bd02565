//! The records of one partition.

use std::time::Duration;

use flowstone_batch::Record;
use maud::{Html, html};

use super::View;
use super::field::field;
use super::parts::{count, link};
use crate::client::{Fetcher, IsolationLevel, block_on};
use crate::decode::Decoded;
use crate::failure::Failure;
use crate::output::time_text;
use crate::survey;

/// The records of one page.
const RECORDS_MAX: usize = 25;
/// The fetches for one page. A response may have only markers, or one large batch, or nothing while tiered storage is slow.
const FETCHES_MAX: usize = 10;
/// What is shown of a key, a value or a header.
const BYTES_MAX: usize = 2_048;
/// The same on the page of a single record.
const SINGLE_BYTES_MAX: usize = 256 << 10;
/// The headers that are shown of a record.
const HEADERS_MAX: usize = 20;

/// The page. Without an offset, it has the latest records.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.asked("topic"))?;
    let index = topic.partition(view.asked("partition").parse().unwrap_or(0))?.index;
    let mut offset = |at| {
        Ok::<_, Failure>(
            view.cluster.offsets(&topic.name, &[index], at)?.remove(&index).unwrap_or(0),
        )
    };
    let (start, end) = (offset(survey::START)?, offset(survey::END)?);
    let is_single = !view.asked("single").is_empty();
    let wanted = if is_single { 1 } else { RECORDS_MAX };
    let page = RECORDS_MAX as i64;
    let from = view
        .asked("offset")
        .replace(',', "")
        .trim()
        .parse()
        .unwrap_or(end - page)
        .min(end)
        .max(start);
    let mut fetcher =
        Fetcher::new(topic.name.clone(), [(index, from)].into(), IsolationLevel::ReadUncommitted);
    let mut records: Vec<Record> = Vec::new();
    for _ in 0..FETCHES_MAX {
        if records.len() < wanted && fetcher.positions[&index] < end {
            let fetched = block_on(fetcher.poll(&mut *view.cluster, Duration::ZERO, |_| ()))?;
            records
                .extend(fetched.into_iter().flat_map(|it| it.records).take(wanted - records.len()));
        }
    }
    let next = records.get(wanted - 1).map_or(fetcher.positions[&index], |it| it.offset.0 + 1);
    let at = |offset: i64| {
        link(
            "records",
            &[
                ("topic", &topic.name),
                ("partition", &index.to_string()),
                ("offset", &offset.to_string()),
            ],
        )
    };
    let mut decoder = view.decoder(&topic.name);
    let rows: Vec<_> = records
        .iter()
        .map(|it| row(&topic.name, index, it, &decoder.record(it), is_single))
        .collect();
    Ok(html! {
        div.title {
            h1 { a href=(link("topic", &[("name", &topic.name)])) { (topic.name) } }
            form {
                input type="hidden" name="topic" value=(topic.name);
                label { "Partition " input type="number" name="partition" min="0" max=(topic.partitions.len() - 1) value=(index); }
                label { "Offset " input name="offset" inputmode="numeric" placeholder="latest" value=(view.asked("offset")); }
                button { "Show" }
            }
        }
        p.note { "The partition starts at " (count(start)) " and ends at " (count(end)) ". Records of aborted transactions are shown too." }
        @if records.len() < wanted && next < end {
            p.note { b { "The broker has not sent the records from offset " (count(next)) " on yet." } " Tiered storage may be slow. Continue with Later." }
        }
        (table(&rows))
        p.pages {
            @if from > start { a href=(at(start)) { "First" } a href=(at(from - page)) { "Earlier" } }
            @if next < end { a href=(at(next)) { "Later" } a href=(at(end - page)) { "Latest" } }
        }
    })
}

/// A table of such rows as [`row`] makes.
pub fn table<'a>(rows: impl IntoIterator<Item = &'a Html>) -> Html {
    html! {
        table.records {
            tr { th.n { "Partition" } th.n { "Offset" } th { "Time" } th { "Key" } th { "Value" } th { "Headers" } }
            @for row in rows { (row) }
        }
    }
}

/// One record. Its offset links to the page that has this record alone.
pub fn row(
    topic: &str,
    partition: i32,
    record: &Record,
    [key, value]: &[Decoded; 2],
    is_single: bool,
) -> Html {
    let index = partition.to_string();
    let offset = record.offset.0.to_string();
    let single = link(
        "records",
        &[("topic", topic), ("partition", &index), ("offset", &offset), ("single", "1")],
    );
    let bytes_max = if is_single { SINGLE_BYTES_MAX } else { BYTES_MAX };
    html! {
        tr.single[is_single] {
            td.n { (partition) }
            td.n { a href=(single) { (count(record.offset.0)) } }
            td { (time_text(record.timestamp.0).unwrap_or_default()) }
            td { (field(record.key.as_deref(), key, bytes_max)) }
            td { (field(record.value.as_deref(), value, bytes_max)) }
            td {
                @for (key, value) in record.headers.iter().take(HEADERS_MAX) { div { (field(Some(key), &Decoded::Plain, BYTES_MAX)) "=" (field(value, &Decoded::Plain, BYTES_MAX)) } }
                @if record.headers.len() > HEADERS_MAX { span.note { (record.headers.len() - HEADERS_MAX) " more" } }
            }
        }
    }
}
