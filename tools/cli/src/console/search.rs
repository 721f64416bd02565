//! The search of a topic: which partition is read next, and where the next page continues.
//!
//! It does no I/O. Invariant: the pages of a search have each matching record once.

use std::collections::BTreeMap;
use std::iter::once;
use std::ops::ControlFlow;

use flowstone_batch::Record;

/// The records of one page.
const MATCHES_MAX: usize = 50;
/// The partitions that are merged by time. The link to the next page has an offset of each, and must fit into a request.
const PARTITIONS_MAX: usize = 1_000;

/// The key, the value, and the names and values of the headers.
fn fields(record: &Record) -> impl Iterator<Item = &[u8]> {
    let headers = record.headers.iter().flat_map(|(name, value)| [Some(name), value]);
    [record.key.as_deref(), record.value.as_deref()].into_iter().chain(headers).flatten()
}

/// One page of a search. `T` is what is kept of a match: a record would hold its whole fetch response.
pub struct Search<T> {
    partitions: BTreeMap<i32, Partition>,
    /// The lowest partition that no page has begun.
    rest: i32,
    /// The offsets of the partitions from there on.
    rest_offsets: i64,
    /// The earliest matches, by time, partition and offset.
    matches: BTreeMap<(i64, i32, i64), T>,
    /// The records that were read.
    pub records: u64,
    /// The bytes of their fields, after decompression.
    pub bytes: u64,
    /// Whether records were deleted before the search could read them.
    pub has_lost: bool,
}

struct Partition {
    /// The next offset to fetch.
    position: i64,
    end: i64,
    /// The highest timestamp so far. Matches are sorted by it, so that those of one partition keep their order.
    time_ms: i64,
    /// The first match that the page has no room for.
    left_out: Option<i64>,
}

impl<T> Search<T> {
    /// `ranges` has the first offset and the end of each partition. `cursor` is empty, or that of the page before.
    pub fn new(ranges: &BTreeMap<i32, (i64, i64)>, cursor: &str) -> Option<Self> {
        let mut words = cursor.split_terminator('.');
        let mut rest = words.next().map_or(Some(0), |word| word.parse::<i32>().ok())?;
        let mut positions = BTreeMap::new();
        for word in words {
            let (index, offset) = word.split_once('-')?;
            positions.insert(index.parse::<i32>().ok()?, offset.parse::<i64>().ok()?);
        }
        let mut waiting = ranges.range(rest..).filter(|(_, (start, end))| start < end);
        for (index, (start, _)) in
            waiting.by_ref().take(PARTITIONS_MAX.saturating_sub(positions.len()))
        {
            positions.insert(*index, *start);
            rest = index + 1;
        }
        let is_lost = |(index, offset)| ranges.get(index).is_some_and(|(start, _)| offset < start);
        let has_lost = positions.iter().any(is_lost);
        let partitions = positions.into_iter().filter_map(|(index, offset)| {
            let (start, end) = *ranges.get(&index)?;
            Some((
                index,
                Partition { position: offset.max(start), end, time_ms: i64::MIN, left_out: None },
            ))
        });
        let partitions = partitions.collect();
        let rest_offsets = waiting.map(|(_, (start, end))| end - start).sum();
        Some(Self {
            partitions,
            rest,
            rest_offsets,
            matches: BTreeMap::new(),
            records: 0,
            bytes: 0,
            has_lost,
        })
    }

    /// The partition that is furthest behind, and its offset. `None` if no further record can get onto the page.
    pub fn next_fetch(&self) -> Option<(i32, i64)> {
        let open = self.partitions.iter().filter(|(_, it)| it.position < it.end);
        let first = open.map(|(index, it)| (it.time_ms, *index, it.position)).min()?;
        self.has_room(first).then_some((first.1, first.2))
    }

    /// Takes the records of a fetch, which has ended before the offset `next`. `examine` gives what is kept of a match. If it
    /// breaks, that record is fetched again.
    pub fn take(
        &mut self,
        (index, mut next): (i32, i64),
        records: &[Record],
        mut examine: impl FnMut(&Record) -> ControlFlow<(), Option<T>>,
    ) {
        let Partition { end, mut time_ms, .. } = self.partitions[&index];
        for record in records.iter().take_while(|it| it.offset.0 < end) {
            let ControlFlow::Continue(found) = examine(record) else {
                next = record.offset.0;
                break;
            };
            self.records += 1;
            self.bytes += fields(record).map(<[u8]>::len).sum::<usize>() as u64;
            time_ms = time_ms.max(record.timestamp.0);
            let place = (time_ms, index, record.offset.0);
            let Some(kept) = found else { continue };
            if !self.has_room(place) {
                self.leave_out(place);
                break;
            }
            self.matches.insert(place, kept);
            if self.matches.len() > MATCHES_MAX {
                let (last, _) = self.matches.pop_last().expect("there are matches");
                self.leave_out(last);
            }
        }
        let partition = self.partitions.get_mut(&index).expect("it was fetched");
        partition.position = next;
        partition.time_ms = time_ms;
    }

    /// The matches of this page.
    pub fn matches(&self) -> impl ExactSizeIterator<Item = &T> {
        self.matches.values()
    }

    /// Where the next page continues. `None` if the search is complete.
    pub fn cursor(&self) -> Option<String> {
        let open = self.open().map(|(index, offset, _)| format!(".{index}-{offset}"));
        (self.unread() > 0).then(|| once(self.rest.to_string()).chain(open).collect())
    }

    /// The offsets that later pages have to read.
    pub fn unread(&self) -> i64 {
        self.open().map(|(_, offset, it)| it.end - offset).sum::<i64>() + self.rest_offsets
    }

    /// Whether each partition that is left has had a record of this time or later, and no match of it waits for the next page.
    pub fn has_passed(&self, time_ms: i64) -> bool {
        let has_passed = |it: &Partition| it.time_ms >= time_ms && it.left_out.is_none();
        self.rest_offsets == 0 && self.open().all(|(.., it)| has_passed(it))
    }

    /// The partitions that the next page continues, each with its offset.
    fn open(&self) -> impl Iterator<Item = (i32, i64, &Partition)> {
        let all = self
            .partitions
            .iter()
            .map(|(index, it)| (*index, it.left_out.unwrap_or(it.position), it));
        all.filter(|(_, offset, it)| *offset < it.end)
    }

    fn has_room(&self, place: (i64, i32, i64)) -> bool {
        self.matches.len() < MATCHES_MAX || self.matches.keys().next_back() > Some(&place)
    }

    fn leave_out(&mut self, (_, index, offset): (i64, i32, i64)) {
        let partition = self.partitions.get_mut(&index).expect("it has a match");
        partition.left_out = Some(partition.left_out.map_or(offset, |it| it.min(offset)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::Headers;
    use flowstone_types::{Offset, Timestamp};

    /// Timestamps go back and forth, and every third record matches.
    fn record(index: i32, offset: i64) -> Record {
        Record {
            offset: Offset(offset),
            timestamp: Timestamp(offset + (offset * 7 + i64::from(index) * 13) % 40),
            key: None,
            value: (offset % 3 == 0).then(|| b"\xffa needle".to_vec().into()),
            headers: Headers::default(),
        }
    }

    #[test]
    fn a_page_knows_what_is_unread_and_what_is_lost() {
        let ranges = BTreeMap::from([(0, (40, 100)), (1, (0, 7))]);
        let first = Search::<()>::new(&ranges, "").unwrap();
        assert_eq!((first.unread(), first.has_lost), (67, false));
        let after_trim = Search::<()>::new(&ranges, "2.0-30").unwrap();
        assert_eq!((after_trim.unread(), after_trim.has_lost), (60, true));
    }

    #[test]
    fn the_pages_have_each_match_once() {
        for (partitions, end, fetches) in [(4, 300, 1), (4, 300, 100), (1_010, 1, 50)] {
            let ranges = (0..partitions).map(|index| (index, (0, end))).collect();
            let mut cursor = Some(String::new());
            let mut found = Vec::<(i32, i64)>::new();
            while let Some(text) = cursor {
                let mut search = Search::new(&ranges, &text).unwrap();
                for _ in 0..fetches {
                    let Some((index, from)) = search.next_fetch() else { break };
                    let records: Vec<_> = (from..from + 70).map(|it| record(index, it)).collect();
                    search.take((index, from + 70), &records, |it| {
                        if index == 1 && it.offset.0 == from + 30 {
                            return ControlFlow::Break(());
                        }
                        ControlFlow::Continue(it.value.as_ref().map(|_| (index, it.offset.0)))
                    });
                }
                found.extend(search.matches().copied());
                cursor = search.cursor();
            }
            found.sort_by_key(|(index, _)| *index);
            let all =
                (0..partitions).flat_map(|index| (0..end).step_by(3).map(move |it| (index, it)));
            assert_eq!(found, all.collect::<Vec<_>>());
        }
    }
}
