//! Access keys, and when they are renewed.

use std::time::Duration;

use flowstone_types::Timestamp;

use crate::xml;

/// Credentials are renewed this long before they expire. An instance has its new ones by then.
const RENEWED_BEFORE: Duration = Duration::from_mins(4);
/// The shortest and the longest time until a server is asked for new credentials.
const RENEWED_AFTER: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(15));

/// An access key. It has no `Debug`, so that no log shows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token of temporary credentials.
    pub token: Option<String>,
}

/// Credentials, and the time for which they are used.
pub struct Lease {
    /// The credentials.
    pub credentials: Credentials,
    /// The time until new ones are requested.
    pub length: Duration,
}

impl Lease {
    /// Reads the XML of STS, or the JSON of a container's or an instance's endpoint.
    pub fn parse(body: &[u8], now: Timestamp) -> Option<Self> {
        let json = serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default();
        let document = xml::parse(body);
        let node = document
            .as_ref()
            .and_then(|it| it.descendants().find(|node| node.has_tag_name("Credentials")));
        let value = |name: &str| {
            Some(json[name].as_str().or_else(|| xml::text(node?, name))?.trim().to_owned())
        };
        let token = value("Token").or_else(|| value("SessionToken"));
        let credentials =
            Credentials { id: value("AccessKeyId")?, secret: value("SecretAccessKey")?, token };
        let end = value("Expiration").and_then(|it| xml::time(&it)).map_or(i64::MAX, |it| it.0);
        let left = Duration::from_millis(end.saturating_sub(now.0).max(0) as u64);
        let length = left.saturating_sub(RENEWED_BEFORE).max(left / 2);
        Some(Self { credentials, length: length.clamp(RENEWED_AFTER.0, RENEWED_AFTER.1) })
    }
}
