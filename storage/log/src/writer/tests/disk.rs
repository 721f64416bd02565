//! What a disk holds of one log, and what a crash may leave of it. Each batch has one byte.

use flowstone_types::Offset;

use crate::journal::Missing;

#[derive(Clone, Hash, Debug, Default)]
pub struct Disk {
    pub files: Vec<SegmentFile>,
    /// The batches on stable storage in the journal, and whether a replay may create their file.
    pub journal: Vec<(Offset, Missing)>,
    /// The offset in the marker file, if a power cut may leave that file.
    pub marker: Option<Offset>,
    /// Whether a power cut surely leaves it.
    pub is_marker_durable: bool,
}

#[derive(Clone, Hash, Debug)]
pub struct SegmentFile {
    pub base: Offset,
    /// The bytes that a kill of the process leaves.
    pub written: u64,
    /// The bytes that a power cut surely leaves.
    pub stable: u64,
    /// The bytes that have gone through the page cache.
    pub cached: u64,
    pub is_name_durable: bool,
    /// Whether the file has no zeros behind its batches.
    pub is_cut: bool,
}

/// Where a batch belongs.
#[derive(Clone, Copy, Hash, Debug)]
pub struct Place {
    pub offset: Offset,
    pub segment: Offset,
    pub position: u64,
}

impl Disk {
    pub fn create(&mut self, base: Offset, is_name_durable: bool) {
        let file =
            SegmentFile { base, written: 0, stable: 0, cached: 0, is_name_durable, is_cut: false };
        self.files.push(file);
        if is_name_durable {
            self.flush_names(self.files.len());
        }
    }

    pub fn file(&mut self, base: Offset) -> &mut SegmentFile {
        self.files.iter_mut().find(|file| file.base == base).expect("the segment has a file")
    }

    /// Flushes the directory as it was with so many files.
    pub fn flush_names(&mut self, files: usize) {
        self.files.iter_mut().take(files).for_each(|file| file.is_name_durable = true);
    }

    pub fn survives_kill(&self, batch: Place) -> bool {
        let has = |file: &SegmentFile| file.base == batch.segment && file.written > batch.position;
        self.files.iter().any(has) || self.survives_power_cut(batch)
    }

    pub fn survives_power_cut(&self, batch: Place) -> bool {
        let file = self.files.iter().find(|it| it.base == batch.segment && it.is_name_durable);
        let is_replayed = |(offset, missing): &(Offset, Missing)| {
            *offset == batch.offset && (file.is_some() || *missing != Missing::Nothing)
        };
        file.is_some_and(|file| file.stable > batch.position)
            || self.journal.iter().any(is_replayed)
    }

    /// Checks that recovery can tell a loss from a gap in the offsets, whatever a power cut leaves.
    pub fn check_holes(&self, batches: &[Place]) -> Result<(), &'static str> {
        let has_later_file = |segment| self.files.iter().any(|file| file.base > segment);
        for lost in batches.iter().filter(|batch| !self.survives_power_cut(**batch)) {
            let is_marked = self.is_marker_durable && self.marker <= Some(lost.segment);
            if has_later_file(lost.segment) && !is_marked {
                return Err("a power cut may leave a hole that no marker file explains");
            }
            if self.journal.iter().any(|(offset, _)| *offset > lost.offset) {
                return Err("the journal has a batch behind one that a power cut may take");
            }
        }
        for [before, after] in batches.array_windows() {
            if before.offset.plus(1) < after.offset && has_later_file(before.segment) {
                if self.marker.is_some_and(|marked| marked < after.segment) {
                    return Err("the marker file turns a gap in the offsets into a loss");
                }
                if !self.files.iter().any(|file| file.base == before.segment && file.is_cut) {
                    return Err("zeros turn a gap in the offsets into a loss");
                }
            }
        }
        Ok(())
    }
}
