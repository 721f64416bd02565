//! Appends the frames of a group to the journal, at the position and in the order that its books decide.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::journal::Stamp;
use flowstone_log::journal::books::{Append, Outcome, Part, Placing};
use flowstone_runtime::turn_began;

use super::frames::{frame, framed_size, split};
use super::{Journal, Piece, passes};

impl Journal {
    /// Whether the journal takes these pieces. If so, [`Journal::place`] must follow. One task at a
    /// time may call this.
    pub fn admit(self: &Rc<Self>, pieces: &[Piece]) -> bool {
        let parts = pieces.iter().map(|Piece { log, run, missing, .. }| Part {
            id: log.id,
            log,
            segment: run.segment,
            end: run.next,
            missing: *missing,
        });
        self.change(|books| books.admit(framed_size(pieces), parts, turn_began()))
    }

    /// Waits for the position of the admitted pieces. `None` if an earlier append has failed meanwhile.
    pub async fn place(self: &Rc<Self>) -> Option<Append> {
        loop {
            match self.change(super::Books::place) {
                Placing::Write(append) => return Some(append),
                Placing::Refused => return None,
                Placing::Wait => self.changed.notified().await,
            }
        }
    }

    /// Writes the frames of an append. [`Journal::finish`] must follow.
    pub async fn write(&self, append: &Append, pieces: &[Piece]) -> io::Result<()> {
        let mut parts = Vec::with_capacity(pieces.len() + 1);
        for (number, pieces) in (append.stamp.number..).zip(split(pieces)) {
            let stamp = Stamp { number, ..append.stamp };
            frame(pieces, stamp, &mut self.frame_buffer.borrow_mut(), &mut parts);
        }
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        assert_eq!(bytes as u64, append.size.bytes, "the frames have the size that was admitted");
        let file = self.file(append.file).expect("a journal closes after its logs");
        file.write_at(parts, append.position).await
    }

    /// Ends an append, after waiting for all earlier ones. Returns whether a replay would find its pieces.
    pub async fn finish(
        self: &Rc<Self>,
        append: &Append,
        written: io::Result<()>,
    ) -> io::Result<bool> {
        let outcome = match &written {
            Ok(()) => Outcome::Durable,
            Err(error) if passes(error) => Outcome::Refused,
            Err(_) => Outcome::Failed,
        };
        loop {
            if let Some(is_durable) = self.change(|books| books.end_append(append, outcome)) {
                self.changed.notify_all();
                return written.map(|()| is_durable);
            }
            self.changed.notified().await;
        }
    }
}
