//! A TUN device that gives each packet back after a delay. It needs no `netem` in the kernel.
#![allow(unsafe_code, reason = "an ioctl that rustix does not name; see Delay::new")]

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// `_IOW('T', 202, int)`.
const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
/// `IFF_TUN | IFF_NO_PI`: IP packets, with nothing before them.
const FLAGS: u16 = 0x1001;
/// More packets than this are lost, as in any router.
const QUEUED_MAX: usize = 10_000;
/// How late a packet may be beyond its delay.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// See the file. Dropped, the device is gone, with the packets in it.
pub struct Delay {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Delay {
    /// Makes the device in the namespace of this thread.
    pub fn new(name: &str, by: Duration) -> anyhow::Result<Self> {
        let device = File::options().read(true).write(true).open("/dev/net/tun");
        let device = device.context("cannot open /dev/net/tun")?;
        // A `struct ifreq`: 16 bytes of name, then the flags.
        let mut request = [0_u8; 40];
        request[..name.len()].copy_from_slice(name.as_bytes());
        request[16..18].copy_from_slice(&FLAGS.to_ne_bytes());
        // SAFETY: the opcode reads and writes one `struct ifreq`, which has at most these 40 bytes.
        unsafe { ioctl(&device, Updater::<TUNSETIFF, [u8; 40]>::new(&mut request)) }
            .context("cannot make a TUN device")?;
        let over = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&over);
        Ok(Self { over, thread: Some(std::thread::spawn(move || carry(&device, by, &stop))) })
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn carry(mut device: &File, by: Duration, over: &AtomicBool) {
    let mut queue = VecDeque::new();
    let mut buffer = vec![0; 64 << 10];
    while !over.load(Ordering::Relaxed) {
        if poll(&mut [PollFd::new(&device, PollFlags::IN)], Some(&TICK)) == Ok(1)
            && let Ok(len) = device.read(&mut buffer)
            && queue.len() < QUEUED_MAX
        {
            queue.push_back((Instant::now() + by, buffer[..len].to_vec()));
        }
        while let Some((_, packet)) = queue.pop_front_if(|(due, _)| *due <= Instant::now()) {
            let _ = device.write_all(&packet); // A packet may be lost.
        }
    }
}
