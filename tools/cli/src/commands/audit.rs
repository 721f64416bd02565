//! `flowstone audit`: proves that a node's audit log is whole.

mod from_topic;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use flowstone_audit::{Check, FileName, Found, Mark, TAIL_BYTES, Wanted, Wrong};
use serde_json::json;

use crate::Common;
use crate::failure::Failure;
use crate::output::Table;

const EXAMPLES: &str = "\
Examples:
  flowstone audit verify /var/lib/flowstone/audit
  flowstone audit verify copy-of-node-1 --expect 1042:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
  kcat -b HOST:PORT -t audit -C -e -q > audit.jsonl && flowstone audit verify --from-topic audit.jsonl

Each line has the hash of the line before, so a change in the middle is found by itself. That lines are missing at the end,
or that all lines were written anew, is found with a mark that was kept elsewhere: the column MARK of an earlier check, or
audit_last in the log of the node.
The exit status is 5 if a line is missing or was changed. The message names the first line that does not fit.";

/// `flowstone audit`.
#[derive(Subcommand, Debug)]
pub enum Audit {
    /// Verify that no line is missing or changed
    #[command(after_help = EXAMPLES)]
    Verify(Verify),
}

/// `flowstone audit verify`.
#[derive(Args, Debug)]
pub struct Verify {
    /// The directory of the log (flowstone.audit.dir), a copy of it, or single files
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// A mark that must be there. Can be given more than once
    #[arg(long, value_name = "NUMBER:HASH")]
    expect: Vec<Mark>,
    /// The files have the records of flowstone.audit.topic, one on each line
    #[arg(long)]
    from_topic: bool,
}

/// What the lines of one node show, or the first line that does not fit.
type Checked = Result<Option<Found>, String>;

/// The files of one node, in the order of their lines.
type Files = BTreeMap<FileName, PathBuf>;

impl Audit {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Self::Verify(verify) = self;
        let check = if verify.from_topic { from_topic::check } else { check_files };
        let nodes = check(&verify.paths, &verify.expect)?;
        if nodes.len() > 1 && !verify.expect.is_empty() {
            let text = "--expect needs the log of one node; these are of several";
            return Err(Failure::Usage(text.to_owned()).into());
        }
        let is_whole = verify.paths.iter().all(|path| path.is_dir());
        let mut table =
            Table::new(&["node", "first", "last", "lines", "events_lost", "crashes", "mark"]);
        let mut problems = Vec::new();
        for (node, checked) in nodes {
            match checked {
                Ok(Some(found)) => {
                    problems.extend(judge(&found, is_whole));
                    let last = found.last.number;
                    let mark = found.last.to_string();
                    table.push([
                        json!(node),
                        json!(found.first),
                        json!(last),
                        json!(found.lines),
                        json!(found.lost),
                        json!(found.torn),
                        json!(mark),
                    ]);
                }
                Ok(None) if verify.expect.is_empty() => {}
                Ok(None) => problems.push("the log has no line".to_owned()),
                Err(problem) => problems.push(problem),
            }
        }
        table.print(common.json)?;
        if problems.is_empty() { Ok(()) } else { Err(Failure::Damaged(problems.join("\n")).into()) }
    }
}

/// Checks the log of each node that has files there.
fn check_files(paths: &[PathBuf], expect: &[Mark]) -> anyhow::Result<BTreeMap<i32, Checked>> {
    let mut nodes: BTreeMap<i32, Files> = BTreeMap::new();
    for path in paths {
        for (name, file) in files(path)? {
            add(nodes.entry(name.node).or_default(), name, file)?;
        }
    }
    nodes.into_iter().map(|(node, files)| Ok((node, check(&files, expect)?))).collect()
}

/// The files of the log in a directory, or the file itself.
fn files(path: &Path) -> anyhow::Result<Vec<(FileName, PathBuf)>> {
    let shown = path.display();
    let name = |path: &Path| path.file_name()?.to_str()?.parse::<FileName>().ok();
    if !path.is_dir() {
        let missing = || Failure::Usage(format!("{shown} is not an audit log file"));
        fs::metadata(path).with_context(|| format!("cannot read {shown}"))?;
        return Ok(vec![(name(path).ok_or_else(missing)?, path.to_owned())]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path).with_context(|| format!("cannot read {shown}"))? {
        let path = entry?.path();
        found.extend(name(&path).map(|name| (name, path)));
    }
    if found.is_empty() {
        return Err(Failure::Usage(format!("{shown} contains no audit log file")).into());
    }
    Ok(found)
}

/// Adds a file. A copy may be from a time when the file was shorter: the longer one counts.
fn add(files: &mut Files, name: FileName, file: PathBuf) -> anyhow::Result<()> {
    let length = |path: &Path| {
        let read = fs::metadata(path).with_context(|| format!("cannot read {}", path.display()));
        read.map(|found| found.len())
    };
    let is_shorter = match files.get(&name) {
        Some(known) => length(&file)? <= length(known)?,
        None => false,
    };
    if !is_shorter {
        files.insert(name, file);
    }
    Ok(())
}

/// Reads the next line, without its line end. A copy may have the line ends of Windows. `None` at the end of the file.
fn next_line<'a>(file: &mut impl BufRead, line: &'a mut Vec<u8>) -> io::Result<Option<&'a [u8]>> {
    line.clear();
    // No line is longer, so a longer part is as wrong as the whole.
    let read = file.take(TAIL_BYTES as u64 + 1).read_until(b'\n', line)?;
    let line: &'a [u8] = line;
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    Ok((read > 0).then(|| line.strip_suffix(b"\r").unwrap_or(line)))
}

/// Reads all lines. The inner error names the first line that does not fit.
fn check(files: &Files, expect: &[Mark]) -> anyhow::Result<Checked> {
    let mut check = Check::new(expect);
    let paths: Vec<&PathBuf> = files.values().collect();
    let misfit =
        |Wrong { file, line, why }| Ok(Err(format!("{}:{line}: {why}", paths[file].display())));
    for (at, path) in paths.iter().enumerate() {
        if at > 0 {
            check.next_file();
        }
        let read = || format!("cannot read {}", path.display());
        let mut file = BufReader::new(File::open(path).with_context(read)?);
        let mut place = 0;
        let mut line = Vec::new();
        while let Some(line) = next_line(&mut file, &mut line).with_context(read)? {
            place += 1;
            if let Err(wrong) = check.line(place, line) {
                return misfit(wrong);
            }
        }
    }
    check.finish().map_or_else(misfit, |found| Ok(Ok(found)))
}

/// What is wrong although all lines fit.
fn judge(found: &Found, is_whole: bool) -> Vec<String> {
    let Found { first, last, .. } = found;
    let mut problems = Vec::new();
    if is_whole && !found.begins_well {
        problems.push(format!(
            "the lines before {first} are missing, and no line says that the node has removed them"
        ));
    }
    if found.behind > 0 {
        eprintln!(
            "flowstone: the last {} bytes are no whole line: the node is writing it, or was killed, and its next start explains it",
            found.behind
        );
    }
    for Wanted { mark, is_there } in &found.wanted {
        let number = mark.number;
        match is_there {
            Some(true) => {}
            Some(false) => {
                problems.push(format!("line {number} is not the expected one: the log was changed up to there"));
            }
            None if number < *first => problems.push(format!(
                "line {number} is expected, but the first line here is {first}: add the older files"
            )),
            None => problems.push(format!(
                "line {number} is expected, but the log ends with line {}: lines are missing at its end",
                last.number
            )),
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_audit::Recorder;
    use flowstone_types::Timestamp;

    fn problems(files: &Files, expect: &[Mark]) -> Vec<String> {
        match check(files, expect).unwrap() {
            Ok(found) => judge(&found.unwrap(), true),
            Err(problem) => vec![problem],
        }
    }

    #[test]
    fn the_files_of_a_node_are_one_log() {
        let dir = std::env::temp_dir().join(format!("flowstone-audit-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let mut recorder = Recorder::new(3, Mark::default(), 1);
        let mut marks = Vec::new();
        for first in [1, 3, 5] {
            let mut lines = Vec::new();
            for _ in 0..2 {
                recorder.stopped(Timestamp(0), &mut lines);
                marks.push(recorder.last());
            }
            fs::write(dir.join(FileName { node: 3, first }.to_string()), lines).unwrap();
        }
        fs::write(dir.join("notes.txt"), "no audit log").unwrap();
        let files: Files = files(&dir).unwrap().into_iter().collect();
        assert_eq!(files.len(), 3);
        assert_eq!(problems(&files, &marks), [""; 0]);

        let other = Mark { number: 6, hash: [1; 32] };
        let later = Mark { number: 7, hash: [1; 32] };
        let found = problems(&files, &[other, later]);
        assert!(found[0].contains("line 6 is not the expected one"), "{found:?}");
        assert!(found[1].contains("ends with line 6"), "{found:?}");

        let mut some = files.clone();
        some.remove(&FileName { node: 3, first: 1 });
        let found = problems(&some, &marks[..1]);
        assert!(found[0].contains("before 3 are missing"), "{found:?}");
        assert!(found[1].contains("add the older files"), "{found:?}");

        // A copy by way of Windows, and one from before the last line.
        let copies = dir.join("copies");
        fs::create_dir_all(&copies).unwrap();
        let mut copied = Files::new();
        for (name, path) in &files {
            let text = fs::read_to_string(path).unwrap();
            let copy = copies.join(name.to_string());
            fs::write(&copy, text.replace('\n', "\r\n") + "\r\n").unwrap();
            add(&mut copied, *name, copy).unwrap();
        }
        assert_eq!(problems(&copied, &marks), [""; 0]);
        let (name, path) = files.last_key_value().unwrap();
        let short = copies.join(name.to_string());
        fs::write(&short, &fs::read(path).unwrap()[..200]).unwrap();
        for order in [[&short, path], [path, &short]] {
            let mut some = files.clone();
            some.remove(name);
            for path in order {
                add(&mut some, *name, path.clone()).unwrap();
            }
            assert_eq!(some.get(name), Some(path));
        }

        let mut some = files.clone();
        let middle = some.remove(&FileName { node: 3, first: 3 }).unwrap();
        let found = problems(&some, &[]);
        assert!(found[0].contains("5.jsonl:1: it has number 5 instead of 3"), "{found:?}");

        fs::write(&middle, "{\"numb").unwrap();
        let found = problems(&files, &[]);
        assert!(found[0].contains("3.jsonl:1: it is not an audit log line"), "{found:?}");
        fs::remove_dir_all(dir).unwrap();
    }
}
