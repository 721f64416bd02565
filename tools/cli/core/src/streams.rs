//! Standard output and standard error, whose reader may leave early, as `head` does.
//!
//! Invariant: that changes neither what a command does nor its exit status. The rest of the text is dropped.

use std::io::{self, ErrorKind, Write};

/// Replaces the standard macro in the command. That one panics if the write fails.
#[macro_export]
macro_rules! eprint {
    ($($argument:tt)*) => { $crate::streams::tell(format_args!($($argument)*)) };
}

/// Replaces the standard macro in the command. That one panics if the write fails.
#[macro_export]
macro_rules! eprintln {
    () => { $crate::eprint!("\n") };
    ($($argument:tt)*) => { $crate::eprint!("{}\n", format_args!($($argument)*)) };
}

/// Writes to standard error. There is no other place to report its failure.
pub fn tell(text: std::fmt::Arguments<'_>) {
    drop(io::stderr().write_fmt(text));
}

/// Standard output for a command that has a result besides its text.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout()
            .write(bytes)
            .or_else(|why| if is_gone(&why) { Ok(bytes.len()) } else { Err(why) })
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().or_else(|why| if is_gone(&why) { Ok(()) } else { Err(why) })
    }
}

/// Whether a write has failed because its reader has left.
pub fn is_gone(error: &io::Error) -> bool {
    error.kind() == ErrorKind::BrokenPipe
}
