//! The CSV file of `kafka-consumer-groups --reset-offsets`: `topic,partition,offset`, or with the group before these.

use super::share_offsets::Offsets;

/// The file for one group. Names of topics need no quotes.
pub fn lines(offsets: &Offsets) -> impl Iterator<Item = String> {
    offsets.iter().flat_map(|(topic, offsets)| {
        offsets.iter().map(move |(index, offset)| format!("{topic},{index},{offset}"))
    })
}

/// The offsets of `group` in a file.
pub fn parse(bytes: &[u8], group: &str) -> Result<Offsets, String> {
    let text = flowstone_config::properties::decode(bytes);
    let mut offsets = Offsets::new();
    for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let wrong = |why: &str| format!("line {}, {line:?}: {why}", at + 1);
        let (owner, topic, index, offset) = row(line).ok_or_else(|| {
            wrong("expected TOPIC,PARTITION,OFFSET or GROUP,TOPIC,PARTITION,OFFSET, and no header")
        })?;
        if owner.is_none_or(|owner| owner == group)
            && offsets
                .entry(topic)
                .or_default()
                .insert(index, offset)
                .is_some_and(|it| it != offset)
        {
            return Err(wrong("an earlier line has another offset for this partition"));
        }
    }
    if offsets.is_empty() { Err(format!("no line is for group {group}")) } else { Ok(offsets) }
}

/// Only the name of a group can have a comma, so the line is split from its end.
fn row(line: &str) -> Option<(Option<String>, String, i32, i64)> {
    let mut fields = line.rsplitn(4, ',').map(str::trim).map(|field| {
        let quoted = field.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        quoted.map_or_else(|| field.to_owned(), |it| it.replace("\"\"", "\""))
    });
    let offset = fields.next()?.parse().ok()?;
    let index = fields.next()?.parse().ok()?;
    let topic = fields.next()?;
    Some((fields.next(), topic, index, offset))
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
        for (text, cause) in [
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
