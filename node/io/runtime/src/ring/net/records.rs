//! Chooses how records are sent: spliced to a peer on this host, by `SEND_ZC` to any other, or copied where that is cheaper.

use std::cell::Cell;
use std::fmt::Display;
use std::io;
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use flowstone_types::Instant;
use tracing::warn;

use super::{Connection, is_on_this_host, send_zc, splice};
use crate::memory::is_zero_copy;
use crate::net::Sent;
use crate::ring::now;
use crate::ring::parts::bytes_of;

/// Fewer consecutive bytes than this are copied, because the system calls for zero-copy would cost
/// more than the copy.
const STRETCH_BYTES_MIN: usize = 32 << 10;
/// Parts are also copied if they are smaller than this on average, because the kernel has work for
/// each part and for each of its pages.
const PART_BYTES_MIN: usize = 8 << 10;

/// How long records are copied after the kernel has refused a splice or `SEND_ZC`.
const PAUSE: Duration = Duration::from_mins(1);

impl Connection {
    pub(crate) async fn send_records(&self, parts: Vec<Bytes>) -> io::Result<Sent> {
        let bytes = bytes_of(&parts);
        if bytes >= STRETCH_BYTES_MIN && is_zero_copy() && !self.0.is_shut.get() {
            if is_on_this_host(self.0.peer, self.0.local) {
                if let Some(splicing) = splice::Splicing::begin(&self.0, &parts) {
                    return Box::pin(splicing.send(parts)).await;
                }
            } else if send_zc::is_worthwhile(&self.0, &parts) {
                return Box::pin(send_zc::send(&self.0, parts)).await;
            }
        }
        self.send(parts).await.map(|()| Sent::copy(bytes))
    }
}

/// Whether these parts are large enough that sending them without a copy is cheaper.
pub(super) fn are_large(parts: &[Bytes]) -> bool {
    let bytes = bytes_of(parts);
    bytes >= STRETCH_BYTES_MIN && bytes / parts.len() >= PART_BYTES_MIN
}

/// The time until which a zero-copy method is not tried again, after the kernel has refused it.
#[derive(Default)]
pub(super) struct Pause(Cell<Option<Instant>>);

impl Pause {
    pub(super) fn begin(&self) {
        self.0.set(Some(now().after(PAUSE)));
    }

    pub(super) fn is_over(&self) -> bool {
        self.0.get().is_none_or(|until| until <= now())
    }
}

/// Logs that the kernel refuses `what`, once for the process.
pub(super) fn tell_refusal(once: &Once, what: &str, error: impl Display, remedy: &str) {
    once.call_once(|| {
        warn!(%error, "fetch responses are copied, because the kernel refuses {what}. {remedy}");
    });
}
