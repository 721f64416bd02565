//! A store in a directory, which may be the mount of a file server.
//!
//! Invariants: only threads beside the shard touch the mount. A call that hangs keeps its thread, and later calls time out
//! without one. A call counts only if the guard exists before and after it.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use flowstone_runtime::local::{Semaphore, oneshot};
use flowstone_runtime::{Buffer, deadline, now, offload_remote, spawn};
use flowstone_s3::{ObjectError, Page};

use crate::files::{self, Draft, PAGE_OBJECTS_MAX};
use crate::location::Limits;

/// The most streamed writes that are under way, or whose temporary files wait to be removed.
const DRAFTS_MAX: usize = 64;

#[derive(Clone)]
pub struct Directory {
    root: PathBuf,
    prefix: String,
    /// This path shows that the file system is mounted.
    guard: PathBuf,
    limits: Limits,
    threads: Semaphore,
    drafts: Semaphore,
}

impl Directory {
    pub fn new(root: PathBuf, prefix: String, limits: Limits) -> Self {
        let threads = Semaphore::new(limits.threads);
        let drafts = Semaphore::new(DRAFTS_MAX);
        Self { guard: root.clone(), root, prefix, limits, threads, drafts }
    }

    pub fn guarded_by(&self, key: &str) -> Self {
        Self { guard: self.path(key), ..self.clone() }
    }

    pub async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, ObjectError> {
        let bytes_max = self.limits.object_bytes;
        let part = range.map(|Range { start, end }| {
            let mut buffer = Buffer::for_read((end - start) as usize);
            buffer.set_len((end - start) as usize);
            (buffer, start)
        });
        let read = self.run(key, move |path| match part {
            Some((buffer, from)) => files::read_at(path, buffer, from),
            None => files::read(path, bytes_max),
        });
        read.await?
            .ok_or_else(|| ObjectError::NotFound(self.describe(key, "there is no such file")))
    }

    /// Returns whether the object was written.
    pub async fn put(&self, key: &str, body: Bytes, replaces: bool) -> Result<bool, ObjectError> {
        let write = move |path: &Path| {
            let mut draft = Draft::create(path)?;
            draft.append(&body)?;
            draft.publish(path, replaces)
        };
        self.run(key, write).await
    }

    pub async fn put_stream<E: From<ObjectError>>(
        &self,
        key: &str,
        length: u64,
        mut next: impl AsyncFnMut() -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let permit = self.drafts.try_acquire().ok_or_else(|| self.late(key))?;
        // The shard must not close the file. So a task outlives this call, and drops the last strong reference on a thread.
        let owned = Arc::new(Mutex::new(None::<Draft>));
        let threads = self.threads.clone();
        let slot = Arc::downgrade(&owned);
        let (_running, ended) = oneshot::<()>();
        spawn(async move {
            ended.await;
            let _permits = (permit, threads.acquire().await);
            offload_remote(move || drop(owned)).await;
        });
        let mut left = length;
        while left > 0 {
            let piece = next().await?;
            let slot = slot.clone();
            left =
                left.checked_sub(piece.len() as u64).expect("the pieces have the announced length");
            let write = move |path: &Path| {
                let Some(slot) = slot.upgrade() else { return Ok(()) };
                let mut slot = slot.lock().expect("no holder panics");
                let mut draft = slot.take().map_or_else(|| Draft::create(path), Ok)?;
                draft.append(&piece)?;
                if left == 0 {
                    return draft.publish(path, true).map(drop);
                }
                *slot = Some(draft);
                Ok(())
            };
            self.run(key, write).await?;
        }
        Ok(())
    }

    pub async fn list(&self, prefix: &str, after: Option<&str>) -> Result<Page, ObjectError> {
        let whole = |key: &str| [&self.prefix, key].concat();
        let root = self.root.clone();
        let from = whole(prefix);
        let after = whole(after.unwrap_or_default());
        let own = self.prefix.len();
        let list = move |_: &Path| {
            let mut objects = Vec::new();
            files::list(&root, &from, &after, &mut objects)?;
            for object in &mut objects {
                object.key.drain(..own);
            }
            Ok(Page {
                next: objects.get(PAGE_OBJECTS_MAX - 1).map(|last| last.key.clone()),
                objects,
            })
        };
        self.run(prefix, list).await
    }

    pub async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        let depth = key.matches('/').count();
        self.run(key, move |path| files::delete(path, depth)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ObjectError> {
        // A key has a topic's name, which comes from a broker or a manifest.
        if !Path::new(key).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(ObjectError::Refused(format!("{key:?} is not the name of an object")));
        }
        let path = self.path(key);
        let guard = self.guard.clone();
        let guarded = move || {
            check(&guard)?;
            let outcome = work(&path);
            check(&guard).and(outcome)
        };
        let call = async {
            let permit = self.threads.acquire().await;
            let (done, outcome) = oneshot();
            spawn(async move { drop((done.send(offload_remote(guarded).await), permit)) });
            outcome.await.expect("a task is never cancelled")
        };
        let outcome =
            deadline(now().after(self.limits.call), call).await.ok_or_else(|| self.late(key))?;
        outcome.map_err(|error: io::Error| {
            let text = self.describe(key, &error.to_string());
            match error.kind() {
                ErrorKind::InvalidData => ObjectError::Damaged(text),
                ErrorKind::PermissionDenied
                | ErrorKind::ReadOnlyFilesystem
                | ErrorKind::StorageFull
                | ErrorKind::QuotaExceeded => ObjectError::Refused(text),
                _ => ObjectError::Unavailable(text),
            }
        })
    }

    fn path(&self, key: &str) -> PathBuf {
        self.root.join([&self.prefix, key].concat())
    }

    fn describe(&self, key: &str, why: &str) -> String {
        format!("{}: {why}", self.path(key).display())
    }

    fn late(&self, key: &str) -> ObjectError {
        ObjectError::Unavailable(self.describe(key, "no answer in time. Check the file server"))
    }
}

fn check(guard: &Path) -> io::Result<()> {
    if guard.try_exists()? {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} does not exist. Check that its file system is mounted",
        guard.display()
    )))
}
