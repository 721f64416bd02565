use super::*;
use crate::Overrides;
use crate::loading::tests::load;

const ON: &str = "remote.log.storage.system.enable=true\n";

const OF_KAFKA: &str = "\
remote.log.metadata.manager.class.name=org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager
remote.log.metadata.manager.listener.name=PLAINTEXT
rlmm.config.remote.log.metadata.topic.replication.factor=1
remote.log.storage.manager.class.path=/plugins/core/*:/plugins/s3/*
remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager
remote.log.storage.manager.impl.prefix=rsm.config.
rsm.config.chunk.size=4194304
rsm.config.compression.enabled=true
rsm.config.fetch.chunk.cache.class=io.aiven.kafka.tieredstorage.fetch.cache.DiskChunkCache
rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.s3.S3Storage
rsm.config.storage.s3.bucket.name=history
rsm.config.storage.s3.region=eu-north-1
rsm.config.storage.key.prefix=ignored/
rsm.config.storage.aws.access.key.id=hunter1
rsm.config.storage.aws.secret.access.key=${env:PASSWORD}
rsm.config.encryption.enabled=true
rsm.config.encryption.key.pair.id=a
rsm.config.encryption.key.pairs=a
rsm.config.encryption.key.pairs.a.public.key.file=/a.pub
rsm.config.encryption.key.pairs.a.private.key.file=/a.key
";

#[test]
fn a_file_for_the_plugin_is_read_with_any_prefix_and_shows_no_secret() {
    for prefix in [PREFIX, "remote.log.storage."] {
        let loaded = load(&[ON, &OF_KAFKA.replace(PREFIX, prefix)].concat()).unwrap();
        let shown = format!("{loaded:?} {:?}", loaded.config.describe_broker());
        assert!(!shown.contains("hunter"));
        let warnings = loaded.warnings.concat();
        assert!(
            warnings.contains("storage.key.prefix") && !warnings.contains("bucket"),
            "{warnings}"
        );
        let tiered = loaded.config.tiered.unwrap();
        assert_eq!(tiered.backend, Backend::Bucket("history".into()));
        assert_eq!(tiered.access_key.unwrap().secret, "hunter2");
        assert_eq!(
            (tiered.plugin.prefix.as_str(), tiered.key_pairs[0].private.as_str()),
            ("", "/a.key")
        );
    }
}

#[test]
fn the_plugins_keys_are_not_checked_while_tiered_storage_is_off() {
    let loaded = load("rsm.config.chunk.size=large\nlog.local.retention.ms=-1").unwrap();
    assert_eq!(loaded.config.tiered, None);
    assert!(loaded.warnings.concat().contains("rsm.config.chunk.size (remote storage is off)"));
}

#[test]
fn a_store_that_cannot_work_is_refused() {
    let with = |lines: &str| load(&format!("{ON}rsm.config.storage.root=/data2\n{lines}"));
    assert_eq!(
        with("").unwrap().config.tiered.unwrap().backend,
        Backend::Directory("/data2".into())
    );
    for (lines, why) in [
        ("rsm.config.storage.root=", "needs one store"),
        ("rsm.config.storage.s3.bucket.name=b", "needs one store"),
        ("rsm.config.storage.root=\nrsm.config.storage.s3.bucket.name=b", "endpoint.url"),
        ("rsm.config.storage.root=/data/old", "outside of log.dirs"),
        (
            "rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.gcs.GcsStorage",
            "GCS",
        ),
        ("rsm.config.segment.format=iceberg", "Iceberg"),
        ("remote.log.storage.manager.class.name=com.acme.Tapes", "Java classes"),
        ("rsm.config.chunk.size=0", "server.properties:11: Invalid value 0"),
        ("rsm.config.storage.aws.access.key.id=a", "set both"),
        ("rsm.config.encryption.enable=true", "did you mean"),
        ("rsm.config.storage.encryption.enabled=true", "did you mean"),
        ("flowstone.tiered.s3.sse=AES256\nflowstone.tiered.s3.sse.kms.key.id=k", "not AES256"),
        ("rsm.config.encryption.enabled=true", "key.pair.id"),
        ("rsm.config.chunk.size=1rsm.config.storage.aws.secret.access.key=a", "missing line end"),
        ("log.local.retention.ms=-1", "must not be -1 as log.retention.ms"),
    ] {
        let refused = with(lines).unwrap_err().to_string();
        assert!(refused.contains(why), "{lines}: {refused}");
    }
}

fn tiered_topic(configs: &str) -> Overrides {
    let pairs = configs.split(' ').filter_map(|pair| pair.split_once('='));
    pairs
        .chain([(TopicTiering::KEY, "true")])
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

#[test]
fn a_tiered_topic_is_checked_as_in_kafka() {
    let config = load("").unwrap().config;
    for (configs, why) in [
        ("cleanup.policy= local.retention.bytes=-1", ""),
        (
            "retention.ms=5 local.retention.ms=5 remote.copy.lag.ms=5 remote.log.copy.disable=true",
            "",
        ),
        ("cleanup.policy=compact,delete", "only supports"),
        ("local.retention.ms=-1", "must not be -1 as retention.ms value is set as 604800000."),
        (
            "retention.bytes=0 local.retention.bytes=1",
            "more than retention.bytes property value: 0",
        ),
        ("retention.ms=5 remote.copy.lag.ms=6", "exceed local.retention.ms (effective value: 5)"),
        ("local.retention.bytes=5 remote.log.copy.disable=true", "identical"),
    ] {
        let mut set = tiered_topic(configs);
        let refused = config.check_topic(&set).err().unwrap_or_default();
        assert!(
            refused.contains(why) && refused.is_empty() == why.is_empty(),
            "{configs}: {refused}"
        );
        set.remove(TopicTiering::KEY);
        assert_eq!(config.check_topic(&set), Ok(()));
    }
}

#[test]
fn local_retention_and_lag_fall_back_as_in_kafka() {
    let config = load("log.local.retention.bytes=9\nlog.retention.ms=7").unwrap().config;
    let values = |configs| {
        let it = config.topic(Some(&tiered_topic(configs))).tiering().unwrap();
        [it.local_retention_ms, it.local_retention_bytes, it.copy_lag_ms, it.copy_lag_bytes]
    };
    assert_eq!(values(""), [7, 9, 0, 9]);
    assert_eq!(values("remote.copy.lag.ms=-1 local.retention.bytes=-2"), [7, -1, 7, -1]);
    assert_eq!(values("remote.log.copy.disable=true"), [7, -1, 0, -1]);
    assert_eq!(config.topic(None).tiering(), None);
}
