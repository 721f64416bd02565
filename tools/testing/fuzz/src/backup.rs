//! What a backup reads from its store: manifests, indexes, segments, and the answers of S3.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use flowstone_backup::restore::{cut, restored_configs};
use flowstone_backup::{
    Action, Archive, Manifest, Outcome, Segments, Sizes, Started, Store, Topic, Writer,
};
use flowstone_client::at_once;
use flowstone_protect::Keys;
use flowstone_s3::{Lease, Profile, ProfileFile, error_code, listing};
use flowstone_tls::{hex, sha256};

use crate::bytes_in::with_right_crcs;

const MANIFEST: &str = "manifests/00000000000000000001.json";
const KEYS: &str = "key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";
const NOW: i64 = 1 << 40;
/// An index may name one segment many times.
const SEGMENTS_MAX: usize = 20;

/// The input is a manifest's line, an index's line, and a segment. In the lines, `INDEX` and `SEGMENT` stand for the
/// checksums of those objects, so that the code behind the checksums is reached.
///
/// A backup that can be read can be restored, merged, continued and expired, and its next manifest can be read.
pub(crate) fn objects(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let [manifest, index, segment] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let segment = with_right_crcs(segment, false).to_vec();
    let filled = |line: &[u8]| String::from_utf8_lossy(line).replace("SEGMENT", &hash(&segment));
    let index = filled(index).into_bytes();
    let manifest = filled(manifest).replace("INDEX", &hash(&index));
    let store = Memory { objects: Rc::default(), index, segment };
    let archive = |keys| Archive::new(Box::new(store.clone()), keys);

    store.set(MANIFEST, data.to_vec());
    store.set("latest", data.to_vec());
    drop((at_once(archive(None).latest()), at_once(archive(None).manifest(1))));
    store.set(MANIFEST, with_heading(data, true));
    assert!(
        at_once(archive(Keys::parse(KEYS.as_bytes()).ok()).manifest(1)).is_err(),
        "it is not encrypted"
    );

    store.set(MANIFEST, with_heading(manifest.as_bytes(), false));
    if let Ok(manifest) = at_once(archive(None).manifest(1)) {
        restore(&archive(None), &manifest);
        if let Some(number) = continued(archive(None), &store.segment) {
            at_once(archive(None).manifest(number)).expect("the writer's manifest can be read");
        }
    }
}

fn restore(archive: &Archive, manifest: &Manifest) {
    let limits = [("retention.ms".to_owned(), "1".to_owned())].into();
    for topic in manifest.topics.values() {
        drop((restored_configs(topic, &limits, &BTreeMap::new(), NOW), topic.shortfalls(None)));
    }
    for key in manifest.partition_keys() {
        let mut segments = Segments::new(archive, manifest);
        segments.add(key, 0);
        for segment in
            std::iter::from_fn(|| at_once(segments.read(key))).take(SEGMENTS_MAX).flatten()
        {
            drop(cut(&segment, 5));
        }
    }
}

/// Returns the number of the last manifest that it has written.
fn continued(archive: Archive, batches: &[u8]) -> Option<u64> {
    let sizes = Sizes { index_entries: 2, ..Sizes::default() };
    let mut writer = at_once(Writer::open(archive, None, sizes, 0)).ok()?;
    let before = writer.manifest().topics.len();
    writer.see_topics(
        vec![Topic { name: "\0".to_owned(), id: "\0".to_owned(), ..Topic::default() }],
        NOW,
    );
    assert_eq!(writer.manifest().topics.len(), before + 1, "a new topic replaces none");
    for key in writer.manifest().partition_keys() {
        drop(at_once(writer.merge_step(key)));
        drop(writer.append(key, batches));
        writer.see_log_start(key, 1, 1000, NOW);
        writer.forget_group_offsets(key.generation, NOW);
    }
    at_once(writer.commit(NOW)).ok()?;
    at_once(writer.expire(1000, NOW + 1000)).ok()?;
    at_once(writer.commit(NOW + 1000)).ok()
}

fn hash(bytes: &[u8]) -> String {
    hex(&sha256(bytes))
}

fn with_heading(body: &[u8], encrypted: bool) -> Vec<u8> {
    let sum = hash(format!("{MANIFEST} 1 {encrypted} {}", hash(body)).as_bytes());
    let heading = serde_json::json!({ "version": 1, "encrypted": encrypted, "sha256": sum });
    [heading.to_string().as_bytes(), b"\n", body].concat()
}

/// Each index and each segment that was not written is the one of the input.
#[derive(Clone)]
struct Memory {
    objects: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    index: Vec<u8>,
    segment: Vec<u8>,
}

impl Memory {
    fn set(&self, name: &str, bytes: Vec<u8>) {
        self.objects.borrow_mut().insert(name.to_owned(), bytes);
    }
}

impl Store for Memory {
    fn start(&self, name: &str, action: Action) -> Started {
        let other =
            if name.rsplit('.').next() == Some("log") { &self.segment } else { &self.index };
        Box::pin(std::future::ready(Ok(match action.apply(name, &mut self.objects.borrow_mut()) {
            Outcome::Absent => Outcome::Object(other.clone()),
            outcome => outcome,
        })))
    }
}

/// Only a listing is taken for one, an error code can be printed, and credentials fit into a header.
pub(crate) fn s3(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    assert!(listing(data, "b/").is_none() || text.contains("ListBucketResult"));
    assert!(error_code(data).is_none_or(|code| code.bytes().all(|byte| byte.is_ascii_graphic())));
    assert!(
        Lease::parse(data, flowstone_types::Timestamp(NOW))
            .is_none_or(|lease| !lease.length.is_zero())
    );
    for kind in [ProfileFile::Credentials, ProfileFile::Config] {
        let mut profile = Profile::default();
        if let Ok(Some(key)) =
            profile.read(data, kind, "default").and_then(|()| profile.access_key())
        {
            assert!(!key.id.is_empty() && !key.id.contains(['\r', '\n']));
        }
    }
}
