//! Tries a host's ports and drives. Each answer is a line of JSON.

use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::fs::{FallocateFlags, OFlags, fallocate, syncfs};
use serde_json::{Value, json};

use crate::requests::next_noise;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
const PAGE_BYTES: usize = 4096;
const BARE_WRITE_BYTES: usize = 16 << 20;
const BARE_FILE_BYTES: u64 = 4 << 30;

pub fn listen(addresses: &[String]) -> Result<()> {
    let bind = |address: &String| {
        TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))
    };
    let listeners = addresses.iter().map(bind).collect::<Result<Vec<_>>>()?;
    for line in io::stdin().lines() {
        line?;
        println!("{}", json!({ "listeners": listeners.len() }));
    }
    Ok(())
}

pub fn reach(addresses: &[String]) -> Result<()> {
    for line in io::stdin().lines() {
        line?;
        let found: Vec<Value> = thread::scope(|scope| {
            let attempts: Vec<_> =
                addresses.iter().map(|address| scope.spawn(|| handshake(address))).collect();
            let told = |attempt: thread::ScopedJoinHandle<'_, io::Result<Duration>>| match attempt
                .join()
                .expect("a handshake does not panic")
            {
                Ok(time) => json!({ "ms": time.as_secs_f64() * 1000.0 }),
                Err(error) => json!({ "error": error.to_string() }),
            };
            attempts.into_iter().map(told).collect()
        });
        println!("{}", json!({ "handshakes": found }));
    }
    Ok(())
}

/// The other host's kernel answers it, so its time shows the queues of the network, and not those of a broker.
fn handshake(address: &str) -> io::Result<Duration> {
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for resolved in address.to_socket_addrs()? {
        let began = Instant::now();
        outcome = TcpStream::connect_timeout(&resolved, CONNECT_TIME_MAX).map(|_| began.elapsed());
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Writes with `O_DIRECT` and `O_DSYNC` to a preallocated file. Like a broker, it writes no block twice.
pub fn bare(directory: &Path, seconds: f64) -> Result<()> {
    let path = directory.join("bare");
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits().cast_signed();
    let file = File::options().write(true).create_new(true).custom_flags(flags).open(&path)?;
    fs::remove_file(&path)?;
    fallocate(&file, FallocateFlags::empty(), 0, BARE_FILE_BYTES)?;
    let mut noise = 1;
    let page: Vec<u8> = (0..PAGE_BYTES).map(|_| (next_noise(&mut noise) >> 56) as u8).collect();
    let buffer = page.repeat(BARE_WRITE_BYTES / PAGE_BYTES + 1);
    let aligned = &buffer[buffer.as_ptr().align_offset(PAGE_BYTES)..][..BARE_WRITE_BYTES];
    let began = Instant::now();
    let mut written = 0;
    while written < BARE_FILE_BYTES && began.elapsed().as_secs_f64() < seconds {
        file.write_all_at(aligned, written)?;
        written += BARE_WRITE_BYTES as u64;
    }
    println!("{}", json!({ "mb_s": written as f64 / 1e6 / began.elapsed().as_secs_f64() }));
    Ok(())
}

pub fn write_back(directories: &[PathBuf]) -> Result<()> {
    let began = Instant::now();
    let sync = |directory: &PathBuf| -> Result<()> { Ok(syncfs(File::open(directory)?)?) };
    thread::scope(|scope| {
        let syncs: Vec<_> = directories.iter().map(|it| scope.spawn(|| sync(it))).collect();
        syncs.into_iter().try_for_each(|it| it.join().expect("a sync does not panic"))
    })?;
    println!("{}", json!({ "seconds": began.elapsed().as_secs_f64() }));
    Ok(())
}
