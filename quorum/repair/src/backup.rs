//! Downloads the committed metadata from the active controller, with Fetch and FetchSnapshot (KIP-595, KIP-630).
//!
//! The requests have no replica id, so the quorum does not count the caller as an observer.

use alloc::string::String;
use alloc::vec;
use bytes::{Bytes, BytesMut};
use flowstone_metadata::LoadError;
use flowstone_raft::messages::{
    FetchPartition, FetchRequest, FetchSnapshotRequest, FetchTopic, FetchedPartition, PieceId,
    PieceRequestPartition, PieceRequestTopic, metadata_topic,
};
use flowstone_raft::{Code, SnapshotId};
use flowstone_schema::Request;
use flowstone_types::{CLUSTER_METADATA, LeaderEpoch, Offset, Timestamp, Uuid};

use crate::metadata_log::Prefix;
use crate::saved::Backup;

/// Maximum bytes in one response.
const BYTES_MAX: i32 = 1 << 20;

/// A connection to a controller listener.
pub trait Controller {
    /// Why a call has failed.
    type Error;

    /// Sends a request, and waits for its response.
    fn call<R: Request>(
        &self,
        request: &R,
    ) -> impl Future<Output = Result<R::Response, Self::Error>>;
}

/// Why there is no backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DownloadError<E> {
    /// A call has failed.
    Call(E),
    /// The caller should try again, at this host and port if the controller has named its leader.
    Retry(Option<(String, i32)>),
    /// The controller has answered with this error code.
    Refused(i16),
    /// The metadata cannot be applied.
    Load(LoadError),
}

/// Downloads all metadata that is committed at the time of the call.
pub async fn download<C: Controller>(
    controller: &C,
    cluster_id: &str,
    now: Timestamp,
) -> Result<Backup, DownloadError<C::Error>> {
    let mut prefix = Prefix::empty();
    let mut epoch = 0;
    let mut committed = None;
    while committed.is_none_or(|end| prefix.id.end < end) {
        let request = fetch_request(cluster_id, epoch, prefix.id);
        let response = controller.call(&request).await.map_err(DownloadError::Call)?;
        check(response.error_code)?;
        let partition = response.responses.first().and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or(DownloadError::Retry(None))?;
        let leader = &partition.current_leader;
        match Code::of(partition.error_code) {
            Code::FencedLeaderEpoch if leader.leader_epoch > epoch => {
                epoch = leader.leader_epoch;
                continue;
            }
            Code::NotLeaderOrFollower => {
                let mut nodes = response.node_endpoints.iter();
                let node = nodes.find(|node| node.node_id == leader.leader_id);
                return Err(DownloadError::Retry(
                    node.map(|node| (String::from(&*node.host), node.port)),
                ));
            }
            _ => check(partition.error_code)?,
        }
        let before = prefix.id.end;
        let end = *committed.get_or_insert(Offset(partition.high_watermark));
        if partition.snapshot_id.epoch >= 0 {
            let told = &partition.snapshot_id;
            let id = SnapshotId { end: Offset(told.end_offset), epoch: LeaderEpoch(told.epoch) };
            let file = download_snapshot(controller, cluster_id, epoch, id).await?;
            prefix = Prefix::of_snapshot(id, &file).map_err(DownloadError::Load)?;
        } else {
            append(&mut prefix, partition, end).map_err(DownloadError::Load)?;
        }
        if prefix.id.end <= before || end <= Offset::ZERO {
            return Err(DownloadError::Retry(None)); // A new leader has no high watermark yet.
        }
    }
    let metadata = prefix.finish().map_err(DownloadError::Load)?;
    if !metadata.exists() {
        return Err(DownloadError::Retry(None)); // The first controller has not written the features yet.
    }
    Ok(Backup { cluster_id: cluster_id.into(), saved_at_ms: now.0, metadata, ..Backup::default() })
}

/// Appends the batches below `end`. The size limit may have cut off the last batch of the response.
fn append(prefix: &mut Prefix, partition: &FetchedPartition, end: Offset) -> Result<(), LoadError> {
    let records = partition.records.clone().unwrap_or_default();
    for (_, header, batch) in flowstone_batch::batches(&records).map_while(Result::ok) {
        let id = SnapshotId { end: header.last_offset().plus(1), epoch: header.leader_epoch };
        if id.end <= end {
            prefix.append(&records.slice_ref(batch), id)?;
        }
    }
    Ok(())
}

async fn download_snapshot<C: Controller>(
    controller: &C,
    cluster_id: &str,
    epoch: i32,
    id: SnapshotId,
) -> Result<Bytes, DownloadError<C::Error>> {
    let mut file = BytesMut::new();
    loop {
        let partition = PieceRequestPartition {
            current_leader_epoch: epoch,
            snapshot_id: PieceId { end_offset: id.end.0, epoch: id.epoch.0, ..PieceId::default() },
            position: file.len() as i64,
            ..PieceRequestPartition::default()
        };
        let name = CLUSTER_METADATA.into();
        let partitions = vec![partition];
        let request = FetchSnapshotRequest {
            cluster_id: Some(cluster_id.into()),
            max_bytes: BYTES_MAX,
            topics: vec![PieceRequestTopic { name, partitions, ..PieceRequestTopic::default() }],
            ..FetchSnapshotRequest::default()
        };
        let response = controller.call(&request).await.map_err(DownloadError::Call)?;
        check(response.error_code)?;
        let piece = response.topics.first().and_then(|topic| topic.partitions.first());
        let piece = piece.ok_or(DownloadError::Retry(None))?;
        check(piece.error_code)?;
        file.extend_from_slice(&piece.unaligned_records);
        if file.len() as i64 >= piece.size || piece.unaligned_records.is_empty() {
            return Ok(file.freeze());
        }
    }
}

const fn check<E>(code: i16) -> Result<(), DownloadError<E>> {
    match Code::of(code) {
        Code::None => Ok(()),
        Code::NotLeaderOrFollower
        | Code::FencedLeaderEpoch
        | Code::UnknownLeaderEpoch
        | Code::SnapshotNotFound => Err(DownloadError::Retry(None)),
        _ => Err(DownloadError::Refused(code)),
    }
}

fn fetch_request(cluster_id: &str, epoch: i32, from: SnapshotId) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_current_leader_epoch(epoch)
        .with_fetch_offset(from.end.0)
        .with_last_fetched_epoch(from.epoch.0)
        .with_partition_max_bytes(BYTES_MAX);
    let topic = FetchTopic::default()
        .with_topic(metadata_topic())
        .with_topic_id(Uuid::METADATA_TOPIC)
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_cluster_id(Some(String::from(cluster_id).into()))
        .with_max_bytes(BYTES_MAX)
        .with_topics(vec![topic])
}
