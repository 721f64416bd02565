//! Checks what was read from `flowstone.audit.topic`: the lines of all nodes, in any order, and some of them twice.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::Context;
use flowstone_audit::{Check, Mark, Wrong, identify};

use super::{Checked, next_line};
use crate::failure::Failure;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Where a line is. The lines themselves may not fit into memory.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    number: u64,
    file: usize,
    /// Its place in the file, from 1.
    place: u64,
    offset: u64,
    length: usize,
}

/// Checks the log of each node that the files have lines of.
pub fn check(paths: &[PathBuf], expect: &[Mark]) -> anyhow::Result<BTreeMap<i32, Checked>> {
    let mut files = Vec::new();
    let mut nodes = BTreeMap::<i32, Vec<Entry>>::new();
    for (at, path) in paths.iter().enumerate() {
        let read = || format!("cannot read {}", path.display());
        let mut file = BufReader::new(File::open(path).with_context(read)?);
        let mut line = Vec::new();
        for place in 1.. {
            let start = file.stream_position().with_context(read)?;
            let Some(whole) = next_line(&mut file, &mut line).with_context(read)? else { break };
            let text = whole.strip_prefix(BYTE_ORDER_MARK).unwrap_or(whole);
            if let Some((node, number)) = identify(text) {
                let offset = start + (whole.len() - text.len()) as u64;
                let length = text.len();
                nodes.entry(node).or_default().push(Entry {
                    number,
                    file: at,
                    place,
                    offset,
                    length,
                });
            } else if !text.is_empty() {
                let why = "it is not an audit log line; the file must have the value of one record on each line, in UTF-8";
                return Err(Failure::Damaged(format!("{}:{place}: {why}", path.display())).into());
            }
        }
        files.push(file.into_inner());
    }
    if nodes.is_empty() {
        return Err(Failure::Damaged("the copy has no line".to_owned()).into());
    }
    let of_node = |(node, mut entries): (i32, Vec<Entry>)| {
        entries.sort_unstable();
        let checked = follow(&files, &entries, expect)?.map_err(|Wrong { line, why, .. }| {
            let Entry { file, place, .. } = entries[line as usize];
            format!("{}:{place}: {why}", paths[file].display())
        });
        Ok((node, checked))
    };
    nodes.into_iter().map(of_node).collect()
}

/// Checks the lines of one node in their order. The place in the inner error is that of an entry.
fn follow(
    files: &[File],
    entries: &[Entry],
    expect: &[Mark],
) -> std::io::Result<Result<Option<flowstone_audit::Found>, Wrong>> {
    let mut check = Check::new(expect);
    let mut before = Vec::new();
    for (at, entry) in (0..).zip(entries) {
        let mut line = vec![0; entry.length];
        files[entry.file].read_exact_at(&mut line, entry.offset)?;
        if line != before
            && let Err(wrong) = check.line(at, &line)
        {
            return Ok(Err(wrong));
        }
        before = line;
    }
    Ok(check.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_audit::Recorder;
    use flowstone_types::Timestamp;

    #[test]
    fn lines_may_be_mixed_and_repeated_but_not_missing_or_changed() {
        let log = |node| {
            let mut recorder = Recorder::new(node, Mark::default(), 1);
            let mut lines = Vec::new();
            (0..3).for_each(|_| recorder.stopped(Timestamp(0), &mut lines));
            String::from_utf8(lines).unwrap().lines().map(str::to_owned).collect::<Vec<_>>()
        };
        let (a, b) = (log(1), log(2));
        let path =
            std::env::temp_dir().join(format!("flowstone-audit-topic-{}", std::process::id()));
        let outcome = |lines: &[&str]| {
            std::fs::write(&path, format!("\u{feff}{}\r\n\r\n", lines.join("\r\n"))).unwrap();
            let nodes = check(std::slice::from_ref(&path), &[]).map_err(|why| why.to_string())?;
            nodes
                .into_values()
                .map(|it| it.map(|found| found.unwrap().lines))
                .collect::<Result<Vec<_>, _>>()
        };
        assert_eq!(outcome(&[&a[2], &b[0], &a[0], &a[1], &b[1], &a[1]]), Ok(vec![3, 2]));
        assert!(outcome(&[&a[2], &a[0]]).unwrap_err().contains(":1: it has number 3 instead of 2"));
        let changed = a[1].replace("stop", "start");
        assert!(outcome(&[&a[0], &changed, &a[2]]).is_err());
        assert!(outcome(&[&a[0], &a[1], &changed]).is_err(), "two lines with one number");
        assert!(outcome(&[&a[0], "1\tx"]).unwrap_err().contains(":2: it is not an audit log line"));
        assert!(outcome(&[]).unwrap_err().contains("no line"));
        std::fs::remove_file(path).unwrap();
    }
}
