//! Reads a damaged segment from front to back, to find its holes. A *lost end* is the rest of a file that is shortened, or everything
//! from a hole that is too large for the memory.

use bytes::Bytes;
use flowstone_log::repair::{Hole, IndexedEnd, Survey, Surveyed, Unfit};
use flowstone_log::scheduling::Class;
use flowstone_runtime::{Buffer, File, PAGE_BYTES};
use flowstone_types::Offset;

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::Stop;
use crate::error::{Action, StorageError};

/// A search for the holes of one segment.
pub(super) struct Search<'a> {
    file: &'a File,
    indexed: IndexedEnd,
    survey: Survey,
    /// The bytes that were read, from the survey's position on.
    window: Bytes,
    /// The base offset of the next segment.
    end: Offset,
    /// Once the search has ended at a lost end: its first offset.
    pub lost_from: Option<Offset>,
}

impl<S: Sources> Repair<'_, S> {
    /// Begins a search at the start of the segment's `file`.
    pub(super) fn search<'a>(&self, file: &'a File, indexed: IndexedEnd) -> Search<'a> {
        let survey = Survey::new(self.span, self.bytes_max);
        Search { file, indexed, survey, window: Bytes::new(), end: self.span.end, lost_from: None }
    }

    /// Finds the next hole. `None` at the segment's end, or at the start of its lost end.
    pub(super) async fn next_hole(
        &self,
        search: &mut Search<'_>,
    ) -> Result<Option<Hole>, Unrepaired> {
        loop {
            let began = search.survey.position();
            let surveyed = search.survey.feed(&search.window, &self.log.state.borrow().core.epochs);
            let position = search.survey.position();
            let next = search.survey.next_offset();
            match surveyed {
                Ok(Surveyed::More(bytes)) => {
                    search.window = self.read(search.file, position, bytes).await?;
                    continue;
                }
                Ok(Surveyed::Hole(hole))
                    if hole.is_readable || hole.bytes.len() <= self.bytes_max =>
                {
                    search.window = search.window.slice((hole.end() - began) as usize..);
                    return Ok(Some(hole));
                }
                Ok(Surveyed::Hole(hole)) => search.lost_from = Some(hole.offsets.start),
                Err(Unfit::TooLarge(_)) => search.lost_from = Some(next),
                Ok(Surveyed::End) => {
                    if search.indexed.shows_loss(position, &(next..search.end)) {
                        search.lost_from = Some(next);
                    }
                }
                Err(unfit) => return Err(unfit.into()),
            }
            return Ok(None);
        }
    }

    /// At least `bytes` of the segment from `position` on. Zeros stand for the pages that the disk cannot read.
    async fn read(&self, file: &File, position: u64, bytes: usize) -> Result<Bytes, Stop> {
        let skip = position as usize % PAGE_BYTES;
        let page = position - skip as u64;
        let len = (skip + bytes).max(self.log.log_dir().drive().step_bytes());
        let len = len.min((self.span.segment.bytes - page) as usize);
        if let Some(all) = self.read_pages(file, page, len).await? {
            return Ok(all.slice(skip..));
        }
        let mut all = vec![0; len];
        for (at, part) in (page..).step_by(PAGE_BYTES).zip(all.chunks_mut(PAGE_BYTES)) {
            if let Some(read) = self.read_pages(file, at, part.len()).await? {
                part.copy_from_slice(&read);
            }
        }
        Ok(Bytes::from(all).slice(skip..))
    }

    /// Reads `len` bytes at the position `at`. `None` if the disk does not return all of them.
    async fn read_pages(&self, file: &File, at: u64, len: usize) -> Result<Option<Bytes>, Stop> {
        self.check()?;
        let turn = self.log.log_dir().drive().turn(Class::Background, len).await;
        let (read, buffer) = turn.run(file.read_at(Buffer::for_read(len), at)).await;
        let path = self.log.log_path(self.span.segment.base);
        match read.map_err(StorageError::io(Action::Read, &path)) {
            Ok(read) if read >= len => Ok(Some(buffer.freeze().slice(..len))),
            Err(error) if error.may_pass() => Err(error.into()),
            Ok(_) | Err(_) => Ok(None),
        }
    }
}
