//! What a fetch wants from one partition, and what the last response reported for it.

/// One partition that a consumer wants, as its request says. The leader advances the offsets itself
/// for a follower that acknowledges responses.
#[derive(Clone, PartialEq, Debug)]
pub struct Wanted<K> {
    /// The partition.
    pub key: K,
    /// First offset wanted.
    pub offset: i64,
    /// The end of a follower's durable records. It is below `offset` until the follower has
    /// acknowledged the records that it was sent.
    pub durable: i64,
    /// The most bytes to return from the partition.
    pub max_bytes: i32,
    /// The leader epoch that the consumer knows; -1 for none.
    pub current_leader_epoch: i32,
    /// The epoch of the last record that the consumer has; -1 for none.
    pub last_fetched_epoch: i32,
    /// The log start offset of a follower.
    pub log_start: i64,
    /// The high watermark of a follower. It is `i64::MAX` if the follower does not report it.
    pub high_watermark: i64,
}

impl<K> Wanted<K> {
    /// The same without the key.
    pub fn without_key(&self) -> Wanted<()> {
        Wanted {
            key: (),
            offset: self.offset,
            durable: self.durable,
            max_bytes: self.max_bytes,
            current_leader_epoch: self.current_leader_epoch,
            last_fetched_epoch: self.last_fetched_epoch,
            log_start: self.log_start,
            high_watermark: self.high_watermark,
        }
    }
}

/// The offsets in the last response for a partition. If they have not changed, the next response
/// leaves the partition out.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Said {
    /// The high watermark in that answer.
    pub high_watermark: i64,
    /// The log start offset in that answer.
    pub log_start: i64,
}
