//! The keys of Aiven's tiered storage plugin, which is built in.
//!
//! Separate from the server keys because, as in Kafka, their prefix can be chosen, they count only while tiered storage is
//! on, and `DescribeConfigs` does not show them.

use super::{
    ANY, Fallback, Key, Kind, List, Range, Treatment, Updates, Value, at_least, between, fallback,
    other_keys, typed_keys,
};
use alloc::string::String;

typed_keys! {
    /// The keys of the store that have an effect and are not secret.
    PluginSettings, SETTINGS;
    "rsm.config.storage.backend.class" backend_class: Option<String> = none, ANY, ReadOnly,
        "The plugin's class for S3 or for a file system; needed only if both a bucket and a directory are set.";
    "rsm.config.storage.root" root: Option<String> = none, ANY, ReadOnly,
        "Directory of the store, which all brokers share.";
    "rsm.config.storage.s3.bucket.name" bucket: Option<String> = none, ANY, ReadOnly,
        "Bucket of the store.";
    "rsm.config.storage.s3.endpoint.url" endpoint: Option<String> = none, ANY, ReadOnly,
        "URL of the S3 server; Amazon's for the region where not set.";
    "rsm.config.storage.s3.region" region: Option<String> = none, ANY, ReadOnly,
        "Region of the bucket; us-east-1 where only the endpoint is set.";
    "rsm.config.storage.s3.path.style.access.enabled" path_style: Option<bool> = none, ANY, ReadOnly,
        "Whether the bucket is named in the path instead of the host; by default, it is if the endpoint is set.";
    "rsm.config.storage.s3.storage.class" storage_class: String = "STANDARD", ANY, ReadOnly,
        "Storage class of new objects.";
    "rsm.config.storage.s3.multipart.upload.part.size" part_bytes: i32 = "16777216", at_least(5_242_880), ReadOnly,
        "A larger segment is uploaded in parts of so many bytes.";
    "rsm.config.storage.s3.api.call.timeout" call_timeout_ms: Option<i64> = none, at_least(1), ReadOnly,
        "Milliseconds after which a call to the store is given up.";
    "rsm.config.storage.s3.api.call.attempt.timeout" attempt_timeout_ms: Option<i64> = none, at_least(1), ReadOnly,
        "Milliseconds without progress after which a call to the store is tried again.";
    "rsm.config.storage.aws.credentials.file" credentials_file: Option<String> = none, ANY, ReadOnly,
        "File with the credentials; it may be replaced while the broker runs.";
    "rsm.config.storage.aws.credentials.provider.class" credentials_class: Option<String> = none, ANY, ReadOnly,
        "Class of the AWS SDK that names the only source of the credentials; all are tried where not set.";
    "rsm.config.key.prefix" prefix: String = "", ANY, ReadOnly,
        "Start of the name of each object, such as plant/.";
    "rsm.config.chunk.size" chunk_bytes: i32 = "262144", between(1, 1_073_741_823), ReadOnly,
        "Bytes of a segment that are compressed or encrypted together, and are then read together.";
    "rsm.config.upload.rate.limit.bytes.per.second" upload_bytes_per_second: Option<i32> =
        none, between(1_048_576, 1_000_000_000), ReadOnly,
        "Most bytes a second that a broker uploads, besides remote.log.manager.copy.max.bytes.per.second.";
    "rsm.config.compression.enabled" compresses: bool = "false", ANY, ReadOnly,
        "Whether new segments are compressed with zstd.";
    "rsm.config.compression.heuristic.enabled" skips_compressed: bool = "false", ANY, ReadOnly,
        "Whether a segment whose first batch is compressed is uploaded as it is.";
    "rsm.config.encryption.enabled" encrypts: bool = "false", ANY, ReadOnly,
        "Whether new segments and their indexes are encrypted.";
    "rsm.config.encryption.key.pair.id" key_pair_id: Option<String> = none, ANY, ReadOnly,
        "Id of the RSA key pair for new segments.";
    "rsm.config.encryption.key.pairs" key_pair_ids: List = "", ANY, ReadOnly,
        "Ids of all key pairs. Each has its PEM files in this key followed by .ID.public.key.file and .ID.private.key.file.";
    "rsm.config.segment.format" segment_format: String = "kafka", Range::OneOfIgnoringCase(&["kafka", "iceberg"]), ReadOnly,
        "Format of the objects; iceberg is refused.";
}

other_keys! {
    /// The secrets, and the keys without an effect.
    OTHERS;
    Treatment::Used => {
        "rsm.config.storage.aws.access.key.id" Password = none, ANY, ReadOnly,
            "Id of the access key for the bucket.";
        "rsm.config.storage.aws.secret.access.key" Password = none, ANY, ReadOnly,
            "Secret of the access key.";
        "rsm.config.storage.aws.session.token" Password = none, ANY, ReadOnly,
            "Token of a temporary access key.";
    }
    Treatment::NotNeeded("the store's certificate is always checked, see flowstone.tiered.s3.ca.location") => {
        "rsm.config.storage.aws.certificate.check.enabled" Boolean = "true", ANY, ReadOnly,
            "Whether the certificate of the S3 server is checked.";
    }
}
