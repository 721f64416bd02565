use flowstone_batch::{BatchBuilder, BatchHeader};
use flowstone_types::{LeaderEpoch, NodeId, Timestamp};

use super::*;
use crate::compaction::Span;
use crate::{Active, Epochs};

const BYTES_MAX: usize = 4_000;
const END: Offset = Offset(24);
const ALL: [i64; 7] = [10, 12, 14, 16, 18, 20, 22];

fn filled(mut builder: BatchBuilder, value: &[u8]) -> Vec<u8> {
    for _ in 0..2 {
        builder.push(Timestamp(1000), Some(b"key"), Some(value), &[]);
    }
    builder.build().to_vec()
}

fn builder(base: i64) -> BatchBuilder {
    BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(3))
}

/// Batches of two records and of one size, at these offsets.
fn batches_at(bases: &[i64]) -> Vec<u8> {
    bases.iter().flat_map(|base| filled(builder(*base), &[*base as u8; 20])).collect()
}

fn batch_bytes() -> usize {
    batches_at(&[0]).len()
}

fn epochs() -> Epochs {
    let mut epochs = Epochs::default();
    epochs.assign(LeaderEpoch(3), Offset(0));
    epochs
}

/// The holes of the segment from offset 10 to [`END`]. Each window is as short as the survey allows.
fn survey(file: &[u8], epochs: &Epochs, bytes_max: usize) -> Result<Vec<Hole>, Unfit> {
    let mut segment = Active::new(Offset(10), Timestamp(0)).describe(Timestamp(0));
    segment.bytes = file.len() as u64;
    let mut survey = Survey::new(Span { segment, end: END }, bytes_max);
    let mut holes = Vec::new();
    let mut len = 0;
    loop {
        let window = Bytes::copy_from_slice(&file[survey.position() as usize..][..len]);
        len = match survey.feed(&window, epochs)? {
            Surveyed::More(needed) => needed,
            Surveyed::Hole(hole) => {
                holes.push(hole);
                0
            }
            Surveyed::End => return Ok(holes),
        };
        assert!(len <= bytes_max);
    }
}

fn only_hole(file: &[u8]) -> Hole {
    let [hole] = survey(file, &epochs(), BYTES_MAX).unwrap().try_into().unwrap();
    hole
}

/// The segment with these batches, of which the one at `index` has a flipped bit in its records.
fn flipped(bases: &[i64], index: usize) -> Vec<u8> {
    let mut file = batches_at(bases);
    file[index * batch_bytes() + 70] ^= 1;
    file
}

fn response(records: Vec<u8>) -> Fetched {
    let expired_below = Some(Offset(0));
    Fetched {
        records: records.into(),
        high_watermark: Offset(40),
        expired_below,
        tells_expiry: true,
    }
}

/// Asks a replica that has these batches.
fn from(bases: &[i64]) -> impl Fn(Offset) -> Fetched {
    |offset| response(batches_at(&bases[bases.partition_point(|base| *base + 1 < offset.0)..]))
}

fn judge(hole: &Hole, fetch: impl Fn(Offset) -> Fetched) -> Result<Option<Bytes>, Unfit> {
    let mut stand_in = StandIn::new(hole, BYTES_MAX);
    while let Some(offset) = stand_in.wanted() {
        stand_in.add(&fetch(offset), &epochs())?;
    }
    Ok(stand_in.exact_bytes())
}

/// The file after a repair from a replica with these batches, which tells nothing of its tombstones.
fn restored(mut file: Vec<u8>, bases: &[i64]) -> Vec<u8> {
    for hole in survey(&file, &epochs(), BYTES_MAX).unwrap() {
        let fetch = |offset| Fetched { expired_below: None, ..from(bases)(offset) };
        let Ok(Some(bytes)) = judge(&hole, fetch) else { panic!("{hole:?}") };
        file[hole.position as usize..hole.end() as usize].copy_from_slice(&bytes);
    }
    file
}

#[test]
fn each_flipped_bit_is_restored_from_its_batch_alone() {
    let whole = batches_at(&ALL);
    assert_eq!(survey(&whole, &epochs(), BYTES_MAX), Ok(vec![]));
    for index in [0, 3, 6] {
        for bit in 0..8 * batch_bytes() {
            let mut file = whole.clone();
            file[index * batch_bytes() + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(restored(file, &ALL[index..=index]), whole, "bit {bit} of batch {index}");
        }
    }
}

#[test]
fn lost_bytes_are_restored_wherever_they_begin_and_end() {
    let whole = batches_at(&ALL);
    for fill in [0, 2, 0xff] {
        for start in 0..whole.len() {
            let mut file = whole.clone();
            file[start..whole.len().min(start + 300)].fill(fill);
            file[40] ^= 1;
            assert_eq!(restored(file, &ALL), whole, "{fill} from {start}");
        }
    }
}

#[test]
fn a_compacted_segment_is_restored_from_a_replica_that_still_has_its_batches() {
    let bases = [10, 14, 18, 22];
    for index in 0..4 {
        assert_eq!(restored(flipped(&bases, index), &bases), batches_at(&bases));
        assert_eq!(restored(flipped(&bases, index), &ALL), batches_at(&bases));
    }
    // Offset 18 has become 14. Either batch could be the damaged one, so both are fetched.
    let mut file = batches_at(&bases);
    file[2 * batch_bytes() + 7] = 14;
    assert_eq!(only_hole(&file).offsets, Offset(12)..Offset(22));
    assert_eq!(restored(file, &bases), batches_at(&bases));
}

#[test]
fn a_batch_inside_of_a_record_does_not_end_a_hole() {
    let outer = filled(builder(12), &batches_at(&[14]));
    let mut file = [batches_at(&ALL[..1]), outer.clone(), batches_at(&ALL[2..])].concat();
    file[batch_bytes() + 30] ^= 1;
    let hole = only_hole(&file);
    assert_eq!((hole.bytes.len(), hole.offsets), (outer.len(), Offset(12)..Offset(14)));
}

#[test]
fn replicas_with_damage_of_their_own_fill_one_hole_together() {
    let mut file = batches_at(&ALL);
    file[batch_bytes()..4 * batch_bytes()].fill(0);
    let hole = only_hole(&file);
    let mut stand_in = StandIn::new(&hole, BYTES_MAX);
    let mut add = |records| stand_in.add(&response(records), &epochs());
    assert_eq!(add(flipped(&ALL[1..], 1)), Ok(()));
    assert_eq!(add(flipped(&ALL[2..], 0)), Err(Unfit::NoBatch(Offset(14))));
    assert_eq!(add(batches_at(&ALL[2..])[..batch_bytes() + 80].to_vec()), Ok(()));
    assert_eq!(add(batches_at(&ALL[3..])), Ok(()));
    assert_eq!(stand_in.exact_bytes(), Some(batches_at(&ALL[1..4]).into()));
}

#[test]
fn batches_of_another_history_are_refused() {
    let hole = only_hole(&flipped(&ALL, 2));
    let of_epoch_4 = builder(14).leader_epoch(LeaderEpoch(4));
    for (records, expected) in [
        (vec![], Err(Unfit::NoBatch(Offset(14)))),
        (batches_at(&[13]), Err(Unfit::Offsets(Offset(13)))),
        (batches_at(&[15]), Err(Unfit::Offsets(Offset(15)))),
        (filled(of_epoch_4, &[14; 20]), Err(Unfit::Epoch(Offset(14)))),
        (filled(builder(14), &[14; 21]), Ok(None)),
        (batches_at(&[16]), Ok(None)),
    ] {
        assert_eq!(judge(&hole, |_| response(records.clone())), expected);
    }
}

/// This log has removed the batch at 12, and the source has removed the one at 14.
#[test]
fn the_same_size_does_not_show_the_same_records() {
    let hole = only_hole(&flipped(&[10, 14, 16, 18, 20, 22], 1));
    assert_eq!(judge(&hole, from(&[12, 16])), Ok(None));
}

/// One response for a copy: the broker, its batches, and the offset below which it has removed tombstones.
type Step = (i32, &'static [i64], Option<i64>);

/// Copies the segment of a compacted log. Returns the offset below which the copy may lack tombstones.
fn copy(scope: Scope, steps: &[Step], is_late: bool) -> Result<Option<i64>, Unfit> {
    let mut copy = LogCopy::new(scope, true);
    copy.begin_segment(Offset(10)..END);
    if is_late {
        copy.note_late();
    }
    for (broker, bases, expired_below) in steps {
        let expired_below = expired_below.map(Offset);
        let fetched = Fetched { expired_below, tells_expiry: false, ..response(batches_at(bases)) };
        copy.add(Source::Broker(NodeId(*broker)), &fetched, &epochs())?;
    }
    assert_eq!(copy.wanted(), None);
    Ok(copy.expired_below.map(|it| it.0))
}

/// The second response lacks the offsets 14 to 19.
#[test]
fn a_copy_skips_a_tombstone_only_if_it_lacks_the_deleted_records() {
    let refused = Err(Unfit::MayRevive(Offset(14)));
    for (first, (broker, second), expected) in [
        (Some(0), (2, Some(14)), Ok(Some(0))),
        (Some(0), (2, Some(15)), refused),
        (Some(18), (2, Some(18)), Ok(Some(18))),
        (Some(20), (2, Some(30)), Ok(Some(20))),
        (Some(18), (1, Some(19)), refused), // It has compacted again meanwhile.
        (Some(20), (2, None), Ok(None)),
        (Some(18), (2, None), refused),
        (Some(18), (1, None), refused),
        (None, (1, None), Ok(None)),
        (None, (2, None), refused),
        (None, (1, Some(15)), refused),
    ] {
        let steps: [Step; 2] = [(1, &[10, 12], first), (broker, &[20, 22], second)];
        assert_eq!(copy(Scope::Log, &steps, false), expected, "{steps:?}");
    }
    let of_kafka: [Step; 2] = [(1, &[10, 12], None), (1, &[20, 22], None)];
    assert_eq!(copy(Scope::Log, &of_kafka, true), refused);
}

#[test]
fn a_copy_of_one_segment_skips_no_tombstone() {
    let steps: [Step; 1] = [(1, &[12, 24], Some(11))];
    assert_eq!(copy(Scope::Segment, &steps, false), Err(Unfit::MayRevive(Offset(10))));
    assert_eq!(copy(Scope::Log, &steps, false), Ok(Some(11)));
}

#[test]
fn a_copy_takes_only_batches_of_its_segment_and_its_history() {
    let add = |records| {
        let mut copy = LogCopy::new(Scope::Segment, false);
        copy.begin_segment(Offset(10)..END);
        assert!(copy.skip_deleted(Offset(13)));
        copy.add(Source::Own, &response(records), &epochs()).map(|taken| taken.len())
    };
    assert_eq!(add(batches_at(&[12, 14, 14])), Ok(2));
    assert_eq!(add(batches_at(&[10])), Err(Unfit::Offsets(Offset(10))));
    assert_eq!(add(batches_at(&[23])), Err(Unfit::Offsets(Offset(23))));
    assert_eq!(add(flipped(&[12], 0)), Err(Unfit::NoBatch(Offset(13))));
    let of_epoch_4 = builder(12).leader_epoch(LeaderEpoch(4));
    assert_eq!(add(filled(of_epoch_4, b"")), Err(Unfit::Epoch(Offset(12))));
}

/// The indexes of a segment from offset 10 with these batches.
fn indexed(bases: &[i64]) -> IndexedEnd {
    let mut segment = Active::new(Offset(10), Timestamp(0));
    for base in bases {
        let header = BatchHeader::parse(&batches_at(&[*base])).unwrap();
        segment.push(&header, 200);
    }
    let (_, index, times) = segment.seal(Timestamp(0));
    IndexedEnd::decode(Offset(10), &index.encode(), &times.encode())
}

#[test]
fn only_an_index_that_names_a_batch_of_the_gap_shows_a_loss() {
    let shows = |bases: &[i64], left: usize| {
        let next = bases[..left].last().map_or(10, |base| base + 2);
        indexed(bases).shows_loss((left * batch_bytes()) as u64, &(Offset(next)..END))
    };
    assert_eq!([0, 3, 7].map(|left| shows(&ALL, left)), [true, true, false]);
    assert!(shows(&[10], 0) && !shows(&ALL[..3], 3) && !shows(&[], 0));
    let mut damaged = indexed(&ALL[..3]);
    damaged.position ^= 1 << 20;
    assert!(!damaged.shows_loss(3 * batch_bytes() as u64, &(Offset(16)..END)));
}

#[test]
fn a_wrong_checkpoint_of_the_epochs_changes_no_batch() {
    let file = batches_at(&ALL);
    let mut wrong = epochs();
    wrong.assign(LeaderEpoch(4), Offset(14));
    assert!(wrong.contradict(&BatchHeader::parse(&batches_at(&[14])).unwrap()));
    let [hole] = survey(&file, &wrong, BYTES_MAX).unwrap().try_into().unwrap();
    let mut stand_in = StandIn::new(&hole, BYTES_MAX);
    assert_eq!(stand_in.add(&from(&ALL)(Offset(14)), &wrong), Ok(()));
    assert!(hole.is_readable);
    assert_eq!(stand_in.exact_bytes(), Some(hole.bytes.clone()));
}

#[test]
fn a_hole_above_the_limit_is_refused() {
    let mut file = batches_at(&ALL);
    file[..5 * batch_bytes()].fill(0);
    assert_eq!(survey(&file, &epochs(), 400), Err(Unfit::TooLarge(400)));
}
