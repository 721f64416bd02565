//! When the certificates of this host's node end. Its metrics tell those that it serves, whatever its files have.

use super::{Facts, some_of};
use crate::finding::{Finding, State};

const METRIC: &str = "flowstone_certificate_ends_timestamp_seconds";
const DAY_SECONDS: i64 = 86_400;
/// The limit of the alert FlowstoneCertificateEnds.
const SECONDS_LEFT_MIN: i64 = 14 * DAY_SECONDS;

/// The certificate of one listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// The name of the listener.
    pub listener: String,
    /// Negative once it has expired.
    pub seconds_left: i64,
}

/// The certificates in the text of `/metrics`.
pub fn parse(metrics: &str, now_seconds: i64) -> Vec<Certificate> {
    let certificate = |line: &str| {
        let (labels, end) = line.strip_prefix(METRIC)?.rsplit_once(' ')?;
        let (listener, _) = labels.split_once("listener=\"")?.1.split_once('"')?;
        let seconds_left = end.parse::<i64>().ok()?.saturating_sub(now_seconds);
        Some(Certificate { listener: listener.to_owned(), seconds_left })
    };
    metrics.lines().filter_map(certificate).collect()
}

/// `None` if the node has no listener with TLS.
pub fn check(facts: &Facts) -> Option<Finding> {
    const CHECK: &str = "certificates";
    let certificates = match facts.certificates.as_ref()? {
        Ok(certificates) => certificates,
        Err(why) => return Some(Finding::unknown(CHECK, why)),
    };
    let Some(least) = certificates.iter().map(|it| it.seconds_left).min() else {
        return Some(Finding::unknown(CHECK, "the node's metrics list no certificate"));
    };
    if least >= SECONDS_LEFT_MIN {
        let found = format!("the first expires in {} days", least / DAY_SECONDS);
        return Some(Finding::good(CHECK, found));
    }
    let text = |Certificate { listener, seconds_left }: &Certificate| match seconds_left {
        ..=0 => format!("listener {listener}: expired"),
        1..DAY_SECONDS => format!("listener {listener}: expires within a day"),
        _ => format!("listener {listener}: expires in {} days", seconds_left / DAY_SECONDS),
    };
    let ending = certificates.iter().filter(|it| it.seconds_left < SECONDS_LEFT_MIN);
    let evidence: Vec<String> = ending.map(text).collect();
    let state = if least <= 0 { State::Wrong } else { State::Warning };
    let advice = "Clients and other nodes refuse an expired certificate. Renew it, then run `systemctl reload flowstone`.";
    Some(Finding::new(CHECK, state, some_of(&evidence), advice))
}
