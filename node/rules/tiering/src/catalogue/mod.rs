//! What a replica knows of its partition's objects, and which call it needs to know more.
//!
//! Nothing is listed or read before an offset needs it, so the calls do not grow with the number of segments.

mod cache;
mod deletion;
mod ranges;
mod survey;

use crate::segment::{History, RemoteSegment, Summary};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_segments::{Object, Part, SegmentId, StartMarker};
use flowstone_types::{Offset, Timestamp, Uuid};
use ranges::ListedRanges;
pub use survey::Verdict;

/// An upload without a manifest counts as abandoned at this age.
pub const ABANDONED_AFTER_MS: i64 = 86_400_000;
/// An own upload that no listing shows after this time is repeated.
const LISTED_WITHIN_MS: i64 = 60_000;
/// An unusable segment gets another attempt after this time. The fault may have been on the way from the store.
const UNUSABLE_FOR_MS: i64 = 600_000;
/// Manifests that are asked for at once.
const MANIFESTS_AT_ONCE: usize = 16;
/// The segments before an offset that [`Depth::Near`] looks at.
const NEAR_SEGMENTS: usize = 32;

/// The memory of an entry without its epochs. A tree that grows at its end has nodes that are half full.
const ENTRY_BYTES: usize = 2 * size_of::<(SegmentId, Entry)>();

/// The known objects of one partition.
#[derive(Default)]
pub struct Catalogue {
    entries: BTreeMap<SegmentId, Entry>,
    markers: BTreeSet<StartMarker>,
    listed: ListedRanges,
    /// The most offsets that a segment has.
    span_max: i64,
    /// Grows whenever listings are outdated.
    round: u64,
    /// The round in which all listings were last outdated.
    whole_round: u64,
    /// The log start at which segments were last forgotten.
    forgotten_below: Offset,
    /// Summaries that the cache file lacks.
    unsaved: usize,
    /// The memory of the epochs of all summaries.
    epoch_bytes: usize,
}

/// One upload.
#[derive(Default)]
struct Entry {
    summary: Option<Summary>,
    /// Which objects it has, in the order of [`Part::ALL`].
    parts: [bool; 3],
    /// The listed size of all but the manifest.
    stored_bytes: u64,
    modified: Timestamp,
    /// The round of the last listing of its offset.
    listed_in: Option<u64>,
    /// This replica has just uploaded it, and listings may not show it yet.
    is_new: bool,
    /// Its manifest is missing or damaged. The next listing allows another attempt.
    is_unreadable: bool,
    /// This replica has begun to delete it. That call may still arrive.
    is_condemned: bool,
    /// Nobody will add its manifest.
    is_abandoned: bool,
    verdict: Option<Verdict>,
}

impl Entry {
    fn is_complete(&self) -> bool {
        let has_sizes = self.summary.as_ref().is_none_or(|it| it.stored_bytes == self.stored_bytes);
        self.parts == [true; 3] && has_sizes
    }

    const fn has_manifest(&self) -> bool {
        self.parts[Part::Manifest as usize]
    }

    fn epoch_bytes(&self) -> usize {
        self.summary.as_ref().map_or(0, |it| size_of_val(&*it.epochs))
    }

    fn is_unread(&self) -> bool {
        self.has_manifest() && self.summary.is_none() && !self.is_unreadable
    }
}

/// An object in a listing.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// What its name says.
    pub object: Object,
    /// Its size.
    pub bytes: u64,
    /// When it was written.
    pub modified: Timestamp,
}

/// The call that an answer needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missing {
    /// One page of the listing from this base offset on, for [`Catalogue::listed`].
    Listing(Offset),
    /// These manifests, for [`Catalogue::read`].
    Manifests(Vec<SegmentId>),
}

/// What a segment is needed for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted<'a> {
    /// A read.
    Records,
    /// It makes an upload needless. It must be whole: a new replica needs the producer snapshot at its end.
    Copy,
    /// It lets a local segment go. A listing since [`Catalogue::outdate_near`] must show it.
    SeenCopy,
    /// A follower that lacks the epochs asks its leader about it. The leader has denied these.
    AnyExcept(&'a [SegmentId]),
}

/// How far a search goes back. A large segment may begin before many small ones that end earlier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// A fixed number of segments.
    Near,
    /// To the first segment.
    All,
}

impl Catalogue {
    /// About how many bytes of memory it takes.
    pub fn memory(&self) -> usize {
        self.entries.len() * ENTRY_BYTES + self.epoch_bytes
    }

    /// A segment with `offset` among those whose manifests are known. A reader gets an unusable one only if there is no other:
    /// the rest of a damaged segment can still be read.
    pub fn known_at(
        &self,
        offset: Offset,
        wanted: Wanted<'_>,
        history: History<'_>,
    ) -> Option<RemoteSegment> {
        let near = self.up_to(offset).take_while(|(id, _)| offset.0 - id.start.0 < self.span_max);
        let mut unusable = None;
        for (id, entry) in near.filter(|(_, entry)| !entry.is_condemned) {
            let Some(summary) = entry.summary.as_ref().filter(|it| offset < it.end) else {
                continue;
            };
            let end = match wanted {
                Wanted::Records => history.agrees_until(summary),
                Wanted::Copy | Wanted::SeenCopy => {
                    history.agrees_until(summary).filter(|end| *end == summary.end)
                }
                Wanted::AnyExcept(denied) => (!denied.contains(id)).then_some(summary.end),
            };
            let exists = entry.is_complete() || (entry.is_new && wanted != Wanted::SeenCopy);
            let Some(end) = end.filter(|end| exists && offset < *end) else { continue };
            let segment = summary.up_to(*id, end);
            match entry.verdict {
                None => return Some(segment),
                Some(Verdict::Unusable(_)) => unusable = unusable.or(Some(segment)),
                Some(Verdict::Different) => {}
            }
        }
        unusable.filter(|_| matches!(wanted, Wanted::Records | Wanted::AnyExcept(_)))
    }

    /// A segment with `offset`. `None` if the listings show none.
    pub fn find(
        &self,
        offset: Offset,
        wanted: Wanted<'_>,
        depth: Depth,
        history: History<'_>,
    ) -> Result<Option<RemoteSegment>, Missing> {
        if let Some(found) = self.known_at(offset, wanted, history) {
            let entry = &self.entries[&found.segment_id()];
            let is_current = match wanted {
                Wanted::Records | Wanted::AnyExcept(_) => true,
                Wanted::Copy => entry.is_new || entry.listed_in >= Some(self.whole_round),
                Wanted::SeenCopy => entry.listed_in == Some(self.round),
            };
            return if is_current { Ok(Some(found)) } else { Err(Missing::Listing(found.base)) };
        }
        let unlisted = self.listed.gap_up_to(offset);
        let floor = if depth == Depth::Near { self.near(offset) } else { Offset::ZERO };
        let mut before =
            self.up_to(offset).take_while(|(id, _)| id.start >= unlisted.end.max(floor)).peekable();
        let manifests = match before.peek() {
            // Most likely it is the nearest one, and the next ones are needed soon.
            Some((id, entry)) if entry.is_unread() => {
                unread(self.entries.range(**id..).take(MANIFESTS_AT_ONCE))
            }
            _ => unread(before),
        };
        if !manifests.is_empty() {
            Err(Missing::Manifests(manifests))
        } else if unlisted.end > floor {
            Err(Missing::Listing(
                self.listed.next_in(unlisted.start.max(floor)..unlisted.end, offset),
            ))
        } else {
            Ok(None)
        }
    }

    /// Takes a listing that has all objects with these base offsets. Start markers count as being at the last offset.
    pub fn listed(&mut self, bases: Range<Offset>, objects: &[Listed], now: Timestamp) {
        let ids = first_at(bases.start)..first_at(bases.end);
        for (_, entry) in self.entries.range_mut(ids.clone()) {
            entry.parts = [false; 3];
            entry.stored_bytes = 0;
        }
        if bases.end == ranges::END {
            self.markers.retain(|it| {
                objects.iter().rev().any(|listed| listed.object == Object::Start(*it))
            });
        }
        for listed in objects {
            match listed.object {
                Object::Start(marker) => self.marked(marker),
                Object::Segment(id, part) if ids.contains(&id) => {
                    let entry = self.entries.entry(id).or_default();
                    entry.modified = entry.modified.max(listed.modified);
                    if !core::mem::replace(&mut entry.parts[part as usize], true)
                        && part != Part::Manifest
                    {
                        entry.stored_bytes = entry.stored_bytes.saturating_add(listed.bytes);
                    }
                }
                Object::Segment(..) => {}
            }
        }
        let mut gone = Vec::new();
        for (id, entry) in self.entries.range_mut(ids) {
            let age = now.0.saturating_sub(entry.modified.0);
            entry.listed_in = Some(self.round);
            entry.is_unreadable = false;
            entry.is_new &= !entry.is_complete() && age < LISTED_WITHIN_MS;
            entry.verdict.take_if(|it| matches!(it, Verdict::Unusable(at) if now.0.saturating_sub(at.0) > UNUSABLE_FOR_MS));
            entry.is_abandoned |= age > ABANDONED_AFTER_MS;
            if entry.parts == [false; 3] && !entry.is_new && !entry.is_condemned {
                gone.push(*id);
            }
        }
        self.forget(&gone);
        self.listed.add(bases);
    }

    /// Takes a manifest. `None` if it is missing or damaged.
    pub fn read(&mut self, id: SegmentId, summary: Option<Summary>) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if let Some(summary) = &summary {
            self.span_max = self.span_max.max(summary.end.0 - id.start.0);
            self.unsaved += 1;
        }
        self.epoch_bytes -= entry.epoch_bytes();
        entry.is_unreadable = summary.is_none();
        entry.summary = summary;
        self.epoch_bytes += entry.epoch_bytes();
    }

    /// This replica has written all objects of a segment.
    pub fn uploaded(&mut self, id: SegmentId, summary: Summary, now: Timestamp) {
        // If the store's clock is a day behind, the upload may have been taken for an abandoned one.
        let is_condemned = self.is_condemned(id);
        self.forget(&[id]);
        self.entries
            .insert(id, Entry { is_new: true, is_condemned, modified: now, ..Entry::default() });
        self.read(id, Some(summary));
    }

    /// These segments were deleted, or one of their objects was not found.
    pub fn forget(&mut self, ids: &[SegmentId]) {
        for id in ids {
            self.epoch_bytes -= self.entries.remove(id).map_or(0, |entry| entry.epoch_bytes());
        }
    }

    /// Has everything listed again when it is next needed.
    pub fn outdate(&mut self) {
        self.round += 1;
        self.whole_round = self.round;
        self.listed.remove_from(Offset::ZERO);
    }

    /// The same for what a near search from `offset` on looks at.
    pub fn outdate_near(&mut self, offset: Offset) {
        self.round += 1;
        self.listed.remove_from(self.near(offset));
    }

    /// Where a near search ends.
    fn near(&self, offset: Offset) -> Offset {
        self.up_to(offset).nth(NEAR_SEGMENTS - 1).map_or(Offset::ZERO, |(id, _)| id.start)
    }

    /// The segments that begin at or before `offset`, the nearest first.
    fn up_to(&self, offset: Offset) -> impl Iterator<Item = (&SegmentId, &Entry)> {
        self.entries.range(..first_at(offset.plus(1))).rev()
    }
}

const fn first_at(start: Offset) -> SegmentId {
    SegmentId { start, id: Uuid::ZERO }
}

fn unread<'a>(entries: impl Iterator<Item = (&'a SegmentId, &'a Entry)>) -> Vec<SegmentId> {
    entries
        .filter(|(_, entry)| entry.is_unread())
        .map(|(id, _)| *id)
        .take(MANIFESTS_AT_ONCE)
        .collect()
}
