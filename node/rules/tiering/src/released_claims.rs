//! Converts the claims of Flowstone 0.3.0 into a fence. That release has kept one object for each broker.
//!
//! A claim has the format of a fence's first line: the broker's last token, its process, its interval, and its broker epoch.

use crate::FenceObject;
use alloc::string::String;
use flowstone_segments::names;

/// The fence that stands for these objects, each with its key. `None` if no broker has a valid claim.
///
/// Its token changes with each write of a claim, so a cluster that still runs 0.3.0 keeps its store.
pub fn fence_of_claims(objects: &[(String, impl AsRef<[u8]>)]) -> Option<FenceObject> {
    let mut fence = FenceObject::default();
    for (key, bytes) in objects {
        let claim = FenceObject::decode(bytes.as_ref()).filter(|it| !it.token.is_zero());
        let Some((broker, claim)) = names::broker_of_claim(key).zip(claim) else { continue };
        fence.token.0 ^= claim.token.0;
        fence.interval = fence.interval.max(claim.interval);
        fence.offset = fence.offset.max(claim.offset);
        fence.brokers.insert(broker, (claim.writer, claim.token));
    }
    (!fence.brokers.is_empty()).then_some(fence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;
    use flowstone_types::{NodeId, Offset, Uuid};

    fn object(name: &str, token: u128, interval_ms: u16, epoch: i64) -> (String, String) {
        let line = format!("{} {} {interval_ms} held {} {epoch}\n", Uuid(token), Uuid(7), Uuid(9));
        (format!("{}{name}", names::BROKERS), line)
    }

    #[test]
    fn the_fence_keeps_the_token_of_each_broker() {
        let fence = fence_of_claims(&[object("1", 4, 500, 66), object("2", 1, 750, 50)]);
        let wanted = FenceObject {
            token: Uuid(5),
            interval: Duration::from_millis(750),
            offset: Offset(66),
            brokers: [(NodeId(1), (Uuid(7), Uuid(4))), (NodeId(2), (Uuid(7), Uuid(1)))].into(),
            ..FenceObject::default()
        };
        assert_eq!(fence, Some(wanted));
    }

    #[test]
    fn other_objects_are_no_claims() {
        let damaged = (format!("{}3", names::BROKERS), "a b".into());
        let others = [object("1-outdated", 4, 500, 66), object("2", 0, 500, 66), damaged];
        assert_eq!(fence_of_claims(&others), None);
    }
}
