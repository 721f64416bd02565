//! Loop devices and mounts for the drives of the benchmarks. Each undoes itself when it is dropped.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::filesystem::{run, text, unmount};

pub struct LoopDevice {
    path: String,
    /// Files of sysfs with their default values. The device's settings outlive an attachment.
    defaults: Vec<(String, &'static str)>,
}

impl LoopDevice {
    pub fn attach(file: &Path) -> anyhow::Result<Self> {
        let options = ["--find", "--show", "--direct-io=on", "--sector-size=4096", &text(file)];
        Ok(Self { path: run("losetup", &options)?.trim().to_owned(), defaults: Vec::new() })
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// The kernel then sends no flushes, as to a drive with power-loss protection.
    pub fn remove_write_cache(&mut self) -> anyhow::Result<()> {
        self.defaults.push((self.file_of("queue/write_cache"), "write back"));
        self.set("queue/write_cache", "write through")
    }

    pub fn limit_dirty_bytes(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.defaults.push((self.file_of("bdi/strict_limit"), "0"));
        self.defaults.push((self.file_of("bdi/max_ratio"), "100"));
        self.set("bdi/strict_limit", "1").context("a limit of dirty pages needs Linux 6.2")?;
        self.set("bdi/max_bytes", &bytes.to_string())
    }

    fn file_of(&self, setting: &str) -> String {
        format!("/sys/block/{}/{setting}", self.path.trim_start_matches("/dev/"))
    }

    fn set(&self, setting: &str, value: &str) -> anyhow::Result<()> {
        let file = self.file_of(setting);
        fs::write(&file, value).with_context(|| format!("cannot write {file}"))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        for (file, value) in &self.defaults {
            let _ = fs::write(file, value);
        }
        let _ = run("losetup", &["--detach", &self.path]);
    }
}

pub struct Mount(PathBuf);

impl Mount {
    pub fn new(source: &str, at: &Path, options: &str) -> anyhow::Result<Self> {
        fs::create_dir_all(at)?;
        run("mount", &["-o", options, source, &text(at)])?;
        Ok(Self(at.to_owned()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if unmount(&self.0).is_err() {
            let _ = run("umount", &["--lazy", &text(&self.0)]);
        }
    }
}
