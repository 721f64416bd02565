//! The records of one partition.

use std::ops::Range;
use std::time::Duration;

use flowstone_batch::Record;
use maud::{Html, html};

use super::View;
use super::field::{Style, field};
use super::parts::{count, counted, link};
use crate::client::{IsolationLevel, Topic};
use crate::decode::Decoded;
use crate::failure::Failure;
use crate::output::time_text;
use crate::reader::{Reader, start_of_last};
use crate::survey;

/// The records of one page.
const RECORDS_MAX: usize = 25;
/// The fetches for one page. A response may have only markers, or one large batch, or nothing while tiered storage is slow.
const FETCHES_MAX: usize = 10;
/// What a list shows of a key or a value.
const BYTES_MAX: usize = 2_048;
/// What a list shows of a header.
const HEADER_BYTES_MAX: usize = 200;
/// The headers that a list shows of a record.
const HEADERS_MAX: usize = 20;
/// What the page of a single record shows of each field. A record is seldom larger.
const SINGLE_BYTES_MAX: usize = 1 << 20;
/// The headers that such a page shows.
const SINGLE_HEADERS_MAX: usize = 10_000;

/// Where a row is shown.
#[derive(Clone, Copy)]
pub enum Within<'a> {
    /// In a list, which marks this text.
    List(&'a str),
    /// On the record's own page.
    OwnPage,
}

/// The page. Without an offset, it has the latest records.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("topic", "Topic")?)?;
    let records = records(view, &topic);
    let records = view.part(records);
    let partition = Some(view.asked("partition")).filter(|it| !it.is_empty()).unwrap_or("0");
    Ok(html! {
        div.title {
            h1 { a href=(link("topic", &[("name", &topic.name)])) { (topic.name) } }
            form {
                input type="hidden" name="topic" value=(topic.name);
                label { "Partition " input type="number" name="partition" min="0" max=(topic.partitions.len() - 1) value=(partition); }
                label { "Offset " input name="offset" inputmode="numeric" placeholder="latest" value=(view.asked("offset")); }
                button { "Show" }
            }
        }
        (records)
    })
}

fn records(view: &mut View<'_>, topic: &Topic) -> Result<Html, Failure> {
    let index = view.number("partition", "Partition")?.unwrap_or(0);
    let index =
        topic.partition(index).map_err(|why| Failure::Usage(format!("Partition: {why}")))?.index;
    let is_latest = view.asked("offset").trim() == "latest";
    let offset: Option<i64> = if is_latest { None } else { view.number("offset", "Offset")? };
    let before: Option<i64> = view.number("before", "Before")?;
    let is_single = offset.is_some() && !view.asked("single").is_empty();
    let wanted = if is_single { 1 } else { RECORDS_MAX };
    let start = view.cluster.offsets(&topic.name, &[index], survey::START)?[&index];
    let end = view.cluster.offsets(&topic.name, &[index], survey::END)?[&index].max(start);
    let range = if let Some(offset) = offset {
        offset.clamp(start, end)..end
    } else {
        let below = before.unwrap_or(end).clamp(start, end);
        let place = (&*topic.name, index);
        let all = IsolationLevel::ReadUncommitted;
        start_of_last(&mut view.cluster, place, wanted as i64, start..below, all)?..below
    };
    let mut reader = Reader::of_partition(&topic.name, index, range.clone());
    let mut records: Vec<Record> = Vec::new();
    for _ in 0..FETCHES_MAX {
        if records.len() < wanted && !reader.is_done() {
            let fetched = reader.poll(&mut view.cluster, Duration::ZERO, drop)?;
            records
                .extend(fetched.into_iter().flat_map(|it| it.records).take(wanted - records.len()));
        }
    }
    let is_late = records.len() < wanted && !reader.is_done();
    let next = if records.len() == wanted {
        records[wanted - 1].offset.0 + 1
    } else {
        reader.position(index)
    };
    let first = records.first().map_or(next, |record| record.offset.0);
    let absence = offset.and_then(|offset| absence(offset, &(start..end), first));
    if is_single && absence.is_some() {
        records.clear();
    }
    let place = [("topic", &*topic.name), ("partition", &index.to_string())]
        .map(|(key, value)| (key, value.to_owned()));
    let to = |more: Option<(&'static str, i64)>| {
        let all: Vec<_> =
            place.iter().cloned().chain(more.map(|(key, at)| (key, at.to_string()))).collect();
        link("records", &all.iter().map(|(key, value)| (*key, &**value)).collect::<Vec<_>>())
    };
    let later = if records.is_empty() { first } else { next };
    let within = if is_single { Within::OwnPage } else { Within::List("") };
    let mut decoder = view.decoder(&topic.name);
    let rows = records.iter().map(|it| row(&topic.name, index, it, &decoder.record(it), within));
    let rows: Vec<_> = rows.collect();
    Ok(html! {
        @if let Some(absence) = absence { div.finding.warning { p { b { (absence) } } } }
        p.note { "The partition starts at " (count(start)) " and ends at " (count(end)) ". Records of aborted transactions are shown too." }
        @if is_late {
            p.note { b { "The broker has not sent the records from offset " (count(next)) " on yet." } " Tiered storage may be slow. Continue with Later." }
        }
        @if !rows.is_empty() { (table(&rows)) } @else if !is_single && !is_late { p.note { "There are no records here." } }
        p.pages {
            @if range.start > start { a href=(to(Some(("offset", start)))) { "First" } a href=(to(Some(("before", range.start)))) { "Earlier" } }
            @if later < end { a href=(to(Some(("offset", later)))) { "Later" } a href=(to(None)) { "Latest" } }
        }
    })
}

/// Why a page does not begin with the offset that was asked for. No record is between that offset and `first`.
fn absence(offset: i64, log: &Range<i64>, first: i64) -> Option<String> {
    let why = match offset {
        _ if offset < log.start => "Retention or a trim has deleted it.",
        _ if offset >= log.end => "The partition ends before it.",
        _ if offset < first => "Compaction has removed it, or it is a transaction marker.",
        _ => return None,
    };
    Some(format!("Offset {} has no record. {why}", count(offset)))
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
    within: Within<'_>,
) -> Html {
    let index = partition.to_string();
    let offset = record.offset.0.to_string();
    let single = link(
        "records",
        &[("topic", topic), ("partition", &index), ("offset", &offset), ("single", "1")],
    );
    let (style, header_style, headers_max) = match within {
        Within::List(marked) => {
            let style = Style { bytes_max: BYTES_MAX, marked };
            (style, Style { bytes_max: HEADER_BYTES_MAX, marked }, HEADERS_MAX)
        }
        Within::OwnPage => {
            let style = Style { bytes_max: SINGLE_BYTES_MAX, marked: "" };
            (style, style, SINGLE_HEADERS_MAX)
        }
    };
    let header = |bytes: Option<&[u8]>| field(bytes, &Decoded::Plain, header_style);
    let left_out = record.headers.len().saturating_sub(headers_max);
    html! {
        tr.single[matches!(within, Within::OwnPage)] {
            td.n data-title="Partition" { (partition) }
            td.n data-title="Offset" { a href=(single) { (count(record.offset.0)) } }
            td data-title="Time" { (time_text(record.timestamp.0).unwrap_or_default()) }
            td data-title="Key" { (field(record.key.as_deref(), key, style)) }
            td data-title="Value" { (field(record.value.as_deref(), value, style)) }
            td data-title="Headers" {
                @if record.headers.len() > left_out {
                    div.block { @for (name, value) in record.headers.iter().take(headers_max) { div { (header(Some(name))) "=" (header(value)) } } }
                }
                @if left_out > 0 { a href=(single) { (counted(left_out, "more header")) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_without_a_record_gets_its_reason() {
        let why = |offset, first| absence(offset, &(10..20), first).unwrap_or_default();
        assert_eq!(why(10, 10), "");
        assert_eq!(why(9, 10), "Offset 9 has no record. Retention or a trim has deleted it.");
        assert!(why(12, 15).contains("Compaction"));
        assert!(why(20, 20).contains("ends before it"));
    }
}
