//! The CSV file of `kafka-consumer-groups --reset-offsets`: `topic,partition,offset`, or with the group before these.

use csv::{ReaderBuilder, StringRecord, Trim};
use flowstone_config::properties;

use super::share_offsets::Offsets;

/// The file for one group. Names of topics need no quotes.
pub fn lines(offsets: &Offsets) -> impl Iterator<Item = String> {
    offsets.iter().flat_map(|(topic, offsets)| {
        offsets.iter().map(move |(index, offset)| format!("{topic},{index},{offset}"))
    })
}

/// The offsets of `group` in a file. All lines must have the same form: otherwise a line with one more comma would count as
/// that of another group.
pub fn parse(bytes: &[u8], group: &str) -> Result<Offsets, String> {
    let text = flowstone_types::text::decode(bytes).map_err(|why| why.to_string())?;
    let lines = properties::natural_lines(&text);
    let text = lines.join("\n");
    let mut reader = ReaderBuilder::new();
    reader.has_headers(false).flexible(true).trim(Trim::All);
    let mut offsets = Offsets::new();
    let mut first = None;
    for record in reader.from_reader(text.as_bytes()).records() {
        let record = record.map_err(|error| error.to_string())?;
        let number = line_of(&record, &text);
        let wrong = |why: &str| format!("line {number}, {:?}: {why}", lines[number - 1]);
        let mut fields: Vec<&str> = record.iter().collect();
        // A spreadsheet writes the empty cells beside and below a table.
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        if fields.is_empty() {
            continue;
        }
        let row = Row::of(&fields).ok_or_else(|| {
            wrong("expected TOPIC,PARTITION,OFFSET or GROUP,TOPIC,PARTITION,OFFSET, and no header")
        })?;
        let (first_number, columns) = *first.get_or_insert((number, fields.len()));
        if fields.len() != columns {
            return Err(wrong(&format!(
                "it has {} columns, but line {first_number} has {columns}. Give all lines one form, and write numbers without commas",
                fields.len()
            )));
        }
        if row.group.is_none_or(|it| it == group) {
            let of_topic = offsets.entry(row.topic.to_owned()).or_default();
            if of_topic.insert(row.index, row.offset).is_some_and(|it| it != row.offset) {
                return Err(wrong("an earlier line has another offset for this partition"));
            }
        }
    }
    if offsets.is_empty() { Err(format!("no line is for group {group}")) } else { Ok(offsets) }
}

/// The position of a record lies before the empty lines that precede it.
fn line_of(record: &StringRecord, text: &str) -> usize {
    let position = record.position().expect("a reader has read it");
    let empty_lines = text.bytes().skip(position.byte() as usize).take_while(|it| *it == b'\n');
    position.line() as usize + empty_lines.count()
}

struct Row<'a> {
    group: Option<&'a str>,
    topic: &'a str,
    index: i32,
    offset: i64,
}

impl<'a> Row<'a> {
    fn of(fields: &[&'a str]) -> Option<Self> {
        let (group, topic, index, offset) = match *fields {
            [topic, index, offset] => (None, topic, index, offset),
            [group, topic, index, offset] if !group.is_empty() => {
                (Some(group), topic, index, offset)
            }
            _ => return None,
        };
        let index = index.parse().ok().filter(|it| *it >= 0 && !topic.is_empty())?;
        Some(Self { group, topic, index, offset: offset.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_of_kafkas_forms_are_read() {
        let read = |text: &str| {
            parse(text.as_bytes(), "a,\"b").map(|it| lines(&it).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(read("\u{feff}\r\nt,1,7\r\n\"t\", 0, 5\r\n\r\n").unwrap(), "t,0,5 t,1,7");
        assert_eq!(read("\"a,\"\"b\",t,0,5\nother,t,0,9").unwrap(), "t,0,5");
        assert_eq!(read(",,,\rt,0,5, \r \r,,,").unwrap(), "t,0,5");
        for (text, cause) in [
            ("t,0,1,200\nt,1,35", "line 2, \"t,1,35\": it has 3 columns, but line 1 has 4"),
            (
                "\r\nt,1,35\r\n\r\n\r\nt,0,1,200\r\n",
                "line 5, \"t,0,1,200\": it has 4 columns, but line 2",
            ),
            ("g,t,1,35\ng,t,0,1,200", "line 2"),
            ("t,0,\"1,200\"", "line 1"),
            ("t,0,1\n\"t,1,2\nt,2,3", "line 2"),
            ("t,-1,1", "line 1"),
            ("topic,partition,offset", "no header"),
            ("t,0,1\nt;1;2", "line 2"),
            ("t,0,1.2E+11", "line 1"),
            ("t,0,1\nt,0,2", "another offset"),
            ("other,t,0,9", "no line is for group"),
        ] {
            assert!(read(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
