use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_backup::{
    Action, Archive, Error, Manifest, Outcome, Partition, PartitionKey, Presence, Segments, Sizes,
    Started, Store, StoreError, Topic, Writer,
};
use flowstone_batch::BatchBuilder;
use flowstone_client::at_once;
use flowstone_protect::Keys;
use flowstone_types::{Offset, Timestamp};

/// Each batch is a segment, and two entries are an index.
pub const TINY: Sizes = Sizes { segment_bytes: 1, buffered_bytes_max: 1000, index_entries: 2 };
pub const FIRST: PartitionKey = PartitionKey { generation: 1, index: 0 };

/// Clones share their objects. A listing has two names a page.
#[derive(Clone, Default)]
pub struct Memory {
    pub objects: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    /// After so many changes, one fails. The flag says whether it takes effect all the same.
    pub fault: Rc<Cell<Option<(usize, bool)>>>,
    /// Every such action fails.
    pub refused: Option<Action>,
    pub keys: Option<Keys>,
    pub writers: Rc<Cell<u64>>,
    /// A simulated clock. Each action takes 50 ms.
    pub now_ms: Rc<Cell<u64>>,
}

impl Memory {
    pub fn archive(&self) -> Archive {
        Archive::new(Box::new(self.clone()), self.keys.clone())
    }

    pub fn writer(&self) -> Result<Writer, Error> {
        self.writer_with(TINY)
    }

    pub fn writer_with(&self, sizes: Sizes) -> Result<Writer, Error> {
        self.writers.update(|count| count + 1);
        at_once(Writer::open(self.archive(), None, sizes, self.writers.get()))
    }

    pub fn manifest(&self) -> Result<Manifest, Error> {
        at_once(self.archive().manifest(at_once(self.archive().newest())?))
    }

    /// The batches of a partition in the newest manifest.
    pub fn read(&self, key: PartitionKey) -> Result<Vec<u8>, Error> {
        self.read_in(&self.manifest()?, &[key])
    }

    /// The batches of these partitions, one after the other.
    pub fn read_in(&self, manifest: &Manifest, keys: &[PartitionKey]) -> Result<Vec<u8>, Error> {
        let archive = self.archive();
        let mut segments = Segments::new(&archive, manifest);
        let mut batches = Vec::new();
        for key in keys {
            segments.add(*key, 0);
        }
        for key in keys {
            while let Some(segment) = at_once(segments.read(*key)) {
                batches.extend_from_slice(&segment.map_err(|it| it.error)?.batches);
            }
        }
        Ok(batches)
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
    fn start(&self, name: &str, action: Action) -> Started {
        let outcome: Result<Outcome, _> = match action {
            _ if self.refused.as_ref().map(discriminant) == Some(discriminant(&action)) => {
                Err(StoreError("refused".to_owned()))
            }
            Action::Get | Action::List { .. } => {
                Ok(action.apply(name, &mut self.objects.borrow_mut()))
            }
            _ => self.change(|objects| action.apply(name, objects)),
        };
        let now_ms = Rc::clone(&self.now_ms);
        let end_ms = self.now_ms.get() + 50;
        Box::pin(async move {
            now_ms.update(|now| now.max(end_ms));
            outcome
        })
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
pub fn copy(writer: &mut Writer, key: PartitionKey, end: i64, now: i64) -> Result<(), Error> {
    at_once(writer.make_room())?; // An earlier call may have failed.
    for base in (writer.position(key).0..end).step_by(2) {
        writer.append(key, &batch(base)).unwrap();
        at_once(writer.make_room())?;
        if base % 6 == 4 {
            at_once(writer.commit(now))?;
        }
    }
    at_once(writer.commit(now)).map(drop)
}
