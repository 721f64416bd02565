//! Reads the segments of one partition in order, one at a time.

use bytes::Bytes;

use crate::{Archive, Entry, Error, Manifest, Place};

/// A segment that has passed its checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// What the manifest says of it.
    pub entry: Entry,
    /// Whole batches, as the source has sent them.
    pub batches: Bytes,
}

/// The iterator of [`Archive::segments`]. After an object that fails, it continues with the next one.
pub struct Segments<'a> {
    archive: &'a Archive,
    directory: String,
    from: i64,
    /// The next entry is last.
    entries: Vec<Entry>,
}

impl Archive {
    /// The segments of a partition that end above the offset `from`.
    pub fn segments(&self, manifest: &Manifest, place: Place, from: i64) -> Segments<'_> {
        let entries = manifest.partition(place).entries.iter().rev().cloned().collect();
        Segments { archive: self, directory: manifest.directory(place), from, entries }
    }
}

impl Iterator for Segments<'_> {
    /// An error comes with the entry of its object, which tells the offsets that are affected.
    type Item = Result<Segment, Box<(Entry, Error)>>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some(entry) = self.entries.pop() {
            if entry.end <= self.from {
                continue;
            }
            if entry.level == 0 {
                return Some(match self.archive.content(&self.directory, &entry) {
                    Ok(batches) => Ok(Segment { entry, batches: batches.into() }),
                    Err(error) => Err(Box::new((entry, error))),
                });
            }
            match self.archive.index(&self.directory, &entry) {
                Ok(entries) => self.entries.extend(entries.into_iter().rev()),
                Err(error) => return Some(Err(Box::new((entry, error)))),
            }
        }
        None
    }
}
