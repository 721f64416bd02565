//! Reads a damaged segment from front to back, to find its holes and its lost end.

use bytes::Bytes;
use flowstone_log::scheduling::Class;
use flowstone_runtime::{Buffer, File, PAGE_BYTES};

use super::{Repair, Sources};
use crate::cleaning::Stop;
use crate::error::{Action, StorageError};

impl<S: Sources> Repair<'_, S> {
    /// At least `bytes` of the segment from `position` on. Zeros stand for the pages that the disk cannot read.
    pub(super) async fn read(
        &self,
        file: &File,
        position: u64,
        bytes: usize,
    ) -> Result<Bytes, Stop> {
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
