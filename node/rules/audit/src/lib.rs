//! The audit log: its lines, the chain of hashes through them, and the check of that chain.
//!
//! A [`Recorder`] makes the lines of a node's log from [`Event`]s. Each line is a JSON object that
//! ends with the SHA-256 hash of the line before. A [`Mark`] is the number and the hash of a line.
//! With a mark, [`Check`] proves that no line up to it is missing or changed. The daemon writes the
//! lines to files ([`FileName`]), and continues the chain after a restart ([`End`]).
//!
//! Pure: no clock, no files.

mod check;
mod commit_runs;
mod copies;
mod event;
mod fields;
mod files;
mod gate;
mod line;
mod recorder;
mod repeats;
mod time;

pub use check::{Check, Found, Wanted, Wrong};
pub use commit_runs::CommitRuns;
pub use copies::{ToCopy, identify};
pub use event::{Action, Change, Event, Who};
pub use fields::{constant, kept, packed, packed_at_least};
pub use files::{End, FileName, TAIL_BYTES, Torn};
pub use gate::{Gate, Summary};
pub use line::{Mark, Misfit, NotAMark};
pub use recorder::Recorder;
pub use time::utc;
