//! Snapshots: the names and the format of their files.
//!
//! A file has a control batch (header, `kraft.version`, voters), data batches, and a control batch (footer).
//! Offsets start at 0, and all batches have the snapshot's epoch. The state machine defines the content of the
//! data batches.

use crate::control::{
    ControlError, ControlRecord, KraftVersion, KraftVoters, SnapshotFooter, SnapshotHeader,
    control_batch, read_control_batch,
};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use flowstone_batch::{BatchBuilder, BatchError, BatchHeader, Limits, batches, crc_ok, records};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

/// Identifies a snapshot by the end of the log that it replaces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotId {
    /// The first offset that it does not contain.
    pub end: Offset,
    /// The epoch of the last record that it contains.
    pub epoch: LeaderEpoch,
}

impl SnapshotId {
    /// The snapshot of a newly formatted node. It is never sent to others.
    pub const BOOTSTRAP: Self = Self { end: Offset::ZERO, epoch: LeaderEpoch(0) };

    /// Parses a file name. `None` if it is not the name of a complete snapshot.
    pub fn from_file_name(name: &str) -> Option<Self> {
        let (end, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
        let digits =
            |text: &str, len| text.len() == len && text.bytes().all(|b| b.is_ascii_digit());
        if !digits(end, 20) || !digits(epoch, 10) {
            return None;
        }
        Some(Self { end: Offset(end.parse().ok()?), epoch: LeaderEpoch(epoch.parse().ok()?) })
    }

    /// Whether this snapshot, the newest one, replaces a log that ends at `end` with a batch of `epoch`. It comes from a
    /// leader whose log is newer. A log that is longer but of an older epoch has records that were never committed.
    pub fn replaces_log(self, epoch: LeaderEpoch, end: Offset) -> bool {
        (self.epoch, self.end) > (epoch, end)
    }
}

impl fmt::Display for SnapshotId {
    /// Formats the file name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}.checkpoint", self.end.0, self.epoch.0)
    }
}

/// Maximum bytes of records in one batch of a snapshot, as in Kafka's raft client.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Writes a snapshot in pieces, so that a large one need not fit into memory.
#[derive(Debug)]
pub struct SnapshotWriter {
    epoch: LeaderEpoch,
    now: Timestamp,
    next: Offset,
    batch: BatchBuilder,
}

impl SnapshotWriter {
    /// Starts a snapshot at `epoch`. Also returns the first bytes of the file. `last` is the time at which the
    /// last record in it was appended.
    pub fn new(
        epoch: LeaderEpoch,
        last: Timestamp,
        quorum: Option<(i16, &KraftVoters)>,
        now: Timestamp,
    ) -> (Self, Bytes) {
        let header =
            SnapshotHeader { last_contained_log_timestamp: last.0, ..SnapshotHeader::default() };
        let mut first = alloc::vec![ControlRecord::SnapshotHeader(header)];
        if let Some((kraft_version, voters)) = quorum {
            let version = KraftVersion { kraft_version, ..KraftVersion::default() };
            first.push(ControlRecord::KraftVersion(version));
            first.push(ControlRecord::KraftVoters(voters.clone()));
        }
        let next = Offset(first.len() as i64);
        let bytes = control_batch(Offset::ZERO, epoch, now, &first);
        let batch = BatchBuilder::new(next).leader_epoch(epoch);
        (Self { epoch, now, next, batch }, bytes)
    }

    /// Adds the value of a record. Returns a batch when it is full.
    pub fn push(&mut self, value: &[u8]) -> Option<Bytes> {
        let full = !self.batch.is_empty() && self.batch.len() + value.len() > BATCH_BYTES_MAX;
        let done = full.then(|| self.cut());
        self.batch.push(self.now, None, Some(value), &[]);
        done
    }

    /// Returns the last bytes of the file.
    pub fn finish(mut self) -> Vec<Bytes> {
        let mut last = Vec::new();
        if !self.batch.is_empty() {
            last.push(self.cut());
        }
        let footer = ControlRecord::SnapshotFooter(SnapshotFooter::default());
        last.push(control_batch(self.next, self.epoch, self.now, &[footer]));
        last
    }

    fn cut(&mut self) -> Bytes {
        self.next = self.next.plus(self.batch.count().into());
        let next = BatchBuilder::new(self.next).leader_epoch(self.epoch);
        core::mem::replace(&mut self.batch, next).build()
    }
}

/// The metadata in a snapshot file.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotHead {
    /// When the last record in it was appended.
    pub last_contained_log_timestamp: Timestamp,
    /// The level of `kraft.version`. 0 if the file has none.
    pub kraft_version: i16,
    /// The voters, if the file has them.
    pub voters: Option<KraftVoters>,
}

/// Reads a snapshot file, and passes the value of each record to `each`. Refuses a file without a footer, with
/// a wrong CRC, or with a gap. `each` may then have got the first values.
pub fn read_snapshot<E: From<SnapshotError>>(
    file: &Bytes,
    mut each: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<SnapshotHead, E> {
    let mut head: Option<SnapshotHead> = None;
    let mut whole = false;
    let mut next = Offset::ZERO;
    for batch in batches(file) {
        let (_, header, bytes) = batch.map_err(SnapshotError::from)?;
        let batch = file.slice_ref(bytes);
        if !crc_ok(&batch) {
            return Err(SnapshotError::Crc(header.base_offset).into());
        }
        if header.base_offset != next || whole {
            return Err(SnapshotError::Order(header.base_offset).into());
        }
        next = header.last_offset().plus(1);
        if header.attributes.is_control() {
            for record in read_control_batch(&batch).map_err(SnapshotError::from)? {
                whole |= apply_control(&mut head, record)?;
            }
        } else {
            head.as_ref().ok_or(SnapshotError::NoHeader)?;
            data_values(&batch, &header, &mut each)?;
        }
    }
    match head {
        None => Err(SnapshotError::NoHeader.into()),
        Some(_) if !whole => Err(SnapshotError::NoFooter.into()),
        Some(head) => Ok(head),
    }
}

/// Applies a control record. Returns whether it was the footer.
fn apply_control(
    head: &mut Option<SnapshotHead>,
    record: ControlRecord,
) -> Result<bool, SnapshotError> {
    let known = head.as_mut().ok_or(SnapshotError::NoHeader);
    match record {
        ControlRecord::SnapshotHeader(record) => {
            let last_contained_log_timestamp = Timestamp(record.last_contained_log_timestamp);
            *head =
                Some(SnapshotHead { last_contained_log_timestamp, kraft_version: 0, voters: None });
        }
        ControlRecord::KraftVersion(record) => known?.kraft_version = record.kraft_version,
        ControlRecord::KraftVoters(record) => known?.voters = Some(record),
        ControlRecord::SnapshotFooter(_) => return known.map(|_| true),
        ControlRecord::LeaderChange(_) | ControlRecord::Other => {}
    }
    Ok(false)
}

/// The values of a data batch. Records of the metadata log must have a value, and no key or headers.
pub fn data_values<E: From<SnapshotError>>(
    batch: &Bytes,
    header: &BatchHeader,
    each: &mut impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    for record in records(batch, &Limits::default()).map_err(SnapshotError::from)? {
        let record = record.map_err(SnapshotError::from)?;
        let plain = record.key.is_none() && record.headers.is_empty();
        match record.value {
            Some(value) if plain && record.timestamp == header.base_timestamp => each(value)?,
            _ => return Err(SnapshotError::Record(record.offset).into()),
        }
    }
    Ok(())
}

/// Why a snapshot file or a metadata batch cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A batch is damaged.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A control record is damaged.
    #[error("a control record: {0}")]
    Control(String),
    /// A batch's checksum is wrong.
    #[error("the batch at offset {0} has a wrong CRC")]
    Crc(Offset),
    /// A batch does not follow the previous one, or comes after the footer.
    #[error("the batch at offset {0} is out of order")]
    Order(Offset),
    /// The first record is not a header.
    #[error("there is no snapshot header")]
    NoHeader,
    /// The file ends before its footer.
    #[error("there is no snapshot footer: the file is incomplete")]
    NoFooter,
    /// A data record has a key, headers or its own timestamp, or has no value.
    #[error("the record at offset {0} is not a metadata record")]
    Record(Offset),
}

impl From<ControlError> for SnapshotError {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Batch(error) => Self::Batch(error),
            ControlError::Record(error) => Self::Control(alloc::format!("{error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kafkas() {
        let id = SnapshotId { end: Offset(60), epoch: LeaderEpoch(1) };
        assert_eq!(alloc::format!("{id}"), "00000000000000000060-0000000001.checkpoint");
        assert_eq!(
            SnapshotId::from_file_name("00000000000000000060-0000000001.checkpoint"),
            Some(id)
        );
        for other in [
            "bootstrap.checkpoint",
            "00000000000000000060-0000000001.checkpoint.deleted",
            "00000000000000000060-0000000001-123.checkpoint.part",
            "60-1.checkpoint",
            "0000000000000000006x-0000000001.checkpoint",
        ] {
            assert_eq!(SnapshotId::from_file_name(other), None, "{other}");
        }
    }

    fn file(values: &[&[u8]], quorum: Option<(i16, &KraftVoters)>) -> Bytes {
        let (mut writer, first) =
            SnapshotWriter::new(LeaderEpoch(3), Timestamp(7), quorum, Timestamp(9));
        let mut file = first.to_vec();
        for value in values {
            file.extend(writer.push(value).into_iter().flatten());
        }
        file.extend(writer.finish().into_iter().flatten());
        file.into()
    }

    fn read(file: &Bytes) -> Result<(SnapshotHead, Vec<Bytes>), SnapshotError> {
        let mut values = Vec::new();
        let head = read_snapshot::<SnapshotError>(file, |value| {
            values.push(value);
            Ok(())
        })?;
        Ok((head, values))
    }

    #[test]
    fn files_go_there_and_back() {
        let voters = KraftVoters::default();
        let (head, values) = read(&file(&[b"a", b"b"], Some((1, &voters)))).unwrap();
        assert_eq!((head.kraft_version, head.voters), (1, Some(voters)));
        assert_eq!(head.last_contained_log_timestamp, Timestamp(7));
        assert_eq!(values, [Bytes::from_static(b"a"), Bytes::from_static(b"b")]);
        assert!(read(&file(&[], None)).unwrap().1.is_empty());
    }

    #[test]
    fn full_batches_are_cut() {
        let half = alloc::vec![1; BATCH_BYTES_MAX / 2];
        let file = file(&[&half, &half, &half], None);
        assert_eq!(batches(&file).count(), 5, "a value each, header and footer");
        assert_eq!(read(&file).unwrap().1.len(), 3);
    }

    #[test]
    fn a_file_that_is_cut_or_damaged_is_refused() {
        let whole = file(&[b"a"], None);
        let mut parts = Vec::new();
        for batch in batches(&whole) {
            parts.push(whole.slice_ref(batch.unwrap().2));
        }
        let [header, data, footer] = &parts[..] else { panic!("three batches") };
        let joined = |parts: &[&Bytes]| {
            let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_vec()).collect();
            read(&bytes.into()).unwrap_err()
        };
        assert_eq!(joined(&[header, data]), SnapshotError::NoFooter);
        assert_eq!(joined(&[header, footer]), SnapshotError::Order(Offset(2)));
        assert_eq!(joined(&[data, footer]), SnapshotError::Order(Offset(1)));
        assert_eq!(joined(&[]), SnapshotError::NoHeader);
        let mut bad = data.to_vec();
        *bad.last_mut().unwrap() ^= 1;
        assert_eq!(joined(&[header, &bad.into(), footer]), SnapshotError::Crc(Offset(1)));
        let cut = whole.slice(..whole.len() - 1);
        assert!(matches!(read(&cut), Err(SnapshotError::Batch(BatchError::Truncated { .. }))));
    }
}
