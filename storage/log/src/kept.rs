//! The file `flowstone-kept`, in the directory of a deleted topic's log that is kept for an undelete.
//!
//! The checkpoints of a log directory identify a log by its topic's name, which a new topic may
//! take. So this file holds the checkpoint entries of the kept log.

use alloc::format;
use alloc::string::String;
use flowstone_types::Offset;

/// The file's first line. Each field follows on a line of its own.
const VERSION: i64 = 0;

/// The stored state of a kept log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeptLog {
    /// The first offset that may be read.
    pub start: Offset,
    /// Everything below was committed.
    pub high_watermark: Offset,
    /// Everything below is on stable storage.
    pub recovery_point: Offset,
    /// The size of its segments.
    pub bytes: u64,
    /// Whether the log has all records that counted as replicated. After a crash, records that were
    /// not flushed may be missing.
    pub is_whole: bool,
}

impl KeptLog {
    /// The text of the file.
    pub fn encode(&self) -> String {
        let Self { start, high_watermark, recovery_point, bytes, is_whole } = self;
        let is_whole = u8::from(*is_whole);
        format!("{VERSION}\n{start}\n{high_watermark}\n{recovery_point}\n{bytes}\n{is_whole}\n")
    }

    /// `None` if the text is damaged, or has another version.
    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.lines();
        let mut number = || lines.next()?.parse::<i64>().ok().filter(|number| *number >= 0);
        number().filter(|version| *version == VERSION)?;
        Some(Self {
            start: Offset(number()?),
            high_watermark: Offset(number()?),
            recovery_point: Offset(number()?),
            bytes: number()?.unsigned_abs(),
            is_whole: number()? == 1,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_file_of_this_version_is_read() {
        let [start, high_watermark, recovery_point] = [3, 8, 9].map(Offset);
        let kept = KeptLog { start, high_watermark, recovery_point, bytes: 4096, is_whole: true };
        let text = "0\n3\n8\n9\n4096\n1\n";
        assert_eq!((&*kept.encode(), KeptLog::decode(text)), (text, Some(kept)));
        for wrong in ["", "0\n3\n8\n9\n4096\n", "1\n3\n8\n9\n4096\n1\n", "0\n-3\n8\n9\n4096\n1\n"] {
            assert_eq!(KeptLog::decode(wrong), None, "{wrong:?}");
        }
    }
}
