//! Cuts frames out of what one connection receives. A frame is a length, followed by that many bytes.
//!
//! Small frames are cut out of one receive, several at a time. A large frame gets a buffer that
//! grows as its bytes arrive, so a length prefix alone allocates nothing. If memory is short, a
//! slowly arriving frame is *parked* (`parking.rs`): it is received into the shard's temporary
//! *spill file* instead.
//!
//! Invariant: all memory that a connection holds beyond one page counts in a memory pool.

use super::partial_frames::{Arrival, ArrivingFrame, ArrivingMemory};
use super::shares::HEAD_BYTES;
use super::spill::{Spill, Spilled};
use bytes::{Buf, Bytes};
use flowstone_base::budget::{Budget, Growing, Held};
use flowstone_runtime::Buffer;
use flowstone_transport::Stream;
use flowstone_wire as wire;
use flowstone_wire::frame::{PREFIX_LEN, body_len, check_api_limit};
use std::io;
use std::rc::Rc;
use thiserror::Error;

/// Buffer size of a receive that has to wait for its first byte: a page.
const RECEIVE_BYTES_MIN: usize = 4 * 1024;
/// Largest buffer of a receive whose bytes are already there. It holds several requests with
/// batches of 16 to 64 KiB, as busy clients send them. Each request is cut out without a copy.
const RECEIVE_BYTES_MAX: usize = 256 * 1024;

/// After a buffer was filled, the next one is larger by this factor.
const GROWTH: usize = 4;
/// Smallest buffer of a large frame once its first bytes have come. Most such frames fit.
const LARGE_BYTES_MIN: usize = 1024 * 1024;

/// A parked frame is written to the spill file in pieces of this size. No memory pool counts such a
/// piece.
const PARKED_BYTES_MIN: usize = 8 * 1024;
/// The size of one receive for a parked frame, while unread bytes wait in the socket.
const PARKED_BYTES_MAX: usize = 64 * 1024;

/// The first bytes of a request, which hold the API key. The size limit of the API is known after them.
const API_KEY_BYTES: usize = 2;

/// Why a connection has no more frames.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The peer closed the connection between frames: the normal end.
    #[error("closed by the peer")]
    Closed,
    /// The peer or the network failed in the middle of a frame.
    #[error("connection lost: {0}")]
    Lost(#[from] io::Error),
    /// The length is not valid for a request.
    #[error(transparent)]
    Length(#[from] wire::frame::FrameError),
}

/// Cuts frames out of what a connection receives.
pub struct Frames {
    /// Bytes that were received, and are not yet part of a returned frame.
    staged: Bytes,
    /// The pool memory that is counted for the buffer of `staged`. The first page is not counted.
    held: Held,
    limit: usize,
    /// Buffer size of the next receive if bytes are already there.
    size: usize,
    /// Length of the last frame with its prefix; 0 before the first.
    last: usize,
    /// Length of the frame before the last one.
    before_last: usize,
    arrival: Rc<Arrival>,
}

/// A frame's bytes, without its length prefix.
pub struct Frame {
    /// The bytes.
    pub bytes: Bytes,
    /// The memory of the frame's own buffer. `None` if the frame was cut out of a shared receive
    /// buffer, which stays counted until the next receive.
    pub memory: Option<Growing>,
}

/// The next frame of a connection.
pub enum Next {
    /// A complete frame without its length prefix, cut out of a receive.
    Whole(Bytes),
    /// The frame needs a buffer of its own. The caller must call [`Frames::rest`] next.
    Begun,
}

impl Frames {
    /// Reads frames of up to `limit` bytes. `staged` holds bytes that were received before. A
    /// receive of more than a page counts in `receives`. `arrival` tracks the memory of a large
    /// frame while that frame arrives.
    pub fn new(staged: Bytes, limit: usize, receives: &Rc<Budget>, arrival: Rc<Arrival>) -> Self {
        let held = Held::none(receives);
        Self { staged, held, limit, size: RECEIVE_BYTES_MIN, last: 0, before_last: 0, arrival }
    }

    /// Bytes that were received and not yet used. They go with a connection that moves.
    pub fn into_staged(self) -> Bytes {
        self.staged
    }

    /// Takes the bytes that were received and not yet used, for another reader of this connection.
    pub fn take_staged(&mut self) -> Bytes {
        std::mem::take(&mut self.staged)
    }

    /// Returns whether the connection may wait before its next frame, as for a quota. It may not
    /// wait while its received bytes hold pool memory: the caller must first handle those frames.
    /// From now on receives are small, so that the received frames run out.
    pub fn can_wait(&mut self) -> bool {
        self.size = RECEIVE_BYTES_MIN;
        let is_little = self.staged.len() <= RECEIVE_BYTES_MIN;
        if is_little {
            self.staged = Bytes::copy_from_slice(&self.staged); // A slice would keep the whole buffer.
            self.held.set(0);
        }
        is_little
    }

    /// Returns unused bytes after [`Frames::take_staged`]: those that were taken, or those that the
    /// other reader has received since.
    pub fn put_back(&mut self, staged: Bytes) {
        assert!(self.staged.is_empty(), "nothing was read meanwhile");
        self.staged = staged;
    }

    /// Waits for the next raw SASL message, which has no request header: a length, and that many
    /// bytes.
    pub async fn next_bare(&mut self, connection: &Stream) -> Result<Next, FrameError> {
        while self.staged.len() < PREFIX_LEN {
            self.receive(connection, 0).await?;
        }
        let length = self.staged.get_i32();
        let wanted = usize::try_from(length).ok().filter(|wanted| *wanted <= self.limit);
        let wanted =
            wanted.ok_or(wire::frame::FrameError::TooLarge { length, limit: self.limit })?;
        self.before_last = 0;
        self.last = PREFIX_LEN + wanted;
        self.body(connection, wanted).await
    }

    /// Waits for the first bytes of the next frame.
    pub async fn next_begins(&mut self, connection: &Stream) -> Result<(), FrameError> {
        if self.staged.is_empty() { self.receive(connection, self.last).await } else { Ok(()) }
    }

    /// Waits for the next frame, or for the head of a large one.
    pub async fn next(&mut self, connection: &Stream) -> Result<Next, FrameError> {
        while self.staged.len() < PREFIX_LEN {
            self.receive(connection, self.last).await?;
        }
        let prefix = [0, 1, 2, 3].map(|at: usize| self.staged[at]);
        let wanted = body_len(prefix, self.limit)?;
        while self.staged.len() < PREFIX_LEN + API_KEY_BYTES {
            self.receive(connection, PREFIX_LEN + wanted).await?;
        }
        check_api_limit([self.staged[PREFIX_LEN], self.staged[PREFIX_LEN + 1]], wanted)?;
        self.staged.advance(PREFIX_LEN);
        self.before_last = std::mem::replace(&mut self.last, PREFIX_LEN + wanted);
        self.body(connection, wanted).await
    }

    /// Waits for the `wanted` bytes that follow a frame's length, unless the frame needs a buffer
    /// of its own.
    async fn body(&mut self, connection: &Stream, wanted: usize) -> Result<Next, FrameError> {
        while self.staged.len() < wanted {
            // A frame that fits into the next receive is received there, with the frames after it.
            // A frame that does not fit, or that still has to arrive, gets a buffer of its own.
            if wanted > self.next_size(connection) && self.staged.len() >= HEAD_BYTES {
                return Ok(Next::Begun);
            }
            self.receive(connection, wanted).await?;
        }
        Ok(Next::Whole(self.staged.split_to(wanted)))
    }

    /// The first bytes of the frame that has begun.
    pub fn head(&self) -> [u8; HEAD_BYTES] {
        *self.staged.first_chunk().expect("a frame has begun")
    }

    /// The buffer size of the next receive.
    fn next_size(&self, connection: &Stream) -> usize {
        let has_memory = || self.size as u64 <= self.held.bytes() + self.held.budget().free();
        if connection.has_more() && has_memory() { self.size } else { RECEIVE_BYTES_MIN }
    }

    /// Receives once. `this` is the length of the partly received frame, as far as it is known. The
    /// receive is sized to end at a frame boundary if the following frames are as long as the last
    /// one. Then no partial frame has to be copied.
    async fn receive(&mut self, connection: &Stream, this: usize) -> Result<(), FrameError> {
        let size = self.next_size(connection);
        self.held.set((size - RECEIVE_BYTES_MIN) as u64);
        let mut buffer = Buffer::with_capacity(size);
        let had = self.staged.len();
        buffer.extend_from_slice(&std::mem::take(&mut self.staged));
        let upto = match size.checked_sub(this) {
            Some(more) if this > had => size - more % self.last.max(1),
            _ => size,
        };
        let (received, buffer) = connection.recv_upto(buffer, upto).await;
        if buffer.len() == upto {
            self.size = self.size.max(size * GROWTH).min(RECEIVE_BYTES_MAX);
        } else if size == self.size {
            let like_this = buffer.len().next_power_of_two();
            self.size = self.size.min(like_this.max(RECEIVE_BYTES_MIN));
        }
        match received? {
            0 if had == 0 => Err(FrameError::Closed),
            0 => Err(FrameError::Lost(io::ErrorKind::UnexpectedEof.into())),
            _ => {
                self.staged = buffer.freeze();
                Ok(())
            }
        }
    }

    /// Receives the rest of the frame that has begun, into a buffer that counts in `memory`.
    pub async fn rest(
        &mut self,
        connection: &Stream,
        memory: &ArrivingMemory,
        spill: &Spill,
    ) -> Result<Frame, FrameError> {
        let wanted = self.last - PREFIX_LEN;
        // The next frame is probably as large. A small receive for its beginning is enough: the rest is
        // received into its own buffer.
        if wanted > self.size {
            self.size = RECEIVE_BYTES_MIN;
        }
        let mut arriving = ArrivingFrame::new(memory, &self.arrival, wanted);
        // If the client's previous frame was large, this frame gets a large buffer at once.
        let came = self.before_last.max(self.staged.len());
        let first = wanted.min((came * GROWTH).max(RECEIVE_BYTES_MIN));
        let mut size = arriving.grow(connection, self.staged.len(), first).await;
        let mut buffer = Buffer::with_capacity(size);
        buffer.extend_from_slice(&std::mem::take(&mut self.staged));
        self.held.set(0);
        loop {
            let received;
            (received, buffer) = connection.recv_exact(buffer, size).await;
            match received {
                Ok(()) if size == wanted => {
                    return Ok(Frame { bytes: buffer.freeze(), memory: Some(arriving.end()) });
                }
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    let parked =
                        park(&mut arriving, connection, spill, &mut self.held, buffer, size);
                    (buffer, size) = Box::pin(parked).await?;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            size = arriving.grow(connection, size, size_after(size, wanted)).await;
            let mut larger = Buffer::with_capacity(size);
            larger.extend_from_slice(&buffer);
            buffer = larger;
        }
    }
}

/// The size of the next buffer for a frame of `wanted` bytes, of which `received` have arrived.
fn size_after(received: usize, wanted: usize) -> usize {
    wanted.min((received * GROWTH).max(LARGE_BYTES_MIN))
}

/// Gives up the memory of a frame, and receives the frame into the spill file until it is complete
/// or the file takes no more. `buffer` has the frame's first bytes, and `size` bytes of memory are
/// counted for it. Returns a buffer with all bytes that have arrived, and its counted size. The
/// pieces on their way to the file count in `receives`.
async fn park(
    arriving: &mut ArrivingFrame<'_>,
    connection: &Stream,
    spill: &Spill,
    receives: &mut Held,
    buffer: Buffer,
    mut size: usize,
) -> io::Result<(Buffer, usize)> {
    let wanted = arriving.bytes();
    let mut spilled = Spilled::default();
    let mut piece = buffer.freeze();
    let since = arriving.pause().expect("it has waited for its peer");
    while spilled.bytes() + piece.len() < wanted && spill.append(&mut spilled, piece.clone()).await
    {
        drop(piece);
        receives.set(0);
        arriving.park();
        let missing = wanted - spilled.bytes();
        let has_memory = receives.budget().free() >= PARKED_BYTES_MAX as u64;
        let (received, buffer) = if connection.has_more() && has_memory {
            receives.set(PARKED_BYTES_MAX as u64);
            let bytes = missing.min(PARKED_BYTES_MAX);
            let (received, buffer) =
                connection.recv_upto(Buffer::with_capacity(bytes), bytes).await;
            (received.map(drop), buffer)
        } else {
            let bytes = missing.min(PARKED_BYTES_MIN);
            connection.recv_exact(Buffer::with_capacity(bytes), bytes).await
        };
        received?;
        if buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        piece = buffer.freeze();
        arriving.pause();
    }
    if spilled.bytes() == 0 {
        arriving.resume(since);
    } else {
        let received = spilled.bytes() + piece.len();
        size = arriving.grow(connection, received, size_after(received, wanted)).await;
    }
    let mut buffer = Buffer::with_capacity(size);
    spilled.read(&mut buffer).await?;
    buffer.extend_from_slice(&piece);
    assert!(buffer.len() <= size, "all bytes of a frame count in a memory pool");
    receives.set(0);
    Ok((buffer, size))
}
