//! Decides which failed requests to other nodes are logged. Raft retries them many times a second.

use flowstone_links::Address;
use flowstone_types::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Failures that end sooner are not logged: nodes start one after the other, and elections take a moment.
const PASSES_WITHIN: Duration = Duration::from_secs(5);
/// The pause between two warnings about one node.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Why a request was of no use.
pub enum Trouble {
    /// It may pass by itself.
    Failure(String),
    /// The other node refuses this one.
    Refusal(String),
}

/// A line for the log.
#[derive(PartialEq, Eq, Debug)]
pub enum Line {
    /// A warning with this text.
    Warning(String),
    /// The trouble of the last warning is over.
    Over,
}

#[derive(Default)]
struct Peer {
    /// Since when its requests fail, when the last one did, and why.
    failing: Option<(Instant, Instant, String)>,
    warned: Option<Instant>,
    /// Whether the last line about it was a warning.
    is_reported: bool,
}

/// The failures of requests, by address. Only voters and bootstrap servers are asked.
#[derive(Default)]
pub struct Troubles {
    peers: BTreeMap<Address, Peer>,
    warned_of_read: Option<Instant>,
}

impl Troubles {
    /// Notes how a request has ended.
    pub fn note(&mut self, now: Instant, to: &Address, trouble: Option<Trouble>) -> Option<Line> {
        let (text, patience) = match trouble {
            Some(Trouble::Failure(text)) => (text, PASSES_WITHIN),
            Some(Trouble::Refusal(text)) => (text, Duration::ZERO),
            None => {
                let peer = self.peers.get_mut(to)?;
                peer.failing = None;
                return std::mem::take(&mut peer.is_reported).then_some(Line::Over);
            }
        };
        let peer = self.peers.entry(to.clone()).or_default();
        let lasting = peer.failing.take().filter(|(_, last, _)| now.since(*last) < WARN_EVERY);
        let since = lasting.map_or(now, |(since, ..)| since);
        peer.failing = Some((since, now, text.clone()));
        let is_due = now.since(since) >= patience && is_time(&mut peer.warned, now);
        peer.is_reported |= is_due;
        is_due.then_some(Line::Warning(text))
    }

    /// The reasons of all nodes that have failed lately.
    pub fn recent(&self, now: Instant) -> Option<String> {
        let failing = self.peers.values().filter_map(|peer| peer.failing.as_ref());
        let recent = failing.filter(|(_, last, _)| now.since(*last) < WARN_EVERY);
        let texts: Vec<&str> = recent.map(|(.., text)| text.as_str()).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// Whether a failed read for another node is logged now.
    pub fn may_warn_of_read(&mut self, now: Instant) -> bool {
        is_time(&mut self.warned_of_read, now)
    }
}

/// Whether the last warning is long enough ago. If so, this one is the last.
fn is_time(warned: &mut Option<Instant>, now: Instant) -> bool {
    let is_time = warned.is_none_or(|at| now.since(at) >= WARN_EVERY);
    if is_time {
        *warned = Some(now);
    }
    is_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failures_are_logged_for_each_node_at_a_limited_rate() {
        let at = |seconds| Instant(1).after(Duration::from_secs(seconds));
        let node = |host: &str| Address { host: host.to_owned(), port: 9093 };
        let mut troubles = Troubles::default();
        let failure = || Some(Trouble::Failure("no route".to_owned()));
        let logged = (0..40).filter(|n| troubles.note(at(*n), &node("a"), failure()).is_some());
        assert_eq!(logged.collect::<Vec<_>>(), [5, 35]);
        let refusal = Some(Trouble::Refusal("other cluster".to_owned()));
        let warning = Line::Warning("other cluster".to_owned());
        assert_eq!(troubles.note(at(40), &node("b"), refusal), Some(warning));
        assert_eq!(troubles.recent(at(40)).as_deref(), Some("no route; other cluster"));
        assert_eq!(troubles.note(at(41), &node("a"), None), Some(Line::Over));
        assert_eq!(troubles.note(at(42), &node("a"), None), None);
        assert_eq!(troubles.recent(at(70)), None);
    }
}
