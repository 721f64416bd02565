//! Keeps a failure that repeats from filling the log. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_types::Instant;

/// The same warning is logged once in this time.
const REPEATED_AFTER: Duration = Duration::from_mins(1);
/// Different warnings in that time. Further warnings are left out.
const WARNINGS_MAX: usize = 100;

/// When each subject was last logged.
#[derive(Default, Debug)]
pub(crate) struct RecentWarnings(BTreeMap<String, Instant>);

impl RecentWarnings {
    /// Whether a line about this subject is due. It then counts as logged.
    pub fn is_due(&mut self, subject: String, now: Instant) -> bool {
        self.0.retain(|_, at| now.since(*at) < REPEATED_AFTER);
        let is_due = self.0.len() < WARNINGS_MAX && !self.0.contains_key(&subject);
        if is_due {
            self.0.insert(subject, now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minute_has_each_warning_once_and_a_limited_number() {
        let mut recent = RecentWarnings::default();
        let mut due = |now| (0..1000).filter(|it| recent.is_due(it.to_string(), now)).count();
        let times = [0, 59, 60].map(|seconds| Instant(0).after(Duration::from_secs(seconds)));
        assert_eq!(times.map(&mut due), [WARNINGS_MAX, 0, WARNINGS_MAX]);
    }
}
