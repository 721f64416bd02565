//! The calls that both kinds of store have.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_s3::{Action, Lifecycle, Object, ObjectError, Outcome, Page};

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::location::{Location, Place};

/// A store, as one shard uses it. Clones share their connections and threads. Keys lack the prefix of the [`Location`].
#[derive(Clone)]
pub struct ObjectStore(Kind);

#[derive(Clone)]
enum Kind {
    Bucket(Rc<Bucket>),
    Directory(Rc<Directory>),
}

impl ObjectStore {
    /// It does not contact the store, and starts no task.
    pub fn new(location: &Location) -> Self {
        Self(match location.place.clone() {
            Place::Bucket(access) => Kind::Bucket(Rc::new(Bucket::new(access, location.limits))),
            Place::Directory { root, prefix } => {
                Kind::Directory(Rc::new(Directory::new(root, prefix, location.limits)))
            }
        })
    }

    /// The same store, but a directory is unavailable without this object. An empty mount point is then not taken for the store.
    #[must_use]
    pub fn guarded_by(&self, key: &str) -> Self {
        match &self.0 {
            Kind::Bucket(_) => self.clone(),
            Kind::Directory(directory) => Self(Kind::Directory(Rc::new(directory.guarded_by(key)))),
        }
    }

    /// Reads an object, or exactly this range of it. The memory of a range is allocated at once, so the caller limits it.
    pub async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, ObjectError> {
        match &self.0 {
            _ if range.as_ref().is_some_and(Range::is_empty) => Ok(Bytes::new()),
            Kind::Bucket(bucket) => {
                match bucket.perform(key, Action::Get(range.as_ref()), Bytes::new()).await? {
                    Outcome::Object(bytes) => Ok(bytes),
                    _ => unreachable!("a read ends with an object"),
                }
            }
            Kind::Directory(directory) => directory.get(key, range).await,
        }
    }

    /// Reads a whole object. `None` if it does not exist.
    pub async fn get_if_present(&self, key: &str) -> Result<Option<Bytes>, ObjectError> {
        match Box::pin(self.get(key, None)).await {
            Err(ObjectError::NotFound(_)) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Reads ranges that are not empty and follow each other. A bucket gets one request for all. Each range has its own memory.
    pub async fn get_ranges(
        &self,
        key: &str,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Bytes>, ObjectError> {
        assert!(ranges.is_sorted_by(|one, next| one.end == next.start), "the ranges have no gap");
        assert!(!ranges.iter().any(Range::is_empty), "S3 has no empty range");
        match &self.0 {
            Kind::Bucket(bucket) => bucket.get_ranges(key, ranges).await,
            Kind::Directory(directory) => {
                let mut parts = Vec::new();
                for range in ranges {
                    parts.push(directory.get(key, Some(range.clone())).await?);
                }
                Ok(parts)
            }
        }
    }

    /// Writes an object, also over an existing one.
    pub async fn put(&self, key: &str, body: Bytes) -> Result<(), ObjectError> {
        self.write(key, body, true).await.map(drop)
    }

    /// Writes an object, or returns false if it exists. After a lost response, it may be this call's own.
    pub async fn create(&self, key: &str, body: Bytes) -> Result<bool, ObjectError> {
        self.write(key, body, false).await
    }

    /// Whether the store has turned out to lack conditional writes. Two creations at the same time may then both succeed.
    pub fn lacks_conditions(&self) -> bool {
        matches!(&self.0, Kind::Bucket(bucket) if bucket.learned.lacks_conditions.get())
    }

    /// Whether a write or a deletion has shown that the store keeps deleted objects.
    pub fn keeps_versions(&self) -> bool {
        matches!(&self.0, Kind::Bucket(bucket) if bucket.learned.keeps_versions.get())
    }

    /// What a bucket's lifecycle rules do with the objects. `None` for a directory.
    pub async fn lifecycle(&self) -> Result<Option<Lifecycle>, ObjectError> {
        let Kind::Bucket(bucket) = &self.0 else { return Ok(None) };
        match bucket.perform("", Action::Lifecycle, Bytes::new()).await? {
            Outcome::Lifecycle(lifecycle) => Ok(Some(lifecycle)),
            _ => unreachable!("a read of the rules ends with their effect"),
        }
    }

    /// Writes an object of `length` bytes, which `next` returns piece by piece from `position` on.
    /// A part that a bucket has not taken is read again, from a clone of its first position.
    pub async fn put_stream<P: Clone, E: From<ObjectError>>(
        &self,
        key: &str,
        length: u64,
        mut position: P,
        mut next: impl AsyncFnMut(&mut P) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        match &self.0 {
            _ if length == 0 => Ok(self.put(key, Bytes::new()).await?),
            Kind::Bucket(bucket) => Box::pin(bucket.put_stream(key, length, position, next)).await,
            Kind::Directory(directory) => {
                Box::pin(directory.put_stream(key, length, async || next(&mut position).await))
                    .await
            }
        }
    }

    /// One page of the objects whose keys begin with `prefix` and follow `after`. `token` is that of the previous page.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        token: Option<&str>,
    ) -> Result<Page, ObjectError> {
        match &self.0 {
            Kind::Bucket(bucket) => {
                match bucket.perform(prefix, Action::List { after, token }, Bytes::new()).await? {
                    Outcome::Page(page) => Ok(page),
                    _ => unreachable!("a listing ends with a page"),
                }
            }
            Kind::Directory(directory) => directory.list(prefix, token.or(after)).await,
        }
    }

    /// Gives `take` the objects of all pages of [`Self::list`], without keeping them.
    pub async fn each_object(
        &self,
        prefix: &str,
        mut take: impl FnMut(Object),
    ) -> Result<(), ObjectError> {
        let mut token = None::<String>;
        loop {
            let page = Box::pin(self.list(prefix, None, token.as_deref())).await?;
            page.objects.into_iter().for_each(&mut take);
            token = page.next;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    /// All objects whose keys begin with `prefix`, in the order of the keys.
    pub async fn list_all(&self, prefix: &str) -> Result<Vec<Object>, ObjectError> {
        let mut objects = Vec::new();
        self.each_object(prefix, |it| objects.push(it)).await?;
        objects.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(objects)
    }

    /// Deletes those of the objects that exist, in this order, until one fails. S3's DeleteObjects keeps no order, and needs
    /// MD5 on many servers.
    pub async fn delete(&self, keys: &[impl AsRef<str>]) -> Result<(), ObjectError> {
        for key in keys {
            match &self.0 {
                Kind::Bucket(bucket) => {
                    drop(bucket.perform(key.as_ref(), Action::Delete, Bytes::new()).await?);
                }
                Kind::Directory(directory) => directory.delete(key.as_ref()).await?,
            }
        }
        Ok(())
    }

    async fn write(&self, key: &str, body: Bytes, replaces: bool) -> Result<bool, ObjectError> {
        match &self.0 {
            Kind::Bucket(bucket) => bucket.put(key, body, replaces).await,
            Kind::Directory(directory) => directory.put(key, body, replaces).await,
        }
    }
}
