use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_backup::{
    Archive, Error, Manifest, Page, Partition, Place, Presence, Sizes, Store, StoreError, Topic,
    Writer,
};
use flowstone_batch::BatchBuilder;
use flowstone_protect::Keys;
use flowstone_types::{Offset, Timestamp};

/// Each batch is a segment, and two entries are an index.
pub const TINY: Sizes = Sizes { segment_bytes: 1, buffered_bytes_max: 1000, index_entries: 2 };
pub const FIRST: Place = Place { generation: 1, index: 0 };

/// Clones share their objects. A listing has two names a page.
#[derive(Clone, Default)]
pub struct Memory {
    pub objects: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    /// After so many changes, one fails. The flag says whether it takes effect all the same.
    pub fault: Rc<Cell<Option<(usize, bool)>>>,
    pub keys: Option<Keys>,
}

impl Memory {
    pub fn archive(&self) -> Archive {
        Archive::new(Box::new(self.clone()), self.keys.clone())
    }

    pub fn writer(&self) -> Result<Writer, Error> {
        Writer::open(self.archive(), None, TINY)
    }

    pub fn manifest(&self) -> Result<Manifest, Error> {
        self.archive().manifest(self.archive().newest()?)
    }

    /// The batches of a partition in the newest manifest.
    pub fn read(&self, place: Place) -> Result<Vec<u8>, Error> {
        let archive = self.archive();
        let segments = archive.segments(&self.manifest()?, place, 0);
        let segments: Result<Vec<_>, _> =
            segments.map(|segment| segment.map(|it| it.batches)).collect();
        Ok(segments.map_err(|failed| failed.1)?.concat())
    }

    pub fn names(&self, part: &str) -> Vec<String> {
        self.objects.borrow().keys().filter(|name| name.contains(part)).cloned().collect()
    }

    fn change<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T,
    ) -> Result<T, StoreError> {
        let fault = self.fault.get();
        self.fault.set(fault.and_then(|(left, effect)| Some((left.checked_sub(1)?, effect))));
        if let Some((0, takes_effect)) = fault {
            if takes_effect {
                change(&mut self.objects.borrow_mut());
            }
            return Err(StoreError("fault".to_owned()));
        }
        Ok(change(&mut self.objects.borrow_mut()))
    }
}

impl Store for Memory {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.objects.borrow().get(name).cloned())
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        self.change(|objects| drop(objects.insert(name.to_owned(), bytes.to_vec())))
    }

    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool, StoreError> {
        if self.objects.borrow().contains_key(name) {
            return Ok(false);
        }
        self.put(name, bytes).map(|()| true)
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.change(|objects| drop(objects.remove(name)))
    }

    fn list(&self, directory: &str, token: Option<&str>) -> Result<Page, StoreError> {
        let objects = self.objects.borrow();
        let names = objects.keys().filter_map(|name| name.strip_prefix(directory));
        let names: Vec<String> =
            names.filter(|name| Some(*name) > token).take(2).map(str::to_owned).collect();
        Ok(Page { next: names.get(1).cloned(), names })
    }
}

/// Two records, whose timestamps are ten times their offsets.
pub fn batch(base: i64) -> Bytes {
    let mut batch = BatchBuilder::new(Offset(base));
    for offset in [base, base + 1] {
        batch.push(Timestamp(offset * 10), None, Some(b"SECRET"), &[]);
    }
    batch.build()
}

pub fn log(offsets: std::ops::Range<i64>) -> Vec<u8> {
    offsets.step_by(2).flat_map(batch).collect()
}

pub fn configs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The source has the topic `orders` with this id. Returns its generation.
pub fn see(writer: &mut Writer, id: &str, now: i64) -> u32 {
    let partitions = vec![Partition::default(); 2];
    let topic =
        Topic { name: "orders".to_owned(), id: id.to_owned(), partitions, ..Topic::default() };
    writer.see_cluster("plant", |_| Presence::Listed, now).unwrap();
    writer.see_topics(vec![topic], now)[0]
}

/// Copies a partition up to `end`, with a manifest after every third batch and at the end.
pub fn copy(writer: &mut Writer, place: Place, end: i64, now: i64) -> Result<(), Error> {
    writer.make_room()?; // An earlier call may have failed.
    for base in (writer.position(place).0..end).step_by(2) {
        writer.append(place, &batch(base)).unwrap();
        writer.make_room()?;
        if base % 6 == 4 {
            writer.commit(now)?;
        }
    }
    writer.commit(now).map(drop)
}
