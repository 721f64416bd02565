//! What a follower needs to skip the remote records: the leader epochs and the producer snapshot at a segment's end (KIP-405).

use crate::error::RemoteError;
use crate::log::RemoteLog;
use bytes::Bytes;
use flowstone_base::remote_counters::RemoteWork;
use flowstone_log::{Epochs, ProducerState, RemotePart};
use flowstone_runtime::wall_clock;
use flowstone_segments::{Manifest, Part};
use flowstone_tiering::{RemoteSegment, Summary, Wanted};
use flowstone_types::{LeaderEpoch, Offset};
use std::fmt::Display;
use std::ops::Range;

impl RemoteLog {
    /// The state behind a segment that reaches at least to the end of `skipped`, which begins at the leader's log start.
    /// `leader_end_of` tells where an epoch ends in the leader's log, or `None` if that lacks the epoch.
    pub async fn state_behind(
        &self,
        skipped: Range<Offset>,
        leader_end_of: impl AsyncFn(LeaderEpoch) -> Result<Option<Offset>, String>,
    ) -> Result<(RemotePart, ProducerState), RemoteError> {
        let _turn = self.tier.chores.acquire().await;
        let find = async {
            let (segment, manifest) = self.leaders_segment(skipped.end, &leader_end_of).await?;
            let (mut part, producers) = self.read_state(skipped.start, &segment, &manifest).await?;
            // The replica that has uploaded the segment may have had a higher log start than the leader has.
            let mut known_from = part.epochs.entries()[0].1;
            while known_from > skipped.start {
                let (earlier, manifest) = self.leaders_segment(known_from, &leader_end_of).await?;
                let mut epochs = Epochs::default();
                for (epoch, start) in &manifest.metadata.epochs {
                    epochs.assign(*epoch, *start);
                }
                part.epochs.prepend(&RemotePart::new(skipped.start, known_from, epochs).epochs);
                known_from = earlier.base;
            }
            Ok::<_, RemoteError>((part, producers))
        };
        let counters = &self.tier.counters;
        let work = RemoteWork::AuxState;
        let found = Box::pin(find).await.inspect_err(|_| counters.failed(&self.topic, work))?;
        counters.succeeded(&self.topic, work, 0);
        Ok(found)
    }

    /// A segment of the leader's history that has the offset before `end`.
    async fn leaders_segment(
        &self,
        end: Offset,
        leader_end_of: &impl AsyncFn(LeaderEpoch) -> Result<Option<Offset>, String>,
    ) -> Result<(RemoteSegment, Manifest), RemoteError> {
        let mut denied = Vec::new();
        loop {
            let segment = self.search(end.plus(-1), Wanted::AnyExcept(&denied)).await?;
            let manifest = self.manifest(&segment).await?;
            let leader_end = leader_end_of(Summary::of(&manifest).last_epoch()).await;
            if leader_end.map_err(RemoteError::Local)? >= Some(segment.end) {
                return Ok((segment, manifest));
            }
            denied.push(segment.segment_id()); // It is of a history that an unclean election has ended.
        }
    }

    /// The leader epochs from `log_start` on and the producers, at the end of a whole segment.
    pub(crate) async fn read_state(
        &self,
        log_start: Offset,
        segment: &RemoteSegment,
        manifest: &Manifest,
    ) -> Result<(RemotePart, ProducerState), RemoteError> {
        let decoder = self.decoder(manifest).await?;
        let damaged = |what: &dyn Display| self.damaged(segment, Part::Indexes, what);
        let read = async |range: &Range<u64>| -> Result<Bytes, RemoteError> {
            let stored = self.get_ranges(segment, Part::Indexes, std::slice::from_ref(range)).await;
            decoder.index(range, stored?.remove(0)).map_err(|what| damaged(&what))
        };
        let epochs = read(&manifest.indexes.leader_epoch).await?;
        let epochs = Epochs::decode(&String::from_utf8_lossy(&epochs));
        let epochs = epochs.map_err(|what| damaged(&what))?;
        let part = RemotePart::new(log_start, segment.end, epochs);
        if part.epochs.latest() != Some(Summary::of(manifest).last_epoch()) {
            return Err(damaged(&"its leader epochs differ from those of the manifest"));
        }
        let snapshot = read(&manifest.indexes.producer_snapshot).await?;
        let producers = ProducerState::load(&snapshot, segment.end, wall_clock());
        Ok((part, producers.map_err(|what| damaged(&what))?))
    }
}
