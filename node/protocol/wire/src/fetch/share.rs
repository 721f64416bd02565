//! Encodes a ShareFetch response in the same way.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_schema::{Encoding, Field};

use super::{FLEXIBLE, Frame};
use crate::share::{FetchedPartition, ShareFetchResponse};

/// As [`super::encode`].
pub(crate) fn encode(
    response: &ShareFetchResponse,
    records: Vec<Vec<Bytes>>,
    version: i16,
    head: BytesMut,
    parts: &mut Vec<Bytes>,
) -> Result<usize, String> {
    let encoding = Encoding::of::<ShareFetchResponse>(version);
    let mut out =
        Writer { frame: Frame::new(FLEXIBLE, head, records), encoding, field: Vec::new() };
    out.put(&response.throttle_time_ms)?;
    out.put(&response.error_code)?;
    out.put(&response.error_message)?;
    out.put(&response.acquisition_lock_timeout_ms)?;
    out.frame.count(response.responses.len())?;
    for topic in &response.responses {
        out.put(&topic.topic_id)?;
        out.frame.count(topic.partitions.len())?;
        topic.partitions.iter().try_for_each(|partition| out.partition(partition))?;
        out.no_tags();
    }
    out.put(&response.node_endpoints)?;
    out.no_tags();
    out.frame.finish(parts)
}

struct Writer {
    frame: Frame,
    encoding: Encoding,
    /// The bytes of one field.
    field: Vec<u8>,
}

impl Writer {
    fn partition(&mut self, partition: &FetchedPartition) -> Result<(), String> {
        self.put(&partition.index)?;
        self.put(&partition.error_code)?;
        self.put(&partition.error_message)?;
        self.put(&partition.acknowledge_error_code)?;
        self.put(&partition.acknowledge_error_message)?;
        self.put(&partition.current_leader)?;
        let records = self.frame.records.next();
        self.frame.records(records.or_else(|| Some(vec![partition.records.clone()])))?;
        self.put(&partition.acquired_records)?;
        self.no_tags();
        Ok(())
    }

    fn put(&mut self, field: &impl Field) -> Result<(), String> {
        self.field.clear();
        field.write(self.encoding, &mut self.field).map_err(|error| error.to_string())?;
        self.frame.buffer.put_slice(&self.field);
        Ok(())
    }

    fn no_tags(&mut self) {
        self.frame.buffer.put_u8(0);
    }
}
