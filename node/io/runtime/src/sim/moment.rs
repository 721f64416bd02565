//! Moments of a disk: its state between two changes, kept for later.
//!
//! Separate because a harness needs them after the world has ended. It cuts the power at each moment, once for
//! each possible outcome. A moment is cheap, because it shares the pages of its disk.
//!
//! Pure: the caller chooses what is left.

use super::disk::Disk;
use super::file::write_range;
use super::rng::Rng;
use super::world::Writing;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The state of a disk between two changes.
pub struct Moment {
    /// The harness's mark ([`super::Control::mark`]) at the end of the moment. It tells what was known before
    /// the disk's next change.
    pub mark: u64,
    disk: Disk,
    writing: Vec<Writing>,
}

impl Moment {
    /// The moment that ends now.
    pub(super) fn of<'a>(
        disk: &Disk,
        writing: impl Iterator<Item = &'a Writing>,
        mark: u64,
    ) -> Self {
        Self { mark, disk: disk.clone(), writing: writing.cloned().collect() }
    }

    /// The disk if everything stops at this moment. Any part of the writes in progress may still arrive. Used
    /// unchanged, the image is what a SIGKILL leaves if all those writes arrived; nothing is more durable than
    /// before.
    pub fn image(&self) -> Image {
        let mut disk = self.disk.clone();
        for Writing { inode, offset, parts } in &self.writing {
            let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
            let len = disk.room(*inode, *offset, len).min(len);
            let operation = disk.operation();
            let content = &mut disk.file(*inode).content;
            write_range(parts, *offset, (0, len), |at, piece| content.write(operation, at, piece));
        }
        disk.killed();
        Image(disk)
    }
}

/// The moments of a disk as they come: all of them or, to save time and memory, some that are spread
/// evenly over all.
pub struct Recording {
    moments: Vec<Moment>,
    moments_max: usize,
    rng: Rng,
    /// How many there were; of these, one in so many is kept, from this one on.
    seen: u64,
    every: u64,
    first: u64,
}

impl Recording {
    /// Nothing yet, and never more than `moments_max`.
    pub fn new(moments_max: usize, rng: Rng) -> Self {
        Self { moments: Vec::new(), moments_max, rng, seen: 0, every: 1, first: 0 }
    }

    /// Whether the next moment is to be kept.
    pub fn takes_next(&mut self) -> bool {
        self.seen += 1;
        (self.seen - 1) % self.every == self.first
    }

    /// Keeps it. Where that is one too many, every other one goes.
    pub fn push(&mut self, moment: Moment) {
        self.moments.push(moment);
        if self.moments.len() > self.moments_max {
            let odd = self.rng.below(2);
            let mut number = 0;
            self.moments.retain(|_| {
                number += 1;
                (number - 1) % 2 == odd
            });
            self.first += odd * self.every;
            self.every *= 2;
        }
    }

    /// The moments in their order.
    pub fn end(self) -> Vec<Moment> {
        self.moments
    }
}

/// A disk without a machine.
#[derive(Clone)]
pub struct Image(pub(super) Disk);

impl Image {
    /// The choices at a power cut, as the number of possible answers to each. There is one for each change of
    /// names that is not durable (it happened, or not), for each page (one answer for each version since the
    /// durable one), and for each file's size.
    pub fn questions(&self) -> Vec<u32> {
        self.0.questions()
    }

    /// What a power cut leaves with these answers: 0 keeps the durable version, 1 the next one, and so on. With
    /// `tear`, this seed tears about half of the pages that can be torn, into sectors of any version.
    #[must_use]
    pub fn answered(&self, answers: &[u32], tear: Option<u64>) -> Self {
        let mut disk = self.0.clone();
        disk.power_loss_as(answers, tear.map(Rng::new));
        Self(disk)
    }

    /// All files with their bytes, as a running system reads them.
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        self.0.files()
    }

    /// The paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.0.paths()
    }

    /// The bytes of the file at `path`, which is there.
    pub fn read(&self, path: &Path) -> Vec<u8> {
        self.0.read(path)
    }
}
