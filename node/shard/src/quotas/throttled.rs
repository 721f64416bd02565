//! The consumers that a quota has throttled a moment ago. `flowstone groups` names them as the cause of a lag.

use flowstone_types::Instant;
use flowstone_wire::lag::ThrottledConsumer;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// A consumer is reported for this long after the end of its throttle. That covers the pause until its next throttle.
const KEPT: Duration = Duration::from_secs(10);
/// The most consumers that one shard keeps, in at most 150 kB. Further consumers are not reported
/// until one has expired.
const CONSUMERS_MAX: usize = 256;
/// A consumer with a longer client id or principal is not reported.
const TEXT_BYTES_MAX: usize = 256;

/// By client id and address: the principal, and when the entry expires.
#[derive(Default)]
pub struct Throttled(BTreeMap<(String, IpAddr), (String, Instant)>);

impl Throttled {
    /// Notes a throttle that ends at `until`.
    pub fn note(
        &mut self,
        (client_id, host): (&str, IpAddr),
        principal: &str,
        until: Instant,
        now: Instant,
    ) {
        if client_id.len().max(principal.len()) > TEXT_BYTES_MAX {
            return;
        }
        let key = (client_id.to_owned(), host.to_canonical());
        if !self.0.contains_key(&key) {
            self.0.retain(|_, (_, expires)| now < *expires);
            if self.0.len() == CONSUMERS_MAX {
                return;
            }
        }
        self.0.insert(key, (principal.to_owned(), until.after(KEPT)));
    }

    /// The consumers that have not expired.
    pub fn recent(&self, now: Instant) -> Vec<ThrottledConsumer> {
        let recent = self.0.iter().filter(|(_, (_, expires))| now < *expires);
        let consumers = recent.map(|((client_id, host), (principal, _))| ThrottledConsumer {
            client_id: client_id.clone(),
            host: host.to_string(),
            principal: principal.clone(),
            ..ThrottledConsumer::default()
        });
        consumers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_consumers_are_limited_and_expire() {
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        let host = IpAddr::from([10, 0, 0, 7]);
        let mut throttled = Throttled::default();
        for number in 0..1_000 {
            throttled.note((&number.to_string(), host), "User:shop", at(5), at(0));
        }
        assert_eq!(throttled.recent(at(14)).len(), CONSUMERS_MAX);
        assert_eq!(throttled.recent(at(15)).len(), 0);
        throttled.note(("late", host), "User:shop", at(16), at(15));
        assert_eq!(throttled.recent(at(15))[0].host, "10.0.0.7");
    }
}
