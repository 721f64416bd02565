//! The objects in `golden/` were written by Aiven's plugin, commit 8fb15816, with the classes of Kafka 4.4 (`Upload.java`).
//! The keys there are for tests only.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flowstone_segments::{
    Decoder, Encoder, Encoding, FormatError, Indexes, Keyring, KeyringError, Manifest, Object,
    Part, RsaKeyError, RsaKeyPair, SegmentId, StartMarker, names,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, Uuid};
use std::ops::Range;

const KINDS: [&str; 4] = ["plain", "zstd", "aes", "zstd-aes"];
const PARTITION: PartitionId = PartitionId { topic: Uuid(1000), index: 7 };
const SEGMENT: SegmentId = SegmentId { start: Offset(100), id: Uuid(2000) };
const PRIVATE: &str = include_str!("golden/private.pem");
const PUBLIC: &str = include_str!("golden/public.pem");
/// Another RSA key, with its certificate.
const OTHER: &str = include_str!("golden/other.pem");

fn golden(kind: &str, part: Part) -> Bytes {
    let folder = env!("CARGO_MANIFEST_DIR");
    std::fs::read(format!("{folder}/tests/golden/{kind}.{}", part.suffix())).unwrap().into()
}

fn json(kind: &str) -> String {
    String::from_utf8(golden(kind, Part::Manifest).into()).unwrap()
}

fn manifest(kind: &str) -> Manifest {
    Manifest::parse_of(json(kind).as_bytes(), PARTITION, SEGMENT).unwrap()
}

fn keyring(pairs: &[(&str, &str)], active: Option<&str>) -> Result<Keyring, KeyringError> {
    let pairs =
        pairs.iter().map(|it| (it.0.to_owned(), RsaKeyPair::parse(it.1.as_bytes(), None).unwrap()));
    Keyring::new(pairs.collect(), active.map(str::to_owned))
}

fn keyring_of(kind: &str) -> Keyring {
    keyring(&[("first", PRIVATE)], kind.contains("aes").then_some("first")).unwrap()
}

fn files(kind: &str) -> Indexes<Bytes> {
    Indexes {
        offset: "".into(),
        timestamp: "times".into(),
        producer_snapshot: "producers".into(),
        leader_epoch: "epochs".into(),
        transaction: kind.contains("aes").then(|| "aborts".into()),
    }
}

fn slice(bytes: &Bytes, range: &Range<u64>) -> Bytes {
    bytes.slice(range.start as usize..range.end as usize)
}

fn upload(kind: &str, segment: &[u8], keyring: &Keyring) -> [Bytes; 3] {
    let encoding = Encoding { chunk_bytes: 8192, compress: kind.contains("zstd") };
    let mut encoder = Encoder::new(segment.len() as u32, encoding, keyring);
    segment.chunks(8192).for_each(|piece| encoder.measure(piece));
    let log: Bytes =
        segment.chunks(16384).flat_map(|it| encoder.encode(it.to_vec().into())).collect();
    assert_eq!(encoder.stored_bytes(), Some(log.len() as u64));
    let (indexes, manifest) = encoder.finish(manifest(kind).metadata, &files(kind));
    [log, indexes, manifest.to_json("a-b").into()]
}

/// Reads the indexes, and the ranges between all edges of chunks.
fn check(kind: &str, [log, indexes, manifest]: &[Bytes; 3], segment: &Bytes, keyring: &Keyring) {
    const EDGES: [u64; 8] = [0, 1, 8191, 8192, 8193, 16384, 16889, u64::MAX];
    let manifest = Manifest::parse(manifest).unwrap();
    assert_eq!(manifest.object_bytes().map(|it| it.1 as usize), [log.len(), indexes.len()]);
    let decoder = Decoder::new(&manifest, keyring).unwrap();
    assert_eq!(
        manifest.indexes.map(|it| decoder.index(it, slice(indexes, it)).unwrap()),
        files(kind)
    );
    for (start, end) in EDGES.into_iter().flat_map(|start| EDGES.map(|end| (start, end))) {
        let span = manifest.chunks.span(start..end);
        let end = end.min(segment.len() as u64);
        assert!(start >= end || (span.segment.start <= start && end <= span.segment.end));
        let read = decoder.decode(&span, slice(log, &span.stored));
        assert_eq!(read, Ok(slice(segment, &span.segment)), "{kind} {span:?}");
    }
}

#[test]
fn the_objects_of_the_plugin_are_read() {
    for kind in KINDS {
        check(
            kind,
            &Part::ALL.map(|part| golden(kind, part)),
            &golden("plain", Part::Log),
            &keyring_of(kind),
        );
        let metadata = manifest(kind).metadata;
        assert_eq!((metadata.end, metadata.max_timestamp.0), (Offset(200), 1234));
        assert_eq!(
            metadata.epochs,
            [(LeaderEpoch(2), Offset(100)), (LeaderEpoch(10), Offset(150))]
        );
    }
}

/// The plugin writes `txnIdxEmpty` only with Kafka 4, and never reads it.
#[test]
fn manifests_are_written_as_the_plugin_writes_them() {
    for kind in KINDS {
        let written = String::from_utf8(manifest(kind).to_json("a-b")).unwrap();
        assert_eq!(written, json(kind).replace(r#","txnIdxEmpty":false"#, ""));
    }
}

#[test]
fn our_objects_are_read_at_any_size() {
    for kind in KINDS {
        let keyring = keyring_of(kind);
        for size in [0, 1, 8192, 8193, 16384, 16890] {
            let segment = golden("plain", Part::Log).slice(..size);
            check(kind, &upload(kind, &segment, &keyring), &segment, &keyring);
        }
    }
}

#[test]
fn a_rotation_keeps_old_segments_readable() {
    let segment = golden("plain", Part::Log);
    let pairs = [("first", PRIVATE), ("second", OTHER)];
    let rotated = keyring(&pairs, Some("second")).unwrap();
    let new = upload("aes", &segment, &rotated);
    check("aes", &Part::ALL.map(|part| golden("aes", part)), &segment, &rotated);
    check("aes", &new, &segment, &keyring(&pairs[1..], None).unwrap());

    let error = |pair| Decoder::new(&manifest("aes"), &keyring(&[pair], None).unwrap()).err();
    assert_eq!(error(("second", OTHER)), Some(FormatError::MissingKey("first".into())));
    assert_eq!(error(("first", OTHER)), Some(FormatError::WrongKey("first".into())));
    assert_eq!(
        keyring(&pairs, Some("third")).err(),
        Some(KeyringError::UnknownActive("third".into()))
    );
    assert_eq!(keyring(&[("a:b", OTHER)], None).err(), Some(KeyringError::InvalidId("a:b".into())));
}

#[test]
fn key_files_are_read_as_people_save_them() {
    let pem = |name: &str| -> Vec<u8> {
        let path = format!("{}/tests/golden/keys/{name}.pem", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).unwrap().replace("TEST KEY", "PRIVATE KEY").into()
    };
    let der = |pem: &[u8]| {
        let lines = str::from_utf8(pem).unwrap().lines().filter(|line| !line.starts_with('-'));
        BASE64_STANDARD.decode(lines.collect::<String>()).unwrap()
    };
    let saved = |text: &str| -> [Vec<u8>; 4] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let wide = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        [
            wide,
            windows.into(),
            text.trim().replace('\n', " ").into(),
            format!("Key: x\n{PUBLIC}{PRIVATE}").into(),
        ]
    };
    let converted = [
        (pem("pkcs1"), pem("pkcs1-public")),
        (der(&pem("pkcs1")), der(&pem("pkcs1-public"))),
        (der(PRIVATE.as_bytes()), der(PUBLIC.as_bytes())),
    ];
    let error = |private: &[u8], public: &[u8]| RsaKeyPair::parse(private, Some(public)).err();
    for (private, public) in saved(PRIVATE).into_iter().zip(saved(PUBLIC)).chain(converted) {
        assert_eq!(error(&private, &public), None, "{}", String::from_utf8_lossy(&private));
    }
    assert_eq!(error(OTHER.as_bytes(), OTHER.as_bytes()), None, "a certificate");

    for (private, wanted) in [
        (pem("encrypted-pkcs8"), RsaKeyError::Encrypted),
        (pem("encrypted-pkcs1"), RsaKeyError::Encrypted),
        (pem("short"), RsaKeyError::Unsupported),
        (der(&pem("ed25519")), RsaKeyError::Unsupported),
        (OTHER.into(), RsaKeyError::OtherPublicKey),
        (PUBLIC.into(), RsaKeyError::NoPrivateKey),
        (PRIVATE[..900].into(), RsaKeyError::NoPrivateKey),
        ([PRIVATE, OTHER].concat().into(), RsaKeyError::NoPrivateKey),
        (Vec::new(), RsaKeyError::NoPrivateKey),
    ] {
        assert_eq!(error(&private, PUBLIC.as_bytes()), Some(wanted));
    }
}

#[test]
fn damaged_chunks_are_errors() {
    for kind in &KINDS[1..] {
        let manifest = manifest(kind);
        let mut log = golden(kind, Part::Log).to_vec();
        let decoder = Decoder::new(&manifest, &keyring_of(kind)).unwrap();
        let all = manifest.chunks.span(0..u64::MAX);
        let second = manifest.chunks.span(9000..9001).stored.start;
        assert!(matches!(
            decoder.decode(&all, log[1..].to_vec().into()),
            Err(FormatError::Length { .. })
        ));
        log[second as usize] ^= 1;
        assert_eq!(decoder.decode(&all, log.into()), Err(FormatError::Chunk(second)));
    }
}

#[test]
fn manifests_that_contradict_themselves_are_refused() {
    let sizes = r#"8192,"originalFileSize":16890"#;
    for (kind, old, new, reason) in [
        ("plain", r#""1""#, r#""2""#, "version"),
        ("plain", r#""compression""#, r#""cipher":1,"compression""#, "unknown field"),
        ("plain", r#""compression":false"#, r#""compression":true"#, "chunk sizes"),
        ("plain", ":8192", ":0", "chunk sizes"),
        ("plain", ":506", ":507", "chunk sizes"),
        ("plain", ":199", ":99", "offsets"),
        ("plain", ":199", ":9223372036854775807", "offsets"),
        ("plain", ":150", ":50", "leader epochs"),
        ("plain", r#""2":100,"10":150"#, "", "leader epochs"),
        ("plain", ":7}", ":8}", "another segment"),
        ("aes", "first:", "first", "key"),
        ("zstd", ":16890", ":168900", "chunk sizes"),
        ("zstd", sizes, r#"1,"originalFileSize":2000000000"#, "too many chunks"),
        ("zstd", sizes, r#"900000000,"originalFileSize":2000000000"#, "reads at most"),
    ] {
        let error = Manifest::parse_of(json(kind).replace(old, new).as_bytes(), PARTITION, SEGMENT);
        assert!(
            error.as_ref().is_err_and(|it| it.to_string().contains(reason)),
            "{new}: {error:?}"
        );
    }
}

#[test]
fn only_exact_names_are_understood() {
    let key = "a-b-AAAAAAAAAAAAAAAAAAAD6A/7/00000000000000000100-AAAAAAAAAAAAAAAAAAAH0A.log";
    let prefix = names::partition_prefix("a-b", PARTITION);
    assert_eq!(SEGMENT.key(&prefix, Part::Log), key);
    let marker = StartMarker { offset: Offset(5), epoch: LeaderEpoch(3) };
    let dashes = SegmentId { id: "---------------------A".parse().unwrap(), ..SEGMENT };
    for object in [Object::Segment(dashes, Part::Manifest), Object::Start(marker)] {
        assert_eq!(names::parse_key(&object.key(&prefix)), Some(("a-b", PARTITION, object)));
    }
    let deleted = names::deleted_marker("a-", dashes.id);
    assert_eq!(names::parse_deleted_marker(&deleted), Some(("a-", dashes.id)));
    for (old, new) in [
        (".log", ".log.1.tmp"),
        ("/7/", "/07/"),
        ("/00", "/"),
        ("/0", "/+"),
        ("H0A", "H0B"),
        ("a-b", ".."),
        ("6A", "é"),
    ] {
        assert_eq!(names::parse_key(&key.replace(old, new)), None, "{new}");
    }
}

#[test]
fn only_an_id_with_checksums_refuses_an_index() {
    let random = Uuid::from_random([7; 16]).unwrap();
    let id = SegmentId::with_checksums(Offset(0), random, b"times", b"aborts");
    assert!(id.admits_times(b"times") && id.admits_transactions(b"aborts"));
    assert!(!id.admits_times(b"timer") && !id.admits_transactions(b""));
    assert!(SegmentId { id: random, ..id }.admits_transactions(b""));
}
