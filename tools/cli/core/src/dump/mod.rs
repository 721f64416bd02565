//! A node's files, read and told: which file is what, and what is in it. Nothing here writes to them.
//!
//! Names and formats are those of the crates that own them; a file that they refuse is damaged, which is
//! told where it stands, and the rest goes on.

mod decode;
mod journal;
mod json;
mod remote;
mod segment;
mod small;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::Context;
use flowstone_log::{FileKind, decode_partition_metadata, names};
use flowstone_objects::ObjectStore;
use flowstone_raft::SnapshotId;
use flowstone_segments::{Keyring, Part};
use flowstone_types::{Offset, Uuid};
use serde_json::{Value, json};

use crate::failure::Failure;

pub use decode::Decoder;

/// What is wanted.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Each record, not only the batches.
    pub records: bool,
    /// How records are decoded; `None` to tell by the directory's name.
    pub decoder: Option<Decoder>,
    /// JSON, an object a line.
    pub json: bool,
}

/// Where it is told, and how much was damaged.
pub struct Report<'a> {
    out: &'a mut dyn Write,
    options: Options,
    /// The store and the key pairs of tiered storage.
    store: Option<&'a (ObjectStore, Keyring)>,
    damaged: usize,
    unread: usize,
    /// What the journals of the log directory that was read last bring.
    journaled: Option<(PathBuf, Rc<journal::Pieces>)>,
}

impl<'a> Report<'a> {
    /// A report on `out`.
    pub fn new(out: &'a mut dyn Write, options: Options) -> Self {
        Self { out, options, store: None, damaged: 0, unread: 0, journaled: None }
    }

    /// The same report, which also reads the segments of this store.
    #[must_use]
    pub const fn with_store(mut self, store: Option<&'a (ObjectStore, Keyring)>) -> Self {
        self.store = store;
        self
    }

    /// Number of damages told.
    pub const fn damaged(&self) -> usize {
        self.damaged
    }

    /// Number of files and directories that could not be read.
    pub const fn unread(&self) -> usize {
        self.unread
    }

    /// Reads a file that was asked for, or everything in a directory.
    pub fn path(&mut self, path: &Path) -> anyhow::Result<()> {
        let context = || path.display().to_string();
        if let Some((store, _)) = self.store.filter(|_| path.is_relative() && !path.exists()) {
            let has_any = self.remote_objects(store, path).with_context(context)?;
            anyhow::ensure!(
                has_any,
                "{}: there is no such file, and no such segment in the store",
                context()
            );
            return Ok(());
        }
        if fs::metadata(path).with_context(context)?.is_dir() {
            return self.directory(path).with_context(context);
        }
        if !self.file(path, true).with_context(context)? {
            return Err(Failure::Usage(format!(
                "{}: this is not the name of a file in a log directory, so its format is unknown. \
                 A copy must keep its name, such as 00000000000000000000.log",
                path.display()
            ))
            .into());
        }
        Ok(())
    }

    /// Reads what it knows, and goes on behind what it may not read.
    fn directory(&mut self, path: &Path) -> anyhow::Result<()> {
        let mut inside: Vec<PathBuf> = fs::read_dir(path).and_then(|entries| {
            entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()
        })?;
        inside.sort();
        for path in inside {
            if path.file_name().is_some_and(|name| name == LOST_AND_FOUND) {
                continue;
            }
            let read = match fs::metadata(&path) {
                Ok(about) if about.is_dir() => self.directory(&path),
                Ok(_) => self.file(&path, false).map(drop),
                Err(error) => Err(error.into()),
            };
            let Err(error) = read else { continue };
            if !error.is::<io::Error>() {
                return Err(error);
            }
            self.not_read(&path, &format!("{error:#}"))?;
        }
        Ok(())
    }

    /// What journals bring for the partition whose directory this is; nothing outside a log directory.
    fn journaled(&mut self, partition: &Path) -> Option<(Uuid, i32, Rc<journal::Pieces>)> {
        let (_, index) = names::parse_partition_dir(partition.file_name()?.to_str()?)?;
        let metadata = fs::read_to_string(partition.join(names::PARTITION_METADATA)).ok()?;
        let topic = decode_partition_metadata(&metadata).ok()?;
        let dir = partition.parent()?;
        let pieces = match &self.journaled {
            Some((known, pieces)) if known == dir => Rc::clone(pieces),
            _ => Rc::new(journal::pieces(dir).ok()?),
        };
        self.journaled = Some((dir.to_owned(), Rc::clone(&pieces)));
        Some((topic, index, pieces))
    }

    /// Reads one file; `false` where its name does not tell how. One that was asked for is read although it waits for
    /// its removal or for the end of a compaction, or if it is a segment under another name.
    fn file(&mut self, path: &Path, is_asked: bool) -> anyhow::Result<bool> {
        // In a directory, a remote segment is read once. A `.log` object without its manifest may still have plain batches.
        if let Some(part) = remote::part_of(path).filter(|it| is_asked || *it == Part::Manifest)
            && (part != Part::Log || path.with_extension(Part::Manifest.suffix()).exists())
        {
            return self.remote_file(path).map(|()| true);
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let ends = [names::DELETED, names::CLEANED, names::SWAP];
        let data_name = ends.iter().find_map(|end| name.strip_suffix(end)).filter(|_| is_asked);
        let decoder = || {
            let dir = directory_of(path);
            let dir = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            self.options.decoder.unwrap_or_else(|| Decoder::of_directory(&dir))
        };
        let segment = match names::classify(data_name.unwrap_or(&name)) {
            names::Named::Segment(base, kind) => Some((base, kind)),
            _ if is_asked && name.ends_with(FileKind::Log.suffix()) => {
                Some((Offset::ZERO, FileKind::Log))
            }
            _ => None,
        };
        if let Some((base, kind)) = segment {
            match kind {
                FileKind::Log => self.segment(path, base, decoder()),
                FileKind::OffsetIndex => self.offset_index(path, base),
                FileKind::TimeIndex => self.time_index(path, base),
                FileKind::TransactionIndex => self.transaction_index(path),
                FileKind::Snapshot => self.producers(path, base),
            }?;
            return Ok(true);
        }
        let is_snapshot = SnapshotId::from_file_name(&name).is_some();
        match &*name {
            _ if is_snapshot || name == "bootstrap.checkpoint" => self.metadata_snapshot(path),
            names::EPOCHS => self.epochs(path),
            names::PARTITION_METADATA => self.partition_metadata(path),
            names::META_PROPERTIES => self.meta_properties(path),
            names::CLEAN_SHUTDOWN => self.clean_shutdown(path),
            names::RECOVERY_POINTS | names::LOG_STARTS | names::HIGH_WATERMARKS => {
                self.offsets(path)
            }
            // Kafka makes it empty, and fills it when it first compacts.
            "cleaner-offset-checkpoint" if fs::metadata(path)?.len() == 0 => Ok(()),
            "cleaner-offset-checkpoint" => self.offsets(path),
            "quorum-state" => self.quorum_state(path),
            name if name.starts_with(names::JOURNAL) => self.journal(path),
            _ => return Ok(false), // Locks, and what is not ours.
        }?;
        Ok(true)
    }

    /// Begins a file.
    fn begin(&mut self, path: &Path, kind: &str, about: &str) -> io::Result<()> {
        if self.options.json {
            return Ok(()); // Each line says its file.
        }
        let gap = if about.is_empty() { "" } else { ", " };
        writeln!(self.out, "{}: {kind}{gap}{about}", path.display())
    }

    /// Tells one thing of a file: the line, or the object with the file's name in it.
    fn tell(&mut self, path: &Path, line: &str, mut object: Value) -> io::Result<()> {
        if self.options.json {
            object["file"] = json!(path.display().to_string());
            writeln!(self.out, "{object}")
        } else {
            writeln!(self.out, "  {line}")
        }
    }

    /// Tells that something could not be read.
    fn not_read(&mut self, path: &Path, why: &str) -> io::Result<()> {
        self.unread += 1;
        let line = format!("NOT READ: {}: {why}", path.display());
        self.tell(path, &line, json!({ "not_read": why }))
    }

    /// Tells that something is damaged.
    fn damage(&mut self, path: &Path, what: &str) -> io::Result<()> {
        self.damaged += 1;
        let line = format!("DAMAGED: {}: {what}", path.display());
        self.tell(path, &line, json!({ "damaged": what }))
    }
}

/// The directory of a file, by its full name: a relative path may not tell it.
fn directory_of(path: &Path) -> PathBuf {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    fs::canonicalize(parent).unwrap_or_else(|_| parent.to_owned())
}

/// Where a file system's check puts what it finds; only root may read it, and no log is in it.
const LOST_AND_FOUND: &str = "lost+found";

/// Twenty digits of a segment's name, for messages.
fn base_text(base: Offset) -> String {
    format!("base offset {base}")
}

#[cfg(test)]
mod tests;
