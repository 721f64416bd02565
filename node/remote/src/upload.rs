//! Uploads a leader's segments, one after the other: the batches, the indexes, and then the manifest that makes the segment count.

use crate::error::RemoteError;
use crate::log::{RemoteLog, Term, dated, local_segments};
use bytes::{Bytes, BytesMut};
use flowstone_base::remote_counters::RemoteWork;
use flowstone_batch::{BatchHeader, Codec};
use flowstone_runtime::{guarded_clock, now, offload, random_bytes, sleep, wall_clock};
use flowstone_segments::{Encoder, Indexes, Manifest, Part, SegmentId, SegmentMetadata};
use flowstone_store::{SegmentCopy, SegmentReader};
use flowstone_tiering::Summary;
use flowstone_types::{Instant, Offset, Uuid};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::debug;

/// How often a sealed segment is looked at until it is decided.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(250);
/// How often an upload checks an exceeded quota.
const QUOTA_PAUSE: Duration = Duration::from_millis(50);
/// The longest wait between two pieces. A store closes a connection that is silent for long.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(5);

/// Uploads the segments that are due, if this broker leads.
pub(crate) async fn upload_due(remote: &RemoteLog) -> Result<Instant, RemoteError> {
    let term = remote.term()?;
    let may_upload = || term.led_epoch.is_some() && !term.is_read_only && remote.is_open();
    while may_upload()
        && remote.log()?.segment_count() > 1
        && let Some(config) = remote.settings()?.tiering.filter(|it| !it.is_copy_disabled)
    {
        let permit = remote.tier.chores.acquire().await;
        let end = remote.find_tiered_end(term).await?;
        drop(permit);
        match dated(remote, |it| it.to_upload(end, &config, guarded_clock())).await? {
            Some(base) if may_upload() => Box::pin(upload(remote, term, base)).await?,
            Some(_) | None => return until_decided(remote),
        }
    }
    Ok(Instant::NEVER)
}

/// When to look at the sealed segments again. Nothing wakes a task when they become decided.
pub(crate) fn until_decided(remote: &RemoteLog) -> Result<Instant, RemoteError> {
    let soon = now().after(UNDECIDED_PAUSE);
    Ok(local_segments(&*remote.log()?, |it| if it.has_undecided() { soon } else { Instant::NEVER }))
}

/// Uploads the decided segment at `base`. It gives up when the term ends.
pub(crate) async fn upload(
    remote: &RemoteLog,
    term: Term,
    base: Offset,
) -> Result<(), RemoteError> {
    assert!(!term.is_read_only, "only a broker that holds the store uploads");
    let tier = &remote.tier;
    let _permit = tier.uploads.acquire().await;
    wait_for_quota(remote, term, Instant::NEVER).await?;
    let written = write_all(remote, term, base).await;
    if written.as_ref().is_err_and(|it| !matches!(it, RemoteError::Closed)) {
        tier.counters.failed(&remote.topic, RemoteWork::Copy);
    }
    written
}

async fn write_all(remote: &RemoteLog, term: Term, base: Offset) -> Result<(), RemoteError> {
    let tier = &remote.tier;
    let began = now();
    tier.check().await?;
    let copy = remote.log_in(term)?.segment_copy(base).await?;
    let random =
        std::iter::repeat_with(random_bytes).find_map(Uuid::from_random).expect("it has no end");
    let aborted = copy.transaction_index.as_deref().unwrap_or_default();
    let id = SegmentId::with_checksums(base, random, &copy.time_index, aborted);
    let manifest = write_data(remote, term, id, copy).await;
    let manifest = manifest.inspect_err(|_| remote.catalogue.borrow_mut().abandon(id))?;
    let key = id.key(&remote.prefix, Part::Manifest);
    let json = manifest.to_json(&remote.topic);
    let written = tier.put(&key, json.into()).await;
    // The manifest may have arrived all the same.
    written.inspect_err(|_| remote.catalogue.borrow_mut().outdate_near(id.start))?;
    let summary = Summary::of(&manifest);
    debug!(prefix = remote.prefix, %base, end = %summary.end, took = ?now().since(began), "uploaded a segment");
    tier.counters.succeeded(&remote.topic, RemoteWork::Copy, summary.bytes);
    tier.base.node.status.has_uploaded.store(true, Relaxed);
    remote.catalogue.borrow_mut().uploaded(id, summary, wall_clock());
    Ok(())
}

/// Writes the first two objects.
async fn write_data(
    remote: &RemoteLog,
    term: Term,
    id: SegmentId,
    copy: SegmentCopy,
) -> Result<Manifest, RemoteError> {
    let tier = &remote.tier;
    let mut epochs = copy.epochs.clone();
    epochs.truncate_from_start(id.start);
    if epochs.is_empty() {
        return Err(RemoteError::Local(format!(
            "the segment at offset {} has no leader epoch. It stays until total retention deletes it",
            id.start
        )));
    }
    let metadata = SegmentMetadata {
        partition: remote.id,
        segment: id,
        end: copy.end,
        max_timestamp: copy.largest_timestamp,
        broker: tier.base.node.id,
        uploaded: wall_clock(),
        epochs: epochs.entries().to_vec(),
    };
    let pieces = Pieces { remote, term, reader: copy.reader, rest: Bytes::new() };
    let encoder =
        write_batches(pieces, copy.bytes as u32, &id.key(&remote.prefix, Part::Log)).await?;
    let indexes = Indexes {
        offset: copy.offset_index,
        timestamp: copy.time_index,
        producer_snapshot: copy.snapshot,
        leader_epoch: copy.epochs.encode().into_bytes(),
        transaction: copy.transaction_index,
    };
    let (object, manifest) = offload(move || encoder.finish(metadata, &indexes)).await;
    tier.put(&id.key(&remote.prefix, Part::Indexes), object).await?;
    remote.log_in(term)?;
    Ok(manifest)
}

async fn write_batches(pieces: Pieces<'_>, bytes: u32, key: &str) -> Result<Encoder, RemoteError> {
    let remote = pieces.remote;
    let term = pieces.term;
    let tier = &remote.tier;
    let encoder = measured_encoder(pieces.clone(), bytes).await?;
    let length = encoder.stored_bytes().expect("it is measured");
    let alignment = encoder.alignment();
    let mut at_rest = Some(encoder);
    let next = async |pieces: &mut Pieces<'_>| {
        wait_for_quota(remote, term, now().after(QUOTA_WAIT_MAX)).await?;
        let mut piece = pieces.next(alignment).await?;
        tier.base.node.status.throttles.remote_copy.record(piece.len());
        if alignment > 1 {
            let mut encoder = at_rest.take().expect("pieces are encoded one by one");
            (piece, at_rest) = offload(move || (encoder.encode(piece), Some(encoder))).await;
        }
        Ok(piece)
    };
    let written: Result<_, RemoteError> =
        Box::pin(tier.store.put_stream(key, length, pieces, next)).await;
    if let Err(RemoteError::Store(error)) = &written {
        tier.note(error);
    }
    written.map(|()| at_rest.expect("all pieces are encoded"))
}

/// An encoder that knows the size of its object. With compression, that takes a pass over the segment.
async fn measured_encoder(mut pieces: Pieces<'_>, bytes: u32) -> Result<Encoder, RemoteError> {
    let settings = &pieces.remote.tier.settings;
    let mut encoding = settings.encoding;
    let keyring = settings.keyring.clone();
    if encoding.compress && settings.skips_compressed {
        let first = BatchHeader::parse(&pieces.clone().next(1).await?);
        encoding.compress = first.is_ok_and(|it| it.attributes.codec() == Ok(Codec::None));
    }
    let mut encoder = offload(move || Encoder::new(bytes, encoding, &keyring)).await;
    while encoder.stored_bytes().is_none() {
        let piece = pieces.next(encoder.alignment()).await?;
        encoder = offload(move || {
            encoder.measure(&piece);
            encoder
        })
        .await;
    }
    Ok(encoder)
}

async fn wait_for_quota(remote: &RemoteLog, term: Term, until: Instant) -> Result<(), RemoteError> {
    while remote.tier.base.node.status.throttles.remote_copy.is_exceeded() && now() < until {
        remote.log_in(term)?;
        sleep(QUOTA_PAUSE).await;
    }
    Ok(())
}

/// Cuts the checked batches of a segment into whole chunks.
#[derive(Clone)]
struct Pieces<'a> {
    remote: &'a RemoteLog,
    term: Term,
    reader: SegmentReader,
    rest: Bytes,
}

impl Pieces<'_> {
    /// A multiple of `alignment` bytes, or the end of the segment. Only a chunk that spans two reads is copied.
    async fn next(&mut self, alignment: usize) -> Result<Bytes, RemoteError> {
        let mut chunk = BytesMut::new();
        while chunk.len() < alignment {
            if self.rest.is_empty() {
                let log = self.remote.log_in(self.term)?;
                self.rest = self.reader.read(&log).await?;
            }
            let read = self.rest.len();
            let missing = alignment - chunk.len();
            if read == 0 {
                break;
            }
            if chunk.is_empty() && read >= alignment {
                return Ok(self.rest.split_to(read - read % alignment));
            }
            chunk.reserve(missing);
            chunk.extend_from_slice(&self.rest.split_to(read.min(missing)));
        }
        Ok(chunk.freeze())
    }
}
