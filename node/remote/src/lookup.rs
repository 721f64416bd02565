//! Finds segments: makes the calls that the catalogue asks for, until it has an answer.

use crate::error::RemoteError;
use crate::log::{Progress, RemoteLog, Term, first_base};
use crate::tier::Tier;
use bytes::Bytes;
use flowstone_log::names::MANIFEST_CACHE;
use flowstone_objects::ObjectError;
use flowstone_runtime::local::Permit;
use flowstone_runtime::{guarded_clock, now, offload, yield_now};
use flowstone_segments::{Decoder, Manifest, Object, Part, SegmentId, names};
use flowstone_store::gather;
use flowstone_tiering::{
    ABANDONED_AFTER_MS, Catalogue, Depth, History, Listed, Missing, RemoteSegment, Stage, Summary,
    Wanted,
};
use flowstone_types::{Offset, PartitionId};
use futures_lite::future::or;
use std::fmt::Display;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// After a search that finds nothing, the next one waits ten times as long as it took, within these bounds.
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Temporary files that wait for their deletion. A later listing finds the others.
const LEFTOVERS_MAX: usize = 16;

impl RemoteLog {
    /// The segment with this offset.
    pub async fn segment_at(&self, offset: Offset) -> Result<RemoteSegment, RemoteError> {
        if offset < self.log()?.log_start() {
            return Err(RemoteError::Hole(offset));
        }
        self.search(offset, Wanted::Records).await
    }

    /// The whole manifest of a segment.
    pub async fn manifest(&self, segment: &RemoteSegment) -> Result<Manifest, RemoteError> {
        let key = self.key(segment, Part::Manifest);
        let manifest =
            read_manifest(Rc::clone(&self.tier), self.id, segment.segment_id(), key).await;
        match manifest {
            Err(RemoteError::Store(ObjectError::NotFound(_))) => self.list_again(segment),
            Err(RemoteError::Damaged(_)) => self.distrust(segment.segment_id()),
            Ok(_) | Err(_) => {}
        }
        manifest
    }

    /// Decrypts the key of a segment. A failure is no damage: the operator can add the missing key pair.
    pub(crate) async fn decoder(&self, manifest: &Manifest) -> Result<Decoder, RemoteError> {
        let copy = manifest.clone();
        let keyring = self.tier.settings.keyring.clone();
        let make = move || Decoder::new(&copy, &keyring);
        let decoder = if manifest.key.is_some() { offload(make).await } else { make() };
        decoder.map_err(|why| {
            let key = manifest.metadata.segment.key(&self.prefix, Part::Manifest);
            // A distrusted copy is uploaded again, and that must not expose its records.
            if self.tier.settings.keyring.active().is_some() {
                self.distrust(manifest.metadata.segment);
            }
            RemoteError::Unusable(format!("{key}: {why}"))
        })
    }

    /// Gets ranges of an object that follow each other, with one GET.
    pub(crate) async fn get_ranges(
        &self,
        segment: &RemoteSegment,
        part: Part,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Bytes>, RemoteError> {
        // The segment lacks this index, or its manifest is damaged.
        if ranges.iter().any(Range::is_empty) {
            return Ok(vec![Bytes::new(); ranges.len()]);
        }
        let got =
            self.tier.call(self.tier.store.get_ranges(&self.key(segment, part), ranges)).await;
        if matches!(got, Err(RemoteError::Store(ObjectError::NotFound(_)))) {
            self.list_again(segment);
        }
        got
    }

    /// Distrusts a segment, and returns the error for its damaged object.
    pub(crate) fn damaged(
        &self,
        segment: &RemoteSegment,
        part: Part,
        why: impl Display,
    ) -> RemoteError {
        self.distrust(segment.segment_id());
        RemoteError::damaged(&self.key(segment, part), why)
    }

    /// An object of this segment was not found. Another segment may have replaced it, or a former leader has deleted it.
    fn list_again(&self, segment: &RemoteSegment) {
        let mut catalogue = self.catalogue.borrow_mut();
        catalogue.forget(&[segment.segment_id()]);
        catalogue.outdate();
        self.wake();
    }

    /// The offset after the last tiered record. `None` if no record is tiered.
    pub async fn tiered_end(&self) -> Result<Option<Offset>, RemoteError> {
        let term = self.term()?;
        let end = match self.progress.get().tiered_end {
            // Local retention may have seen a former leader's copy since.
            Some(end) => end.max(self.log()?.local_start()),
            None => self.find_tiered_end(term).await?,
        };
        Ok((end > self.log()?.log_start()).then_some(end))
    }

    /// The first offset from the local start on that has no copy.
    pub(crate) async fn find_tiered_end(&self, term: Term) -> Result<Offset, RemoteError> {
        let mut end = self.log().map(|log| log.local_start().max(first_base(&log)))?;
        while term.is_tiered && end < self.log()?.log_end() {
            let Some(copy) = self.find(end, Wanted::Copy, Depth::Near).await? else { break };
            end = copy.end;
        }
        self.log_in(term)?;
        if term.led_epoch.is_some() {
            self.note_progress(Progress { tiered_end: Some(end), ..self.progress.get() });
        }
        Ok(end)
    }

    /// Finds a segment that must exist. If the listings so far lack it, all is listed again.
    pub(crate) async fn search(
        &self,
        offset: Offset,
        wanted: Wanted<'_>,
    ) -> Result<RemoteSegment, RemoteError> {
        let mut found = self.find(offset, wanted, Depth::Near).await?;
        let began = now();
        if found.is_none() && began >= self.next_search.get() {
            self.outdate(Catalogue::outdate).await;
            found = self.find(offset, wanted, Depth::Near).await?;
            if found.is_none() {
                found = self.find(offset, wanted, Depth::All).await?;
            }
            if found.is_none() {
                let pause = (now().since(began) * 10).clamp(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX);
                self.next_search.set(now().after(pause));
            }
        }
        found.ok_or(RemoteError::Hole(offset))
    }

    pub(crate) async fn find(
        &self,
        offset: Offset,
        wanted: Wanted<'_>,
        depth: Depth,
    ) -> Result<Option<RemoteSegment>, RemoteError> {
        self.resolve(|it, history| it.find(offset, wanted, depth, history)).await
    }

    /// Lists the segments `from` this base offset on, and reads their manifests, unless they are known.
    pub(crate) async fn read_all(&self, term: Term, mut from: Offset) -> Result<(), RemoteError> {
        while from < Offset(i64::MAX) {
            let _permit = self.permit().await;
            self.log_in(term)?;
            from = self.resolve(|it, _| it.known_from(from)).await?;
            self.change(|it| it.store_answered(now()));
            yield_now().await;
        }
        Ok(())
    }

    /// The turn to list. A partition whose producers wait needs no permit.
    pub(crate) async fn permit(&self) -> Option<Permit> {
        let awaited = async {
            while !matches!(
                self.admission.borrow().stage(),
                Stage::Unchecked { until: Some(_), .. }
            ) {
                self.changed.notified().await;
            }
            None
        };
        or(awaited, async { Some(self.tier.chores.acquire().await) }).await
    }

    /// Outdates listings, also one that is under way.
    pub(crate) async fn outdate(&self, outdate: impl FnOnce(&mut Catalogue)) {
        let _looking = self.looking.acquire().await;
        outdate(&mut self.catalogue.borrow_mut());
    }

    /// Asks the catalogue until it misses nothing. Tasks take turns call by call, so a long search delays no reader.
    pub(crate) async fn resolve<T>(
        &self,
        question: impl Fn(&Catalogue, History<'_>) -> Result<T, Missing>,
    ) -> Result<T, RemoteError> {
        loop {
            if let Ok(answer) = self.ask(&question)? {
                return Ok(answer);
            }
            let _looking = self.looking.acquire().await;
            if let Err(missing) = self.ask(&question)? {
                Box::pin(self.supply(missing)).await?;
                self.count_memory();
            }
        }
    }

    async fn supply(&self, missing: Missing) -> Result<(), RemoteError> {
        match missing {
            _ if !self.is_cache_read.get() => self.read_cache().await,
            Missing::Listing(from) => self.list(from).await,
            Missing::Manifests(ids) => self.read_manifests(ids).await,
        }
    }

    /// Reads one page, or more if it has only objects of one base offset, or ends among the markers.
    async fn list(&self, from: Offset) -> Result<(), RemoteError> {
        let tier = &self.tier;
        let prefix = &self.prefix;
        let began = guarded_clock();
        let after = names::before_offset(prefix, from);
        let mut objects = Vec::new();
        let mut token = None::<String>;
        let end = loop {
            let page = tier.call(tier.store.list(prefix, Some(&after), token.as_deref())).await?;
            for it in page.objects {
                let name = it.key.strip_prefix(prefix).unwrap_or_default();
                if let Some(object) = Object::parse(name) {
                    objects.push(Listed { object, bytes: it.bytes, modified: it.modified });
                } else if is_temporary(name)
                    && began.0.saturating_sub(it.modified.0) > ABANDONED_AFTER_MS
                    && self.leftovers.borrow().len() < LEFTOVERS_MAX
                {
                    self.leftovers.borrow_mut().push(it.key);
                }
            }
            token = page.next;
            match objects.last().map(|last| last.object) {
                _ if token.is_none() => break Offset(i64::MAX),
                Some(Object::Segment(last, _)) if last.start > from => break last.start,
                Some(_) | None => {}
            }
        };
        debug!(prefix, %from, %end, objects = objects.len(), "listed remote segments");
        self.catalogue.borrow_mut().listed(from..end, &objects, began);
        Ok(())
    }

    async fn read_manifests(&self, ids: Vec<SegmentId>) -> Result<(), RemoteError> {
        let read = |id: SegmentId| {
            read_manifest(Rc::clone(&self.tier), self.id, id, id.key(&self.prefix, Part::Manifest))
        };
        let mut failures = Vec::new();
        for (id, manifest) in ids.iter().zip(gather(ids.clone(), read).await) {
            let summary = match manifest {
                Ok(manifest) => Some(Summary::of(&manifest)),
                Err(RemoteError::Store(ObjectError::NotFound(_))) => None,
                Err(
                    error @ (RemoteError::Damaged(_) | RemoteError::Store(ObjectError::Damaged(_))),
                ) => {
                    self.tier
                        .lines
                        .line(|left_out| warn!(left_out, "a remote segment is not used: {error}"));
                    None
                }
                Err(error) => {
                    failures.push(error);
                    continue;
                }
            };
            self.catalogue.borrow_mut().read(*id, summary);
        }
        // The answer may not need those that have failed.
        if failures.len() == ids.len() { Err(failures.remove(0)) } else { Ok(()) }
    }

    async fn read_cache(&self) -> Result<(), RemoteError> {
        let file = self.log()?.read_hint(MANIFEST_CACHE).await;
        if let Some(bytes) = file
            && let Some(catalogue) = offload(move || Catalogue::from_cache(&bytes)).await
        {
            self.catalogue.replace(catalogue);
        }
        self.is_cache_read.set(true);
        Ok(())
    }

    /// Writes the cache file, if that is due.
    pub(crate) async fn write_cache(&self) {
        let bytes = self.catalogue.borrow_mut().take_cache();
        if let (Some(bytes), Ok(log)) = (bytes, self.log())
            && let Err(error) = log.write_hint(MANIFEST_CACHE, bytes).await
        {
            debug!(%error, "the manifests are not cached, and the next start reads them again");
        }
    }
}

async fn read_manifest(
    tier: Rc<Tier>,
    partition: PartitionId,
    id: SegmentId,
    key: String,
) -> Result<Manifest, RemoteError> {
    let json = tier.call(tier.store.get(&key, None)).await?;
    Manifest::parse_of(&json, partition, id).map_err(|what| RemoteError::damaged(&key, what))
}

/// Whether an upload has used this name for a temporary object.
fn is_temporary(name: &str) -> bool {
    let unfinished = name.strip_suffix(".tmp").and_then(|name| name.rsplit_once('.'));
    unfinished.is_some_and(|(object, _)| Object::parse(object).is_some())
}
