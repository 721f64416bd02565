//! Share sessions.

use crate::harness::key;
use flowstone_share::{Holder, SESSION_PARTITIONS_MAX, SessionError, SessionKey, Sessions};
use std::collections::BTreeSet;

#[test]
fn a_session_follows_its_epochs_and_partitions() {
    let mut sessions = Sessions::default();
    let who = SessionKey { group: "g".into(), member: "m".into() };
    let set = |indexes: std::ops::Range<i32>| -> BTreeSet<_> {
        indexes.map(|at| key(at).partition).collect()
    };
    let id = |index| key(index).partition;
    assert_eq!(sessions.advance(&who, 1).err(), Some(SessionError::NotFound));
    sessions.add(who.clone(), Holder(1));
    assert_eq!(sessions.advance(&who, 0).unwrap().update(0, &set(0..3), &[]), Ok(vec![]));
    assert_eq!(sessions.advance(&who, 2).err(), Some(SessionError::InvalidEpoch));

    let session = sessions.advance(&who, 1).unwrap();
    assert_eq!(session.update(1, &set(3..4), &[id(0), id(9)]), Ok(vec![id(0)]));
    assert_eq!(session.rotated(), [id(1), id(2), id(3)]);
    assert_eq!(session.rotated(), [id(2), id(3), id(1)]);
    let many = set(4..SESSION_PARTITIONS_MAX as i32 + 2);
    assert_eq!(session.update(1, &many, &[]), Err(SessionError::TooManyPartitions));

    let session = sessions.advance(&who, 0).unwrap();
    assert_eq!(session.update(0, &set(3..5), &[]), Ok(vec![id(1), id(2)]));
    assert_eq!(sessions.advance(&who, 1).unwrap().holder, Holder(1));
}
