//! The segments of tiered storage, as files or in the store of a broker's configuration. No cluster is needed.

use std::fs;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::{Buf, Bytes};
use flowstone_log::TransactionIndex;
use flowstone_objects::ObjectStore;
use flowstone_runtime::block_on;
use flowstone_segments::{Decoder, Keyring, MANIFEST_BYTES_MAX, Manifest, Object, Part};
use serde_json::json;

use super::{Report, decode};
use crate::output::bytes_text;

/// The bytes of a segment in one read.
const PIECE_BYTES: u64 = 4 << 20;

/// Where the objects of a segment are.
#[derive(Clone, Copy)]
enum Objects<'a> {
    Files,
    Store(&'a ObjectStore),
}

impl Objects<'_> {
    /// Without a range, it reads a manifest.
    fn get(self, path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
        match (self, range) {
            (Self::Store(store), range) => {
                block_on(Box::pin(store.get(&path.to_string_lossy(), range)))
                    .map_err(io::Error::other)
            }
            (Self::Files, None) => {
                let mut bytes = Vec::new();
                fs::File::open(path)?
                    .take(MANIFEST_BYTES_MAX as u64 + 1)
                    .read_to_end(&mut bytes)?;
                Ok(bytes.into())
            }
            (Self::Files, Some(range)) => {
                let file = fs::File::open(path)?;
                if file.metadata()?.len() < range.end {
                    return Err(damage("it is shorter than its manifest states"));
                }
                let mut bytes = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut bytes, range.start)?;
                Ok(bytes.into())
            }
        }
    }
}

/// The decoded bytes of a `.log` object.
struct Batches<'a> {
    objects: Objects<'a>,
    path: &'a Path,
    manifest: &'a Manifest,
    decoder: &'a Decoder,
    position: u64,
    piece: Bytes,
}

impl Read for Batches<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let span = self.manifest.chunks.span(self.position..self.position + PIECE_BYTES);
        if self.piece.is_empty() && !span.segment.is_empty() {
            let stored = self.objects.get(self.path, Some(span.stored.clone()))?;
            self.piece = self.decoder.decode(&span, stored).map_err(damage)?;
            self.position = span.segment.end;
        }
        let bytes = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..bytes]);
        Ok(bytes)
    }
}

/// Which object of a remote segment has this path.
pub fn part_of(path: &Path) -> Option<Part> {
    match Object::parse(path.file_name()?.to_str()?)? {
        Object::Segment(_, part) => Some(part),
        Object::Start(_) => None,
    }
}

impl Report<'_> {
    /// The segment of which this file is one object.
    pub(super) fn remote_file(&mut self, path: &Path) -> anyhow::Result<()> {
        self.remote_segment(Objects::Files, path)
    }

    /// The segments in the store whose names begin with `prefix`. Returns whether there are any.
    pub(super) fn remote_objects(
        &mut self,
        store: &ObjectStore,
        prefix: &Path,
    ) -> anyhow::Result<bool> {
        let prefix =
            if part_of(prefix).is_some() { prefix.with_extension("") } else { prefix.to_owned() };
        let listed = block_on(store.list_all(&prefix.to_string_lossy()))?;
        let keys = listed.iter().map(|it| Path::new(&it.key));
        let manifests: Vec<_> = keys.filter(|it| part_of(it) == Some(Part::Manifest)).collect();
        for manifest in &manifests {
            self.remote_segment(Objects::Store(store), manifest)?;
        }
        Ok(!manifests.is_empty())
    }

    fn remote_segment(&mut self, objects: Objects<'_>, any: &Path) -> anyhow::Result<()> {
        let [log, indexes, manifest] = Part::ALL.map(|part| any.with_extension(part.suffix()));
        let parsed = match Manifest::parse(&objects.get(&manifest, None)?) {
            Ok(parsed) => parsed,
            Err(why) => return Ok(self.damage(&manifest, &why.to_string())?),
        };
        let metadata = &parsed.metadata;
        let length = parsed.chunks.segment_bytes();
        let about = format!(
            "offsets {} to {}, {}",
            metadata.segment.start,
            metadata.end.plus(-1),
            bytes_text(length as f64)
        );
        self.begin(&log, "remote segment", &about)?;
        let keyring = self.store.map_or_else(Keyring::default, |(_, keyring)| keyring.clone());
        let decoder = match Decoder::new(&parsed, &keyring) {
            Ok(decoder) => decoder,
            Err(why) => {
                let advice = if self.store.is_none() {
                    ". --config names the broker's configuration"
                } else {
                    ""
                };
                return Ok(self.not_read(&log, &format!("{why}{advice}"))?);
            }
        };
        let mut reader = Batches {
            objects,
            path: &log,
            manifest: &parsed,
            decoder: &decoder,
            position: 0,
            piece: Bytes::new(),
        };
        let records = self.options.decoder.unwrap_or_else(|| decode::Decoder::of_directory(""));
        match self.batches(&log, &mut reader, 0, length, records) {
            Ok(Some(end)) if end < length => {
                self.damage(&log, &format!("position {end}: zeros in the place of a batch"))?;
            }
            Ok(_) => {}
            Err(error) => self.failed(&log, error)?,
        }
        match aborted(objects, &indexes, &parsed, &decoder) {
            Err(error) => self.failed(&indexes, error.into())?,
            Ok(index) => {
                for it in index.entries() {
                    let line = format!(
                        "aborted: producer {}, offsets {} to {}",
                        it.producer.0, it.first, it.last
                    );
                    let object = json!({ "producer_id": it.producer.0, "first_offset": it.first.0, "last_offset": it.last.0 });
                    self.tell(&indexes, &line, json!({ "aborted": object }))?;
                }
            }
        }
        Ok(())
    }

    /// Tells why an object cannot be read to its end.
    fn failed(&mut self, path: &Path, error: anyhow::Error) -> anyhow::Result<()> {
        match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            None | Some(io::ErrorKind::BrokenPipe) => Err(error),
            Some(io::ErrorKind::InvalidData) => Ok(self.damage(path, &error.to_string())?),
            Some(_) => Ok(self.not_read(path, &error.to_string())?),
        }
    }
}

fn aborted(
    objects: Objects<'_>,
    path: &Path,
    manifest: &Manifest,
    decoder: &Decoder,
) -> io::Result<TransactionIndex> {
    let id = manifest.metadata.segment;
    let range = manifest.indexes.transaction.clone().unwrap_or_default();
    let stored =
        if range.is_empty() { Bytes::new() } else { objects.get(path, Some(range.clone()))? };
    let bytes = decoder.index(&range, stored).map_err(damage)?;
    if !id.admits_transactions(&bytes) {
        return Err(damage("the transaction index does not have its checksum"));
    }
    TransactionIndex::decode(&bytes, &(id.start..manifest.metadata.end)).map_err(damage)
}

fn damage(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
