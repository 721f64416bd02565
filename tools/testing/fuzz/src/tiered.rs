//! What tiered storage reads from its store: names, manifests, and the chunks of segments and indexes.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use flowstone_segments::{Decoder, Keyring, Manifest, RsaKeyPair, names};

static KEYRING: LazyLock<Keyring> = LazyLock::new(|| {
    let key = include_bytes!("../../../../node/protocol/segments/tests/golden/private.pem");
    Keyring::new([("first".to_owned(), RsaKeyPair::parse(key, None).unwrap())].into(), None)
        .unwrap()
});

/// The input is a line with a name or a manifest, and then an object.
///
/// A name or a manifest that is read can be written and read as the same. A chunk has the size that its manifest states.
pub(crate) fn objects(data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let [line, object] = [(); 2].map(|()| parts.next().unwrap_or_default());
    let name = String::from_utf8_lossy(line);
    if let Some((topic, partition, object)) = names::parse_key(&name) {
        assert_eq!(object.key(&names::partition_prefix(topic, partition)), name);
    }
    let Ok(manifest) = Manifest::parse(line) else { return };
    assert_eq!(Manifest::parse(&manifest.to_json("t")).as_ref(), Ok(&manifest));
    let Ok(decoder) = Decoder::new(&manifest, &KEYRING) else { return };
    let stored = |range: &Range<u64>| {
        Bytes::copy_from_slice(
            object.get(range.start as usize..range.end as usize).unwrap_or(object),
        )
    };
    let size = manifest.chunks.segment_bytes();
    for start in [0, size / 2, size.saturating_sub(1), size] {
        let span = manifest.chunks.span(start..start + 1);
        assert!(span.stored.end <= manifest.chunks.stored_bytes());
        if let Ok(bytes) = decoder.decode(&span, stored(&span.stored)) {
            assert_eq!(bytes.len() as u64, span.segment.end - span.segment.start);
        }
    }
    for range in manifest.indexes.all() {
        assert!(decoder.index(range, stored(range)).unwrap_or_default().len() <= object.len());
    }
}
