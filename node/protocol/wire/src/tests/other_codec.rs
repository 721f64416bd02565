//! kafka-protocol shares no code with our codec. It reads what we write, and writes the same bytes again.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestKind, ResponseKind};

use super::{Version, random};
use crate::Api;

#[test]
fn requests_are_kafka_protocols() {
    compare(Version::requests());
}

#[test]
fn responses_are_kafka_protocols() {
    compare(Version::responses());
}

fn compare(versions: impl Iterator<Item = Version>) {
    let mut random = random();
    let mut compared = 0;
    for version in versions {
        let Version { api, number, is_request, .. } = version;
        // kafka-protocol has only the responses of these two versions.
        let is_missing =
            is_request && number == 10 && matches!(api, Api::OffsetCommit | Api::OffsetFetch);
        let key = ApiKey::try_from(api as i16)
            .ok()
            .filter(|key| number <= key.valid_versions().max && !is_missing);
        compared += usize::from(key.is_some());
        for _ in 0..100 {
            let frame = Bytes::from(version.frame(&mut random));
            assert!((version.decodes)(number, frame.clone()), "{api:?} {number}: {frame:?}");
            let Some(key) = key else { continue };
            let body = frame.slice(version.header.len()..);
            let mut rest = body.clone();
            let mut again = BytesMut::new();
            let result = if is_request {
                RequestKind::decode(key, &mut rest, number)
                    .and_then(|it| it.encode(&mut again, number))
            } else {
                ResponseKind::decode(key, &mut rest, number)
                    .and_then(|it| it.encode(&mut again, number))
            };
            assert_eq!(again, body, "{api:?} {number}: {result:?}");
            assert_eq!(api.request_header_version(number), key.request_header_version(number));
            assert_eq!(api.response_header_version(number), key.response_header_version(number));
        }
    }
    assert!(compared > 250, "only {compared} versions were compared");
}
