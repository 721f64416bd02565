//! The floor of an ISR: what must remain when a replica leaves before Kafka's timeouts.
//!
//! Separate because leaders and the controller must agree on it. Each replica is given by its rack, if its broker has one.

/// Whether an ISR may shrink early to its `healthy` members. They must be at least two, and at least `min.insync.replicas`. If
/// the ISR is in several racks, they must be too.
pub fn is_kept<R: PartialEq>(
    isr: impl Iterator<Item = Option<R>>,
    healthy: impl Iterator<Item = Option<R>> + Clone,
    min_insync_replicas: usize,
) -> bool {
    healthy.clone().count() >= min_insync_replicas.max(2) && !leaves_one_rack(isr, healthy)
}

/// Whether `all` replicas are in several racks, and `some` of them are not.
pub fn leaves_one_rack<R: PartialEq>(
    all: impl Iterator<Item = Option<R>>,
    some: impl Iterator<Item = Option<R>>,
) -> bool {
    has_several(all) && !has_several(some)
}

fn has_several<R: PartialEq>(racks: impl Iterator<Item = Option<R>>) -> bool {
    let mut racks = racks.flatten();
    racks.next().is_some_and(|first| racks.any(|other| other != first))
}
