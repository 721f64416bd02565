use std::collections::BTreeSet;

use flowstone_backup::{
    Acl, Error, GroupOffset, NotAppended, PartitionKey, Presence, Sizes, Writer,
};
use flowstone_client::at_once;
use flowstone_protect::Keys;

use crate::common::{FIRST, Memory, TINY, batch, configs, copy, log, see};

fn acl(name: &str) -> Acl {
    Acl {
        resource_type: 2,
        resource_name: name.to_owned(),
        pattern_type: 3,
        principal: "User:anna".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission: 3,
    }
}

/// Copies 22 offsets, of which the source has deleted 9, and expires those.
fn job(writer: &mut Writer) -> Result<(), Error> {
    see(writer, "a", 0);
    copy(writer, FIRST, 22, 0)?;
    writer.see_log_start(FIRST, 9, 100, 0);
    at_once(writer.expire(100, 100)).map(drop)
}

/// After a fault the writer either tries again, or is killed and another one begins.
#[test]
fn a_fault_at_any_step_loses_nothing() {
    for (takes_effect, is_killed) in [(false, false), (true, false), (false, true), (true, true)] {
        for step in 0.. {
            let store = Memory { keys: (step % 2 == 0).then(Keys::generate), ..Memory::default() };
            store.fault.set(Some((step, takes_effect)));
            let mut writer = store.writer().ok();
            if writer.as_mut().is_some_and(|writer| job(writer).is_ok()) {
                assert!(step > 30, "the job has {step} steps");
                break;
            }
            if at_once(store.archive().newest()) != Ok(0) {
                let end = store.manifest().unwrap().partition(FIRST).end.unwrap();
                assert!(
                    [log(0..end), log(8..end)].contains(&store.read(FIRST).unwrap()),
                    "step {step}"
                );
            }
            job(&mut writer.filter(|_| !is_killed).unwrap_or_else(|| store.writer().unwrap()))
                .unwrap();
            assert_eq!(store.read(FIRST), Ok(log(8..22)), "step {step}");
            assert_eq!(store.names("/0/")[0][..39], *"topics/orders/1/0/00000000000000000008.");
            assert_eq!(store.names("manifests/").len(), 3);
        }
    }
}

#[test]
fn the_manifest_stays_small() {
    let store = Memory::default();
    let mut writer =
        at_once(Writer::open(store.archive(), None, Sizes { index_entries: 4, ..TINY }, 0))
            .unwrap();
    see(&mut writer, "a", 0);
    copy(&mut writer, FIRST, 510, 0).unwrap();
    assert_eq!(writer.manifest().partition(FIRST).entries.len(), 12);
    assert_eq!(store.read(FIRST), Ok(log(0..510)));
}

#[test]
fn the_largest_buffers_are_written_above_the_limit() {
    let store = Memory::default();
    let second = PartitionKey { index: 1, ..FIRST };
    let sizes = Sizes { segment_bytes: 1 << 20, buffered_bytes_max: log(0..6).len(), ..TINY };
    let mut writer = at_once(Writer::open(store.archive(), None, sizes, 0)).unwrap();
    see(&mut writer, "a", 0);
    writer.append(FIRST, &log(0..2)).unwrap();
    writer.append(second, &log(0..6)).unwrap();
    at_once(writer.make_room()).unwrap();
    assert_eq!((store.names("/1/0/").len(), store.names("/1/1/").len()), (0, 1));
}

#[test]
fn a_second_writer_and_another_cluster_are_refused() {
    let store = Memory::default();
    let mut one = store.writer().unwrap();
    let mut other = store.writer().unwrap();
    see(&mut one, "a", 0);
    see(&mut other, "a", 0);
    copy(&mut one, FIRST, 4, 0).unwrap();
    assert_eq!(copy(&mut other, FIRST, 2, 0), Err(Error::OtherWriter));
    assert_eq!(store.read(FIRST), Ok(log(0..4)));
    let refused = store.writer().unwrap().see_cluster("cloud", |_| Presence::Listed, 0);
    assert!(matches!(refused, Err(Error::OtherCluster { .. })));
}

#[test]
fn a_writer_ends_if_its_last_manifest_is_gone() {
    let store = Memory::default();
    let mut slow = store.writer().unwrap();
    assert_eq!(at_once(slow.commit(0)), Ok(1));
    let mut fast = store.writer().unwrap();
    for number in 2..=5 {
        assert_eq!(at_once(fast.commit(0)), Ok(number));
    }
    assert_eq!(at_once(slow.commit(0)), Err(Error::OtherWriter));
    store.objects.borrow_mut().clear();
    assert_eq!(at_once(fast.commit(0)), Err(Error::Vanished(5)));
}

#[test]
fn a_deleted_topic_keeps_its_groups_and_acls_until_it_expires() {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    writer.see_acls([acl("orders"), acl("other")].into());
    writer.see_group_offset(
        FIRST,
        "billing",
        GroupOffset { offset: 3, metadata: String::new(), seen: 0 },
    );
    writer.forget_group_offsets(1, 10);
    copy(&mut writer, FIRST, 4, 0).unwrap();
    assert_eq!(
        at_once(writer.expire(100, 1000)),
        Ok(0),
        "old records stay while the source has them"
    );

    assert_eq!(see(&mut writer, "b", 1000), 2);
    writer.see_acls(BTreeSet::new());
    copy(&mut writer, PartitionKey { generation: 2, index: 0 }, 2, 1000).unwrap();
    assert_eq!(at_once(writer.expire(100, 1099)), Ok(0));
    let old = store.manifest().unwrap().topics.remove(&1).unwrap();
    assert_eq!((old.ended, old.groups["billing"][&0].offset), (Some(1000), 3));
    assert_eq!(old.acls, [acl("orders")].into());

    assert_eq!(
        at_once(writer.expire(100, 1100)),
        Ok(0),
        "its successor gets no records without configs"
    );
    writer.see_configs(2, configs(&[]), &configs(&[]), 1100);
    for index in 0..2 {
        assert_eq!(
            at_once(writer.expire(100, 1100)),
            Ok(0),
            "the successor lacks partition {index}"
        );
        writer.see_caught_up(PartitionKey { generation: 2, index }, 1100);
    }
    assert_eq!(at_once(writer.expire(100, 1100)), Ok(log(0..4).len() as u64));
    assert_eq!(store.manifest().unwrap().topics.into_keys().collect::<Vec<_>>(), [2]);
    assert_eq!(store.names("topics/"), store.names("topics/orders/2/"));
}

#[test]
fn gaps_are_counted_and_other_batches_are_refused() {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    assert_eq!(writer.missed_before(FIRST, 11), 0, "the backup begins here");
    assert!(writer.skip_to(FIRST, 11));
    writer.append(FIRST, &[&log(10..14), &batch(14)[..70]].concat()).unwrap();
    assert_eq!(writer.append(FIRST, &batch(13)), Err(NotAppended::Diverged));
    let mut damaged = batch(14).to_vec();
    damaged[70] ^= 1;
    assert_eq!(writer.append(FIRST, &damaged), Err(NotAppended::Checksum(14)));
    assert_eq!(writer.missed_before(FIRST, 20), 6);
    assert!(writer.skip_to(FIRST, 20));
    copy(&mut writer, FIRST, 22, 0).unwrap();
    assert_eq!(store.read(FIRST), Ok([log(10..14), log(20..22)].concat()));
    assert_eq!(store.manifest().unwrap().partition(FIRST).missed, 6);
}

#[test]
fn a_hidden_topic_expires_like_a_listed_one_until_it_is_known_to_be_deleted() {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    writer.see_acls([acl("orders")].into());
    copy(&mut writer, FIRST, 6, 0).unwrap();
    writer.see_log_start(FIRST, 2, 100, 0);

    writer.see_cluster("plant", |_| Presence::Hidden, 0).unwrap();
    writer.see_acls(BTreeSet::new());
    at_once(writer.expire(100, 1000)).unwrap();
    assert_eq!(store.read(FIRST), Ok(log(2..6)));
    let topic = store.manifest().unwrap().topics.remove(&1).unwrap();
    assert_eq!((topic.ended, topic.acls), (None, [acl("orders")].into()));

    writer.see_cluster("plant", |_| Presence::Deleted, 1000).unwrap();
    writer.see_cluster("plant", |_| Presence::Hidden, 1050).unwrap();
    assert_eq!(at_once(writer.expire(100, 1099)), Ok(0));
    assert_eq!(at_once(writer.expire(100, 1100)), Ok(log(2..6).len() as u64));
}

#[test]
fn only_the_end_offset_of_the_source_completes_a_partition() {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    let shortfalls =
        |generation, until| store.manifest().unwrap().topics[&generation].shortfalls(until);
    see(&mut writer, "a", 0);
    copy(&mut writer, FIRST, 2, 0).unwrap();
    assert_eq!(
        shortfalls(1, None),
        ["the first copy of orders-0 stopped at offset 2", "orders-1 was never read"]
    );
    writer.see_source_end(PartitionKey { index: 1, ..FIRST }, 0, 0);
    writer.see_caught_up(FIRST, 100);
    writer.see_source_end(FIRST, 6, 200);
    copy(&mut writer, FIRST, 4, 200).unwrap();
    assert_eq!(shortfalls(1, None), ["orders-0 ends at offset 4 of 6"]);
    assert_eq!([100, 101].map(|until| shortfalls(1, Some(until)).len()), [0, 1]);
    copy(&mut writer, FIRST, 6, 200).unwrap();
    assert_eq!(shortfalls(1, None).len(), 0);
    writer.diverge(1, 300);
    at_once(writer.commit(300)).unwrap();
    assert_eq!(shortfalls(2, None), ["orders-0 was never read"]);
}
