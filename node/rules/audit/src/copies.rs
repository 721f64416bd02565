//! The copy of the log in a topic: each record is one line.

use crate::line::Line;

/// The lines that are copied next.
#[derive(PartialEq, Eq, Debug)]
pub struct ToCopy<'a> {
    /// The lines, without their ends.
    pub lines: Vec<&'a [u8]>,
    /// The number of the last line that is copied with them.
    pub last: u64,
    /// How many of the bytes need not be read again.
    pub read: usize,
}

impl<'a> ToCopy<'a> {
    /// The lines in a part of a file with numbers above `after`, up to `through`. What a crash has left behind the last line of a
    /// file has higher numbers, or none.
    pub fn find(bytes: &'a [u8], after: u64, through: u64) -> Self {
        let mut found = Self { lines: Vec::new(), last: after, read: 0 };
        let whole =
            bytes.split_inclusive(|byte| *byte == b'\n').map_while(|it| it.strip_suffix(b"\n"));
        for text in whole {
            match Line::read(text).map(|line| line.number) {
                Some(number) if number > through => break,
                Some(number) if number > found.last => {
                    found.lines.push(text);
                    found.last = number;
                }
                Some(_) | None => {}
            }
            found.read += text.len() + 1;
        }
        found
    }
}

/// The node and the number of a line. `None` if it is no line of an audit log.
pub fn identify(bytes: &[u8]) -> Option<(i32, u64)> {
    let line = Line::read(bytes)?;
    Some((line.field("node")?.parse().ok()?, line.number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mark, Recorder};
    use flowstone_types::Timestamp;

    #[test]
    fn each_whole_line_is_copied_once_however_the_file_is_cut() {
        let mut recorder = Recorder::new(7, Mark::default(), 1);
        let mut file = Vec::new();
        (0..5).for_each(|_| recorder.stopped(Timestamp(0), &mut file));
        for cut in 0..file.len() {
            let first = ToCopy::find(&file[..cut], 1, 4);
            let second = ToCopy::find(&file[first.read..], first.last, 4);
            let copied: Vec<_> =
                [first.lines, second.lines].concat().into_iter().filter_map(identify).collect();
            assert_eq!(copied, [(7, 2), (7, 3), (7, 4)], "{cut}");
        }
    }
}
