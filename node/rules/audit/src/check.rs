//! The proof that no line is missing and none was changed.

use crate::files::{TAIL_BYTES, Torn};
use crate::line::{Line, Mark, Misfit};
use flowstone_tls::hex;

/// Whether a line says that a crash has left this.
fn explains(line: &Line<'_>, torn: &Torn) -> bool {
    line.is(Torn::EVENT)
        && line.number_of("bytes") == Some(torn.bytes as u64)
        && line.field("hash") == Some(&hex(&torn.hash))
}

/// Checks the lines of one node's log, in their order.
#[derive(Default)]
pub struct Check {
    first: Option<u64>,
    last: Mark,
    /// The place of the file.
    file: usize,
    /// What does not fit at the end of a file. The first line of the next file must explain it.
    odd: Option<Odd>,
    lines: u64,
    torn: u64,
    lost: u64,
    /// The log says that it has removed the files up to this line.
    removed: u64,
    wanted: Vec<Wanted>,
}

/// The end of a file, from the first line that does not fit.
struct Odd {
    at: Wrong,
    bytes: Vec<u8>,
    /// Whether it has a whole line. What a node has just begun to write has none.
    has_line: bool,
}

/// The first line that does not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wrong {
    /// The place of its file, from 0.
    pub file: usize,
    /// Its place in the file, from 1.
    pub line: u64,
    /// Why it does not fit.
    pub why: Misfit,
}

/// A mark that somebody has kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The mark.
    pub mark: Mark,
    /// Whether its line was there. `None` until the line with its number comes.
    pub is_there: Option<bool>,
}

/// What the lines show.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The number of the first line.
    pub first: u64,
    /// The last line.
    pub last: Mark,
    /// How many lines there are.
    pub lines: u64,
    /// How many crashes have left a part of a line.
    pub torn: u64,
    /// Bytes behind the last line that are no line.
    pub behind: usize,
    /// How many events have no line, because there was no room for them.
    pub lost: u64,
    /// Whether the lines before the first one were removed by the node itself, or there were none.
    pub begins_well: bool,
    /// The marks that had to be there.
    pub wanted: Vec<Wanted>,
}

impl Check {
    /// Lines with these marks must be there.
    pub fn new(wanted: &[Mark]) -> Self {
        let wanted = wanted.iter().map(|mark| {
            let is_before_all = *mark == Mark::default();
            Wanted { mark: *mark, is_there: is_before_all.then_some(true) }
        });
        Self { wanted: wanted.collect(), ..Self::default() }
    }

    /// Takes the next line, without its line end. `place` is its place in its file. An error may come some lines later, since a
    /// crash may explain what does not fit.
    pub fn line(&mut self, place: u64, bytes: &[u8]) -> Result<(), Wrong> {
        let line = Line::read(bytes);
        if let Some(odd) = self.odd.as_mut().filter(|odd| odd.at.file == self.file) {
            odd.bytes.push(b'\n');
            odd.bytes.extend_from_slice(bytes);
            odd.has_line |= line.is_some();
            // A crash leaves less.
            return if odd.bytes.len() > TAIL_BYTES { Err(odd.at) } else { Ok(()) };
        }
        if bytes.is_empty() {
            return Ok(());
        }
        let fits = line.as_ref().ok_or(Misfit::NoLine).and_then(|line| {
            // The lines before the first one may not be here.
            if self.first.is_none() && line.number != 1 { Ok(()) } else { line.follows(self.last) }
        });
        if let Some(odd) = self.odd.take() {
            let torn = Torn::of(&odd.bytes);
            if fits.is_err() || !line.as_ref().is_some_and(|line| explains(line, &torn)) {
                return Err(odd.at);
            }
            self.torn += 1;
        }
        match (line, fits) {
            (Some(line), Ok(())) => self.take(&line),
            (line, fits) => {
                let why = fits.err().unwrap_or(Misfit::NoLine);
                let at = Wrong { file: self.file, line: place, why };
                self.odd = Some(Odd { at, bytes: bytes.to_vec(), has_line: line.is_some() });
            }
        }
        Ok(())
    }

    fn take(&mut self, line: &Line<'_>) {
        self.first.get_or_insert(line.number);
        self.last = line.mark();
        self.lines += 1;
        if line.is("lost") {
            self.lost += line.number_of("count").unwrap_or(0);
        }
        if line.is("removed") {
            self.removed = line.number_of("through").unwrap_or(0);
        }
        for wanted in self.wanted.iter_mut().filter(|wanted| wanted.mark.number == line.number) {
            wanted.is_there = Some(wanted.mark == self.last);
        }
    }

    /// Another file follows.
    pub fn next_file(&mut self) {
        self.file += 1;
    }

    /// No line follows. `None` if there was none.
    pub fn finish(self) -> Result<Option<Found>, Wrong> {
        if let Some(odd) = self.odd.as_ref().filter(|odd| odd.has_line || odd.at.file != self.file)
        {
            return Err(odd.at);
        }
        let Some(first) = self.first else {
            return self.odd.map_or(Ok(None), |odd| Err(odd.at));
        };
        Ok(Some(Found {
            first,
            last: self.last,
            lines: self.lines,
            torn: self.torn,
            behind: self.odd.map_or(0, |odd| odd.bytes.len()),
            lost: self.lost,
            begins_well: first <= self.removed + 1,
            wanted: self.wanted,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{End, Recorder};
    use flowstone_types::Timestamp;

    /// A log with this many lines, and the mark of each.
    fn log(count: u64) -> (Vec<u8>, Vec<Mark>) {
        let mut recorder = Recorder::new(1, Mark::default(), 1);
        let mut lines = Vec::new();
        let marks = (1..=count).map(|at| {
            recorder.lost(Timestamp(0), at, Timestamp(0), "", &mut lines);
            recorder.last()
        });
        let marks = marks.collect();
        (lines, marks)
    }

    fn check_files(files: &[Vec<u8>], wanted: &[Mark]) -> Result<Option<Found>, Wrong> {
        let mut check = Check::new(wanted);
        for (at, bytes) in files.iter().enumerate() {
            if at > 0 {
                check.next_file();
            }
            let lines = bytes.strip_suffix(b"\n").unwrap_or(bytes).split(|byte| *byte == b'\n');
            for (place, line) in (1..).zip(lines) {
                check.line(place, line)?;
            }
        }
        check.finish()
    }

    fn check(bytes: &[u8], wanted: &[Mark]) -> Result<Option<Found>, Wrong> {
        check_files(&[bytes.to_vec()], wanted)
    }

    #[test]
    fn a_whole_log_is_proved() {
        let (log, marks) = log(5);
        let found = check(&log, &[Mark::default(), marks[2], marks[4]]).unwrap().unwrap();
        assert_eq!((found.first, found.last, found.lines, found.lost), (1, marks[4], 5, 15));
        assert!(found.begins_well && found.wanted.iter().all(|it| it.is_there == Some(true)));
        assert_eq!(check(b"", &[]), Ok(None));
    }

    /// Whatever is changed, the first line that does not fit is named.
    #[test]
    fn each_change_is_found() {
        let (log, marks) = log(4);
        let ends: Vec<usize> = (0..log.len()).filter(|at| log[*at] == b'\n').collect();
        let last = ends[2] + 1;
        for at in 0..last {
            for other in [log[at] ^ 1, b'\n', b' '] {
                let mut changed = log.clone();
                changed[at] = other;
                if changed != log {
                    let line = 1 + ends.iter().filter(|end| **end < at).count() as u64;
                    let wrong = check(&changed, &[]).unwrap_err();
                    assert!((line..=line + 1).contains(&wrong.line), "{at}: {wrong:?}");
                }
            }
        }
        // Nothing follows the last line, so only a mark shows that it was changed or is missing.
        let mut changed = log.clone();
        changed[last + 40] ^= 1;
        let is_there = |log: &[u8]| check(log, &marks[3..]).unwrap().unwrap().wanted[0].is_there;
        assert_eq!(is_there(&log), Some(true));
        assert_eq!((is_there(&changed), is_there(&log[..last])), (Some(false), None));
    }

    #[test]
    fn missing_and_doubled_lines_are_found() {
        let (log, _) = log(4);
        let lines: Vec<&[u8]> = log.split_inclusive(|byte| *byte == b'\n').collect();
        let of = |order: &[usize]| {
            check(&order.iter().map(|at| lines[*at]).collect::<Vec<_>>().concat(), &[])
        };
        let wrong = |line, expected, found| {
            Err(Wrong { file: 0, line, why: Misfit::Number { expected, found } })
        };
        assert_eq!(of(&[0, 2, 3]), wrong(2, 2, 3));
        assert_eq!(of(&[0, 1, 1]), wrong(3, 3, 2));
        assert_eq!(of(&[0, 2, 1, 3]), wrong(2, 2, 3));
        let rest = of(&[2, 3]).unwrap().unwrap();
        assert!(rest.first == 3 && !rest.begins_well, "nothing says who has removed the others");
    }

    /// The files of a log after its node was started again.
    fn restarted(mut files: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let end = End::read(files.last().unwrap(), files.len() as u64);
        let mut recorder = Recorder::new(1, end.last.unwrap(), 1);
        if !end.is_clean {
            files.push(Vec::new());
        }
        recorder.started(Timestamp(0), end.torn.as_ref(), files.last_mut().unwrap());
        files
    }

    /// The log goes on, and stays provable, wherever a crash has cut it, and whatever is missing in between.
    #[test]
    fn what_a_crash_has_left_is_explained() {
        let (log, marks) = log(4);
        let first = log.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        for cut in first..=log.len() {
            for hole in [0, 1, 50, log.len()] {
                let mut once = log[..cut].to_vec();
                once[first..(first + hole).min(cut)].fill(0);
                let files = restarted(vec![once]);
                let found = check_files(&files, &marks[..1]);
                let found =
                    found.unwrap_or_else(|wrong| panic!("{cut} {hole}: {wrong:?}")).unwrap();
                assert_eq!((found.behind, found.wanted[0].is_there), (0, Some(true)), "{cut}");
                assert!(found.torn < files.len() as u64);
            }
        }
        // Before the restart, too.
        let found = check(&log[..log.len() - 9], &[]).unwrap().unwrap();
        assert!(found.last == marks[2] && found.behind > 100, "{found:?}");
    }

    #[test]
    fn nothing_else_explains_what_does_not_fit() {
        let (log, _) = log(3);
        let mut lines: Vec<&[u8]> = log.split(|byte| *byte == b'\n').collect();
        lines.insert(1, b"{\"numb");
        let wrong = Wrong { file: 0, line: 2, why: Misfit::NoLine };
        let all = lines.join(&b'\n');
        assert_eq!(check(&all, &[]), Err(wrong));
        let (begin, rest) = all.split_at(all.len() - lines[3].len() - 1);
        assert_eq!(check_files(&[begin.to_vec(), rest.to_vec()], &[]), Err(wrong));
        // What was found at the restart is not what is there now.
        let mut files = restarted(vec![log[..log.len() - 9].to_vec()]);
        assert!(check_files(&files, &[]).is_ok());
        let last = files[0].len() - 1;
        files[0][last] ^= 1;
        let wrong = Wrong { file: 0, line: 3, why: Misfit::NoLine };
        assert_eq!(check_files(&files, &[]), Err(wrong));
    }

    #[test]
    fn the_log_says_which_lines_it_has_removed() {
        let mut recorder = Recorder::new(1, Mark::default(), 1);
        let mut lines = Vec::new();
        recorder.started(Timestamp(0), None, &mut lines);
        recorder.started(Timestamp(0), None, &mut lines);
        let left = lines.len();
        recorder.removed(Timestamp(0), 2, &mut lines);
        let found = check(&lines[left..], &[]).unwrap().unwrap();
        assert!(found.begins_well && found.first == 3);
    }
}
