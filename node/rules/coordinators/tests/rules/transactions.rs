//! Offsets in transactions (KIP-98, KIP-447).

use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, commit_by, fetch, join};
use flowstone_coordinators::{
    Answer, Config, DeleteGroups, Error, Input, Loading, OffsetCommit, OffsetDelete, OffsetFetch,
    PENDING_OFFSETS_MAX, Record, Refusal, Request, TxnOffsetCommit, WriteId,
};
use flowstone_types::ProducerId;

const P: ProducerId = ProducerId(7);
const Q: ProducerId = ProducerId(8);
const DAY: u64 = 24 * 60 * 60 * 1_000;

fn request(producer: ProducerId, commit: OffsetCommit) -> Request {
    Request::TxnCommit(TxnOffsetCommit {
        commit: OffsetCommit { version: 5, ..commit },
        producer,
        epoch: 0,
    })
}

fn send(c: &mut Coordinator, producer: ProducerId, commit: OffsetCommit) -> Option<Error> {
    let id = c.ask(request(producer, commit));
    c.committed(id)
}

fn ask(c: &mut Coordinator, fetch: OffsetFetch) -> Result<i64, Error> {
    let id = c.ask(Request::Fetch(fetch));
    let Some(Answer::Fetch(Ok(topics))) = c.take(id) else { panic!("no answer") };
    let found = &topics[0].partitions[0];
    found.error.map_or(Ok(found.offset), Err)
}

fn stable(c: &mut Coordinator) -> Result<i64, Error> {
    ask(c, fetch(GROUP, "t", true))
}

fn delete_offset() -> Request {
    Request::DeleteOffsets(OffsetDelete {
        group: GROUP.into(),
        topics: vec![("t".into(), vec![0])],
    })
}

#[test]
fn an_offset_is_unstable_until_its_marker_is_durable() {
    for (committed, want) in [(true, 2), (false, 1)] {
        let mut c = Coordinator::new();
        c.commit(commit(GROUP, "t", 1));
        assert_eq!(send(&mut c, P, commit(GROUP, "t", 2)), None);
        assert_eq!((c.offset(GROUP, "t"), stable(&mut c)), (1, Err(Error::UnstableOffsetCommit)));
        let all = OffsetFetch { topics: None, ..fetch(GROUP, "t", true) };
        assert_eq!(ask(&mut c, all), Err(Error::UnstableOffsetCommit));
        c.prompt = false;
        c.marker(P, committed);
        assert_eq!(c.offset(GROUP, "t"), 1);
        c.flush();
        assert_eq!(stable(&mut c), Ok(want));
    }
}

#[test]
fn a_marker_does_not_end_the_next_transaction_of_its_producer() {
    let mut c = Coordinator::new();
    c.prompt = false;
    c.ask(request(P, commit(GROUP, "t", 1)));
    c.marker(P, true);
    c.ask(request(P, commit(GROUP, "t", 2)));
    c.flush();
    assert_eq!((c.offset(GROUP, "t"), stable(&mut c)), (1, Err(Error::UnstableOffsetCommit)));
    c.marker(P, false);
    c.flush();
    assert_eq!(stable(&mut c), Ok(1));
}

#[test]
fn members_are_checked_if_the_request_names_one() {
    let mut c = Coordinator::new();
    assert_eq!(send(&mut c, P, commit_by("m", 1, "t", 1)), Some(Error::IllegalGeneration));
    let member = c.stable(&[&["range"]]).remove(0);
    assert_eq!(send(&mut c, P, commit_by("m", 1, "t", 1)), Some(Error::UnknownMemberId));
    assert_eq!(send(&mut c, P, commit_by(&member, 0, "t", 1)), Some(Error::IllegalGeneration));
    assert_eq!(send(&mut c, P, commit_by(&member, 1, "t", 1)), None);
    assert_eq!(send(&mut c, P, commit(GROUP, "t", 1)), None);
    c.ask(join(&member).request());
    assert_eq!(c.state(), "CompletingRebalance");
    assert_eq!(send(&mut c, P, commit_by(&member, 2, "t", 1)), None);
}

#[test]
fn a_refused_write_leaves_nothing_pending() {
    let mut c = Coordinator::new();
    c.prompt = false;
    let id = c.ask(request(P, commit(GROUP, "t", 1)));
    c.refuse(Refusal::InvalidProducerEpoch);
    assert_eq!(c.committed(id), Some(Error::InvalidProducerEpoch));
    assert_eq!((stable(&mut c), c.groups.len()), (Ok(-1), 0));
}

#[test]
fn expiry_spares_an_open_transaction_and_its_group() {
    for earlier in [true, false] {
        let mut c = Coordinator::new();
        if earlier {
            c.commit(commit(GROUP, "t", 1));
        }
        send(&mut c, P, commit(GROUP, "t", 2));
        c.pass(8 * DAY);
        assert_eq!(c.offset(GROUP, "t"), if earlier { 1 } else { -1 });
        c.marker(P, true);
        assert_eq!(stable(&mut c), Ok(2));
        c.pass(DAY);
        assert_eq!(c.groups.len(), 0);
    }
}

#[test]
fn each_kind_of_deletion_drops_a_pending_offset() {
    let deletions: [fn(&mut Coordinator); 3] = [
        |c| _ = c.ask(delete_offset()),
        |c| _ = c.ask(Request::DeleteGroups(DeleteGroups { groups: vec![GROUP.into()] })),
        |c| c.delete_topic("t", TOPIC_ID),
    ];
    for delete in deletions {
        let mut c = Coordinator::new();
        send(&mut c, P, commit(GROUP, "t", 2));
        delete(&mut c);
        assert_eq!(stable(&mut c), Ok(-1));
        c.marker(P, true);
        assert_eq!(stable(&mut c), Ok(-1));
    }
}

#[test]
fn open_transactions_of_a_partition_are_limited() {
    let mut c = Coordinator::new();
    for producer in 0..PENDING_OFFSETS_MAX as i64 {
        for offset in 0..2 {
            let error = send(&mut c, ProducerId(producer), commit(GROUP, "t", offset));
            assert_eq!(error, None);
        }
    }
    let error = send(&mut c, ProducerId(1_000), commit(GROUP, "t", 1));
    assert_eq!(error, Some(Error::UnknownServerError));
    assert_eq!(c.commit(commit(GROUP, "t", 1)), None);
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Plain,
    Tombstone,
    Pending(ProducerId),
    Marker(ProducerId, bool),
}

/// What compaction would keep: the last record that is not aborted or open. Each step commits its own position.
fn expected(steps: &[Step]) -> (i64, bool) {
    let mut offset = -1;
    let mut unstable = false;
    for (at, step) in steps.iter().enumerate() {
        match *step {
            Step::Plain => offset = at as i64,
            Step::Tombstone => (offset, unstable) = (-1, false),
            Step::Pending(producer) => {
                let is_end = |step: &&Step| matches!(step, Step::Marker(of, _) if *of == producer);
                match steps[at..].iter().find(is_end) {
                    Some(Step::Marker(_, true)) => offset = at as i64,
                    Some(_) => {}
                    None => unstable = true,
                }
            }
            Step::Marker(..) => {}
        }
    }
    (offset, unstable)
}

/// All histories of four steps, decided with and without writes in progress, and loaded with each high watermark.
#[test]
fn the_record_with_the_highest_log_offset_wins_in_memory_and_in_replay() {
    use Step::{Marker, Pending, Plain, Tombstone};
    const LEN: usize = 4;
    let kinds = [
        Plain,
        Tombstone,
        Pending(P),
        Pending(Q),
        Marker(P, true),
        Marker(P, false),
        Marker(Q, true),
    ];
    let mut writer = Coordinator::new();
    for offset in 0..LEN {
        writer.commit(commit(GROUP, "t", offset as i64));
    }
    let records: Vec<Record> = writer.log;
    let seen = |c: &mut Coordinator| (c.offset(GROUP, "t"), stable(c).is_err());
    for number in 0..kinds.len().pow(LEN as u32) {
        let steps: [Step; LEN] =
            std::array::from_fn(|at| kinds[number / kinds.len().pow(at as u32) % kinds.len()]);
        for prompt in [true, false] {
            let mut c = Coordinator::new();
            c.prompt = prompt;
            for (at, step) in steps.into_iter().enumerate() {
                match step {
                    Plain => _ = c.ask(Request::Commit(commit(GROUP, "t", at as i64))),
                    Tombstone => _ = c.ask(delete_offset()),
                    Pending(of) => _ = c.ask(request(of, commit(GROUP, "t", at as i64))),
                    Marker(of, committed) => c.marker(of, committed),
                }
            }
            c.flush();
            assert_eq!(seen(&mut c), expected(&steps), "{steps:?}, prompt: {prompt}");
        }
        for high_watermark in 0..=LEN {
            let mut loading = Loading::new();
            for (at, (step, Record { key, value })) in steps.into_iter().zip(&records).enumerate() {
                if at == high_watermark {
                    loading.uncommitted();
                }
                let value = value.as_deref();
                match step {
                    Plain => _ = loading.replay(key, value).unwrap(),
                    Tombstone => _ = loading.replay(key, None).unwrap(),
                    Pending(of) => _ = loading.replay_in_transaction(of, key, value).unwrap(),
                    Marker(of, committed) => loading.replay_marker(of, committed),
                }
            }
            let mut c = Coordinator::finish(loading, Config::default(), &[], 0);
            c.input(Input::Durable { through: WriteId::UNCOMMITTED });
            assert_eq!(seen(&mut c), expected(&steps), "{steps:?}, {high_watermark} committed");
            // The transactions that were open in the log can be finished.
            c.marker(Q, true);
            let steps: Vec<Step> = steps.into_iter().chain([Marker(Q, true)]).collect();
            assert_eq!(seen(&mut c), expected(&steps), "{steps:?}, {high_watermark} committed");
        }
    }
}
