//! Reads all bytes of one remote segment, and compares them with its manifest and with each other.

use std::fmt::Display;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use flowstone_batch::ControlType;
use flowstone_log::{
    Epochs, OffsetIndex, ProducerState, Scanner, Step, TimeIndex, TransactionIndex,
};
use flowstone_objects::{ObjectError, ObjectStore};
use flowstone_segments::{Decoder, FormatError, Manifest, Part};
use flowstone_types::Timestamp;

use super::markers::Markers;

/// The bytes of a segment in one request.
const PIECE_BYTES: u64 = 4 << 20;

/// Why a segment cannot be read.
pub enum Fault {
    /// It lacks this object.
    Incomplete(Part),
    Damaged(Part, String),
    /// The keyring cannot decrypt it.
    Key(FormatError),
    /// The store has failed, so nothing is known.
    Store(ObjectError),
}

impl Fault {
    pub fn of_call(part: Part, error: ObjectError) -> Self {
        match error {
            ObjectError::NotFound(_) => Self::Incomplete(part),
            ObjectError::Damaged(why) => Self::Damaged(part, why),
            ObjectError::Unavailable(_) | ObjectError::Refused(_) => Self::Store(error),
        }
    }

    pub fn damaged<E: Display>(part: Part) -> impl Fn(E) -> Self {
        move |why| Self::Damaged(part, why.to_string())
    }
}

/// A segment whose objects have the sizes that its manifest states.
pub struct Contents<'a> {
    pub objects: &'a ObjectStore,
    pub prefix: &'a str,
    pub manifest: &'a Manifest,
    pub decoder: Decoder,
}

impl Contents<'_> {
    pub async fn check(&self) -> Result<(), Fault> {
        let aborted = self.check_indexes().await?;
        self.check_batches(&aborted).await
    }

    async fn check_indexes(&self) -> Result<TransactionIndex, Fault> {
        let Manifest { metadata, indexes, chunks, .. } = self.manifest;
        let base = metadata.segment.start;
        let part = Part::Indexes;
        let object = self.get(part, 0..self.manifest.object_bytes()[1].1).await?;
        let files = indexes.map(|range| {
            let stored = object.slice(range.start as usize..range.end as usize);
            self.decoder.index(range, stored).map_err(Fault::damaged(part))
        });
        OffsetIndex::decode(base, &files.offset?, chunks.segment_bytes())
            .map_err(Fault::damaged(part))?;
        let times = files.timestamp?;
        TimeIndex::decode(base, &times).map_err(Fault::damaged(part))?;
        let snapshot = files.producer_snapshot?;
        ProducerState::load(&snapshot, metadata.end, Timestamp(0)).map_err(Fault::damaged(part))?;
        Epochs::decode(&String::from_utf8_lossy(&files.leader_epoch?))
            .map_err(Fault::damaged(part))?;
        let aborted = files.transaction.transpose()?.unwrap_or_default();
        if !metadata.segment.admits_times(&times) || !metadata.segment.admits_transactions(&aborted)
        {
            return Err(Fault::Damaged(part, "an index does not have its checksum".to_owned()));
        }
        TransactionIndex::decode(&aborted, &(base..metadata.end)).map_err(Fault::damaged(part))
    }

    async fn check_batches(&self, aborted: &TransactionIndex) -> Result<(), Fault> {
        let Manifest { metadata, chunks, .. } = self.manifest;
        let base = metadata.segment.start;
        let size = chunks.segment_bytes();
        let mut scanner = Scanner::new(base, 0, base, size, true);
        let mut window = BytesMut::new();
        let mut markers =
            Markers::new(aborted.entries(), metadata.epochs.first().map_or(base, |it| it.1));
        while scanner.position() < size {
            let position = scanner.position();
            let found = |what: &str| {
                Fault::Damaged(Part::Log, format!("{what} at byte {position} of the segment"))
            };
            match scanner.step(&window) {
                Step::Batch(header) if scanner.next() <= metadata.end => {
                    let batch = window.split_to(header.total_len()).freeze();
                    if header.attributes.is_transactional() {
                        let is_abort = header.attributes.is_control()
                            && ControlType::of_batch(&batch) == Ok(Some(ControlType::Abort));
                        markers.take(&header, is_abort).map_err(Fault::damaged(Part::Indexes))?;
                    }
                }
                Step::Batch(_) => return Err(found("offsets beyond the manifest's end offset")),
                Step::End(end) => return Err(found(end.describe())),
                Step::More(_) => {
                    let read = position + window.len() as u64;
                    let span = chunks.span(read..read + PIECE_BYTES);
                    let stored = self.get(Part::Log, span.stored.clone()).await?;
                    let piece =
                        self.decoder.decode(&span, stored).map_err(Fault::damaged(Part::Log))?;
                    window.extend_from_slice(&piece);
                }
            }
        }
        markers.finish().map_err(Fault::damaged(Part::Indexes))
    }

    async fn get(&self, part: Part, range: Range<u64>) -> Result<Bytes, Fault> {
        let key = self.manifest.metadata.segment.key(self.prefix, part);
        Box::pin(self.objects.get(&key, Some(range)))
            .await
            .map_err(|error| Fault::of_call(part, error))
    }
}
