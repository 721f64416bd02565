//! A panic ends the process. A broker that is partly dead is worse than none.
//!
//! A program asks for that on all its threads. In a test, it holds only for the runtime's own threads.

use std::cell::Cell;
use std::panic;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

/// The exit status of a Rust program whose `main` panicked.
const STATUS: i32 = 101;

static ARE_ALL_OURS: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_OURS: Cell<bool> = const { Cell::new(false) };
}

/// Makes a panic on any thread print its message and end the process with status 101. An optimised program has no
/// unwinding code, and would otherwise end with SIGABRT and a core dump.
pub fn end_on_any_panic() {
    install_hook();
    ARE_ALL_OURS.store(true, Relaxed);
}

/// Makes panics of this thread end the process at once, in the panic hook, before anything unwinds. If another
/// hook was installed since, the process ends when this value is dropped.
pub(crate) struct EndOnPanic(());

impl EndOnPanic {
    pub(crate) fn on_this_thread() -> Self {
        install_hook();
        IS_OURS.set(true);
        Self(())
    }
}

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        IS_OURS.set(false);
        if thread::panicking() {
            end("panicked");
        }
    }
}

fn install_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            before(panic);
            if ARE_ALL_OURS.load(Relaxed) || IS_OURS.get() {
                end(&panic.to_string());
            }
        }));
    });
}

/// Writes directly to the descriptor, because a captured standard error would be lost with the process.
fn end(what: &str) -> ! {
    let thread = thread::current();
    let name = thread.name().unwrap_or("unnamed");
    let line = format!("flowstone: thread '{name}' {what}\nthe process ends (status {STATUS})\n");
    let _ = rustix::io::write(std::io::stderr(), line.as_bytes());
    // SAFETY: ends the process without running destructors or exit handlers, because a bug may have left a
    // broken state.
    unsafe { libc::_exit(STATUS) }
}
