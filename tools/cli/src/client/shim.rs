//! The event loop of a mirror's commands.

/// The network of a mirror.
pub type Polled = super::Sockets;

/// Runs the futures of a mirror.
pub struct Events;

impl Events {
    /// Runs a future to its end.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let Self = self;
        super::block_on(future)
    }
}
