//! The records of one partition.

use std::fmt::Write;
use std::time::Duration;

use flowstone_batch::Record;
use maud::{Markup, html};

use super::View;
use super::parts::{count, link};
use crate::client::{Fetcher, IsolationLevel, block_on};
use crate::failure::Failure;
use crate::output::time_text;
use crate::survey;

/// The records of one page.
const RECORDS_MAX: usize = 25;
/// The fetches for one page. A response may have only markers, or one large batch.
const FETCHES_MAX: usize = 10;
/// What is shown of a key, a value or a header.
const BYTES_MAX: usize = 2_048;
/// The headers that are shown of a record.
const HEADERS_MAX: usize = 20;

/// The page. Without an offset, it has the latest records.
pub fn page(view: &mut View<'_>) -> Result<Markup, Failure> {
    let topic = view.topic(view.asked("topic"))?;
    let index = topic.partition(view.asked("partition").parse().unwrap_or(0))?.index;
    let mut offset = |at| {
        Ok::<_, Failure>(
            view.cluster.offsets(&topic.name, &[index], at)?.remove(&index).unwrap_or(0),
        )
    };
    let (start, end) = (offset(survey::START)?, offset(survey::END)?);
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
        if records.len() < RECORDS_MAX && fetcher.positions[&index] < end {
            let fetched = block_on(fetcher.poll(&mut *view.cluster, Duration::ZERO, |_| ()))?;
            records.extend(
                fetched.into_iter().flat_map(|it| it.records).take(RECORDS_MAX - records.len()),
            );
        }
    }
    let next = records.get(RECORDS_MAX - 1).map_or(fetcher.positions[&index], |it| it.offset.0 + 1);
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
        table.records {
            tr { th.n { "Offset" } th { "Time" } th { "Key" } th { "Value" } th { "Headers" } }
            @for record in &records {
                tr {
                    td.n { (count(record.offset.0)) }
                    td { (time_text(record.timestamp.0).unwrap_or_default()) }
                    td { (field(record.key.as_deref())) }
                    td { (field(record.value.as_deref())) }
                    td {
                        @for (key, value) in record.headers.iter().take(HEADERS_MAX) { div { (field(Some(key))) "=" (field(value)) } }
                        @if record.headers.len() > HEADERS_MAX { span.note { (record.headers.len() - HEADERS_MAX) " more" } }
                    }
                }
            }
        }
        p.pages {
            @if from > start { a href=(at(start)) { "First" } a href=(at(from - page)) { "Earlier" } }
            @if next < end { a href=(at(next)) { "Later" } a href=(at(end - page)) { "Latest" } }
        }
    })
}

fn field(bytes: Option<&[u8]>) -> Markup {
    html! {
        @if let Some(bytes) = bytes {
            code { (text(&bytes[..bytes.len().min(BYTES_MAX)])) }
            @if bytes.len() > BYTES_MAX { " " span.note { "and " (count(bytes.len() - BYTES_MAX)) " more bytes" } }
        } @else {
            span.note { "null" }
        }
    }
}

/// UTF-8 as it is. Other bytes, control characters, and those that change the direction of text are escaped.
fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(&crate::output::inert(chunk.valid()));
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("it is a string");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_shown_as_text() {
        let shown = field(Some(b"<b>\xc3\xa4\n\0\xff\xe2\x80\xae")).into_string();
        assert_eq!(shown, "<code>&lt;b&gt;\u{e4}\n\\u{0}\\xff\\u{202e}</code>");
        assert!(field(Some(&[b'a'; 3000])).into_string().contains("952 more bytes"));
    }
}
