//! Empties a journal file, and begins its next use.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::journal::books::{Clearing, FULL_DISK_PAUSE};
use flowstone_runtime::{File, PAGE_BYTES, sleep};
use flowstone_types::PartitionId;

use super::{Journal, begin, passes};
use crate::keep::keep_of;
use crate::log::{LogState, OpenLog};

/// The pause before a failed flush of logs is retried.
pub(super) const EMPTY_RETRY: Duration = Duration::from_secs(1);

impl Journal {
    /// Writes and flushes the batches of a file in their segments.
    pub(super) async fn empty(self: Rc<Self>, at: usize) {
        loop {
            let logs = self.books.borrow().logs_of(at);
            let left = self.settle(logs).await;
            if self.books.borrow().is_closed() {
                return;
            }
            if left.is_empty() || self.set_aside(at, &left).await {
                return self.change(|books| books.settled(at));
            }
            sleep(EMPTY_RETRY).await;
        }
    }

    /// Copies the batches of offline logs from a journal file to a separate file, which the next
    /// start replays. Otherwise the journal file could never be reused for the other logs. Returns
    /// `false` if that is not possible now.
    async fn set_aside(&self, at: usize, logs: &[Rc<OpenLog>]) -> bool {
        let is_offline =
            |log: &Rc<OpenLog>| matches!(log.state.borrow().writer.status(), LogState::Failed(_));
        if self.dir.failure().is_some() || !logs.iter().all(is_offline) {
            return false;
        }
        let path = self.files.borrow().get(at).map(|it| it.path.clone());
        let Some(path) = path else { return false }; // The journal is closed.
        let name = |log: &Rc<OpenLog>| {
            let PartitionId { topic, index } = log.partition;
            (log.topic.to_string(), index, topic)
        };
        if let Err(error) = keep_of(&path, &logs.iter().map(name).collect()).await {
            tracing::warn!(%error, "the journal keeps records of partitions that are offline: next attempt in a second");
            return false;
        }
        for log in logs {
            if let LogState::Failed(cause) = log.state.borrow().writer.status() {
                self.dir.keeps_for_next_start(name(log), cause);
            }
        }
        true
    }

    /// Begins a new use of a file whose batches are all flushed in their segments.
    pub(super) async fn reuse(self: Rc<Self>, at: usize) {
        let Some(file) = self.file(at) else { return };
        let is_torn = self.books.borrow().is_torn(at);
        let Err(error) = self.begin_use(at, &file).await else {
            if is_torn {
                sleep(FULL_DISK_PAUSE).await;
            }
            return self.books.borrow_mut().use_again(at);
        };
        if !passes(&error) {
            self.books.borrow_mut().close();
            self.give_way(error);
        }
        self.change(|books| books.reuse_failed(at));
        self.changed.notify_all();
        sleep(EMPTY_RETRY).await;
        self.change(|books| books.settled(at));
    }

    async fn begin_use(&self, at: usize, file: &File) -> io::Result<()> {
        let generation = begin(file).await?;
        let clearing = self.books.borrow_mut().begun(at, generation);
        self.changed.notify_all();
        match clearing {
            Clearing::Keep => {}
            Clearing::Erase(end) => self.write_zeros(file, PAGE_BYTES as u64, end).await?,
            Clearing::Shrink => file.set_len(PAGE_BYTES as u64).await?,
        }
        self.books.borrow_mut().cleared(at, clearing);
        if clearing == Clearing::Shrink {
            self.note_size();
        }
        Ok(())
    }
}
