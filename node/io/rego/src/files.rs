//! Finds and reads the files of a policy.

use crate::policy::{PolicyError, Source};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The most bytes of all files together.
const BYTES_MAX: u64 = 16 << 20;
/// The deepest level of directories. It also ends a circle of symbolic links.
const DEPTH_MAX: usize = 16;

/// The files of a policy. Two are equal if no file has changed.
#[derive(PartialEq, Eq, Default)]
pub struct Listing(Vec<Entry>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    path: PathBuf,
    /// For a `data.json`: its directories below the top.
    data_at: Option<Vec<String>>,
    bytes: u64,
    /// Its inode, and the time of its last change.
    version: (u64, i64, i64),
}

impl Listing {
    /// The file itself, or the `*.rego` and `data.json` files below a directory, as in a bundle of OPA.
    pub fn of(path: &Path) -> Result<Self, PolicyError> {
        let mut listing = Self::default();
        listing.add(path, &[])?;
        listing.0.sort();
        if listing.0.iter().map(|entry| entry.bytes).sum::<u64>() > BYTES_MAX {
            let why = format!("the files have more than {} MiB", BYTES_MAX >> 20);
            return Err(unreadable(path, &io::Error::other(why)));
        }
        Ok(listing)
    }

    /// `names` leads from the top to `path`.
    fn add(&mut self, path: &Path, names: &[String]) -> Result<(), PolicyError> {
        let failed = |error| unreadable(path, &error);
        let found = fs::metadata(path).map_err(failed)?;
        if !found.is_dir() {
            let data_at = match names.split_last() {
                Some((name, dirs)) if name == "data.json" => Some(dirs.to_vec()),
                // To leave it out would leave out its denials.
                Some((name, _)) if name == "data.yaml" || name == "data.yml" => {
                    return Err(failed(io::Error::other("YAML is not read; write data.json")));
                }
                Some(_) if path.extension().is_none_or(|it| it != "rego") => return Ok(()),
                Some(_) | None => None,
            };
            if !found.is_file() {
                return Err(failed(io::Error::other("it is not a regular file")));
            }
            let version = (found.ino(), found.ctime(), found.ctime_nsec());
            self.0.push(Entry { path: path.to_owned(), data_at, bytes: found.len(), version });
            return Ok(());
        }
        if names.len() == DEPTH_MAX {
            return Err(failed(io::Error::other(format!("it is {DEPTH_MAX} directories deep"))));
        }
        for entry in fs::read_dir(path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // A ConfigMap of Kubernetes has each file again under `..data`. Tests use rules that a policy does not need.
            if !name.starts_with('.') && !name.ends_with("_test.rego") {
                self.add(&entry.path(), &[names, &[name]].concat())?;
            }
        }
        Ok(())
    }

    /// Reads them.
    pub fn read(&self) -> Result<Vec<Source>, PolicyError> {
        let read = |Entry { path, data_at, .. }: &Entry| {
            let bytes = fs::read(path).map_err(|error| unreadable(path, &error))?;
            let text = flowstone_types::text::decode(&bytes);
            let text = text.map_err(|why| unreadable(path, &io::Error::other(why)))?;
            let text = text.replace("\r\n", "\n");
            Ok(Source { name: path.display().to_string(), text, data_at: data_at.clone() })
        };
        self.0.iter().map(read).collect()
    }
}

fn unreadable(path: &Path, error: &io::Error) -> PolicyError {
    PolicyError::Unreadable { file: path.display().to_string(), why: error.to_string() }
}
