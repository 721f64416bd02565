//! Makes the lines of a node's audit log.

use crate::event::Event;
use crate::fields::Fields;
use crate::files::Torn;
use crate::gate::Summary;
use crate::line::{self, Mark};
use crate::repeats::{Again, Repeats};
use crate::time::utc;
use flowstone_types::Timestamp;
use std::collections::VecDeque;

/// The same login or denial has one line in this time.
pub(crate) const REPEAT_MS: i64 = 60_000;

/// Makes the lines, each with the hash of the one before.
pub struct Recorder {
    node: i32,
    last: Mark,
    /// Logins and denials.
    repeats: Repeats,
    /// Access to data.
    accesses: Repeats,
    /// Events that came again, and have no line yet that says so.
    again: VecDeque<Again>,
}

impl Recorder {
    /// Continues the log of a node behind `last`. The same access to data has one line in `access_ms`.
    pub fn new(node: i32, last: Mark, access_ms: i64) -> Self {
        let repeats = Repeats::new(REPEAT_MS);
        let accesses = Repeats::new(access_ms);
        Self { node, last, repeats, accesses, again: VecDeque::new() }
    }

    /// The last line.
    pub fn last(&self) -> Mark {
        self.last
    }

    /// Adds a line for an event, unless the same event had one lately.
    pub fn event(&mut self, time: Timestamp, event: &Event, lines: &mut Vec<u8>) {
        let fields = event.fields();
        let number = self.last.number + 1;
        let is_new = match event {
            Event::Change(..) => true,
            Event::Access(..) => {
                self.accesses.turn(time.0);
                self.accesses.is_new(&fields, number)
            }
            Event::Login(..) | Event::LoginFailed(..) | Event::Denied(..) => {
                self.again.extend(self.repeats.turn(time.0));
                self.repeats.is_new(&fields, number)
            }
        };
        if is_new {
            self.line(time, &fields, lines);
        }
    }

    /// Takes what the gate has counted instead of passing it on.
    pub fn summary(&mut self, time: Timestamp, summary: &Summary, lines: &mut Vec<u8>) {
        match summary {
            Summary::Repeated { fields, count } => {
                self.again.extend(self.repeats.turn(time.0));
                if self.repeats.is_new_among(*count, fields, self.last.number + 1) {
                    self.line(time, fields, lines);
                }
            }
            Summary::Suppressed { fields } => self.line(time, fields, lines),
        }
    }

    /// Adds lines that say how often events came again: at most `count`. Returns whether there are more.
    pub fn repeated(&mut self, time: Timestamp, count: usize, lines: &mut Vec<u8>) -> bool {
        self.again.extend(self.repeats.turn(time.0));
        for _ in 0..count {
            let Some(Again { line, count }) = self.again.pop_front() else { return false };
            let fields = Fields::new("repeated").number("line", line).number("count", count);
            self.line(time, &fields.done(), lines);
        }
        !self.again.is_empty()
    }

    /// No event follows. What came again has its lines next.
    pub fn end(&mut self) {
        self.again.extend(self.repeats.end());
    }

    /// The node has started. `torn` is what it has found behind the last line.
    pub fn started(&mut self, time: Timestamp, torn: Option<&Torn>, lines: &mut Vec<u8>) {
        if let Some(torn) = torn {
            let fields = Fields::new(Torn::EVENT).number("bytes", torn.bytes);
            self.line(time, &fields.text("hash", &flowstone_tls::hex(&torn.hash)).done(), lines);
        }
        self.line(time, &Fields::new("start").done(), lines);
    }

    /// The node stops in order.
    pub fn stopped(&mut self, time: Timestamp, lines: &mut Vec<u8>) {
        self.line(time, &Fields::new("stop").done(), lines);
    }

    /// So many events had no room since this time, and have no line. `principals` has some of their principals.
    pub fn lost(
        &mut self,
        time: Timestamp,
        count: u64,
        since: Timestamp,
        principals: &str,
        lines: &mut Vec<u8>,
    ) {
        let fields = Fields::new("lost").number("count", count).text("since", &utc(since));
        let fields = fields.text("principals", principals);
        self.line(time, &fields.done(), lines);
    }

    /// The node removes the files with the lines up to this number.
    pub fn removed(&mut self, time: Timestamp, through: u64, lines: &mut Vec<u8>) {
        self.line(time, &Fields::new("removed").number("through", through).done(), lines);
    }

    fn line(&mut self, time: Timestamp, fields: &str, lines: &mut Vec<u8>) {
        let fields = format!("\"time\":\"{}\",\"node\":{},{fields}", utc(time), self.node);
        self.last = line::write(self.last, &fields, lines);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Action, Change, Who};
    use flowstone_types::{AclOperation, AclResource};

    fn who() -> Who {
        Who { principal: "User:shop".into(), address: [10, 0, 0, 7].into(), listener: "APPS" }
    }

    fn written(add: impl FnOnce(&mut Recorder, &mut Vec<u8>)) -> String {
        let mut recorder = Recorder::new(1, Mark::default(), 3_600_000);
        let mut lines = Vec::new();
        add(&mut recorder, &mut lines);
        String::from_utf8(lines).unwrap()
    }

    #[test]
    fn a_denial_says_who_wanted_what_from_where() {
        let action = Action {
            api: "Fetch",
            operation: AclOperation::Read,
            resource: AclResource::Topic,
            name: "orders".to_owned(),
        };
        let lines = written(|recorder, lines| {
            let denied = Event::Denied(who(), action);
            for ms in [0, 1, 59_999] {
                recorder.event(Timestamp(ms), &denied, lines);
                assert!(!recorder.repeated(Timestamp(ms), 9, lines));
            }
            recorder.event(Timestamp(60_000), &denied, lines);
            recorder.event(Timestamp(60_000), &denied, lines);
            recorder.end();
            assert!(recorder.repeated(Timestamp(60_001), 1, lines));
            assert!(!recorder.repeated(Timestamp(60_001), 1, lines));
        });
        let lines: Vec<&str> = lines.lines().collect();
        let want = "{\"number\":1,\"time\":\"1970-01-01T00:00:00.000Z\",\"node\":1,\"event\":\"denied\",\
                    \"principal\":\"User:shop\",\"address\":\"10.0.0.7\",\"listener\":\"APPS\",\"api\":\"Fetch\",\
                    \"operation\":\"READ\",\"resource\":\"TOPIC\",\"name\":\"orders\",\"previous\":\"";
        assert!(lines[0].starts_with(want), "{}", lines[0]);
        assert!(lines[1].contains(",\"event\":\"denied\","), "{}", lines[1]);
        assert!(
            lines[2].contains(",\"event\":\"repeated\",\"line\":1,\"count\":2,"),
            "{}",
            lines[2]
        );
        assert!(
            lines[3].contains(",\"event\":\"repeated\",\"line\":2,\"count\":1,"),
            "{}",
            lines[3]
        );
        assert_eq!(lines.len(), 4);
    }

    #[test]
    fn each_change_has_a_line() {
        let change = Change { resource: "TOPIC", name: "a".to_owned(), ..Change::default() };
        let event = Event::Change(who(), "DeleteTopics", "admin".to_owned(), change);
        let lines = written(|recorder, lines| {
            recorder.event(Timestamp(0), &event, lines);
            recorder.event(Timestamp(0), &event, lines);
        });
        assert_eq!(lines.lines().count(), 2);
        assert!(!lines.contains("error") && lines.contains("\"client_id\":\"admin\""), "{lines}");
    }
}
