//! When the certificates of this host's node expire, and whether their renewal has failed. The node's metrics describe the
//! certificates that it serves, whatever its files have.

use super::{Facts, some_of};
use crate::finding::{Finding, State};

const EXPIRES: &str = "flowstone_certificate_ends_timestamp_seconds";
const RENEWAL_FAILED: &str = "flowstone_certificate_renewal_failed";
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
    /// Whether the node cannot use the stores that the listener's configuration names now.
    pub has_failed_renewal: bool,
}

/// The certificates in the text of `/metrics`.
pub fn parse(metrics: &str, now_seconds: i64) -> Vec<Certificate> {
    let certificate = |(listener, expires): (&str, i64)| Certificate {
        listener: listener.to_owned(),
        seconds_left: expires.saturating_sub(now_seconds),
        has_failed_renewal: by_listener(metrics, RENEWAL_FAILED).any(|it| it == (listener, 1)),
    };
    by_listener(metrics, EXPIRES).map(certificate).collect()
}

/// The value of a metric for each listener.
fn by_listener<'a>(metrics: &'a str, name: &str) -> impl Iterator<Item = (&'a str, i64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let (listener, _) = labels.split_once("listener=\"")?.1.split_once('"')?;
        Some((listener, value.parse().ok()?))
    })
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
    let failed = certificates.iter().filter(|it| it.has_failed_renewal);
    let failed: Vec<String> = failed.map(|it| format!("listener {}", it.listener)).collect();
    if !failed.is_empty() {
        let found = format!("the node cannot use the new stores of {}", some_of(&failed));
        let advice = "The node still serves the old certificate, and may not start again. `journalctl -u flowstone -g TLS` has the reason. Correct the file or its permissions, then run `systemctl reload flowstone`.";
        return Some(Finding::new(CHECK, State::Wrong, found, advice));
    }
    if least >= SECONDS_LEFT_MIN {
        let found = format!("the first expires in {} days", least / DAY_SECONDS);
        return Some(Finding::good(CHECK, found));
    }
    let text = |Certificate { listener, seconds_left, .. }: &Certificate| match seconds_left {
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
