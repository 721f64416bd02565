//! The options that say where a backup is.

use clap::Args;
use flowstone_backup::{Archive, Manifest, OBJECT_BYTES_MAX};
use flowstone_objects::{Limits, ObjectStore};

use super::failure;
use super::s3::S3Options;
use super::store::Objects;
use crate::Common;
use crate::client::block_on;
use crate::failure::Failure;
use crate::protection::read_keys;

#[derive(Args, Debug)]
pub struct Location {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "LOCATION")]
    pub url: String,
    /// Encrypt or decrypt the backup with this file of `flowstone mirror keygen`
    #[arg(long, value_name = "FILE")]
    key_file: Option<String>,
    /// Use this manifest instead of the newest one, which may be damaged
    #[arg(long, value_name = "NUMBER")]
    pub manifest: Option<u64>,
    #[command(flatten)]
    s3: S3Options,
}

impl Location {
    /// It does not contact the store.
    pub fn archive(&self, common: &Common) -> Result<Archive, Failure> {
        let hint = if self.url.contains("://") { self.s3.proxy_hint() } else { "" };
        let store = Objects::new(self.of_objects(common)?, hint);
        Ok(Archive::new(Box::new(store), self.key_file.as_deref().map(read_keys).transpose()?))
    }

    /// A warning if the bucket will delete or archive the backup. The key need not be allowed to read the rules.
    pub fn lifecycle_warning(&self, common: &Common) -> Option<String> {
        let store = ObjectStore::new(&self.of_objects(common).ok()?);
        let danger = block_on(store.lifecycle()).ok()??.danger()?;
        Some(format!("{danger} of the backup. Use --expire-after instead"))
    }

    fn of_objects(&self, common: &Common) -> Result<flowstone_objects::Location, Failure> {
        let mut location = match self.url.split_once("://") {
            None => {
                // The directory is created by the first write, as those of a prefix are.
                let root = if self.url.starts_with('/') { "/" } else { "." };
                flowstone_objects::Location::directory(
                    root,
                    &format!("{}/", self.url.trim_end_matches('/')),
                )
            }
            Some(("s3", place)) => self.s3.location(place).map_err(Failure::Usage)?,
            Some(_) => {
                let why = "the location must be a directory or s3://BUCKET/PREFIX. The URL of a server belongs to --s3-endpoint";
                return Err(Failure::Usage(why.to_owned()));
            }
        };
        location.limits = Limits::of_command(common.timeout);
        location.limits.object_bytes = OBJECT_BYTES_MAX;
        Ok(location)
    }

    /// The number of the manifest to read.
    pub fn number(&self, archive: &Archive) -> anyhow::Result<u64> {
        match self.manifest.map_or_else(|| block_on(archive.newest()), Ok).map_err(failure)? {
            0 => Err(Failure::Usage(format!("{} has no backup", self.url)).into()),
            number => Ok(number),
        }
    }

    /// The backup and its manifest.
    pub fn read(&self, common: &Common) -> anyhow::Result<(Archive, Manifest)> {
        let archive = self.archive(common)?;
        let manifest = block_on(archive.manifest(self.number(&archive)?)).map_err(failure)?;
        Ok((archive, manifest))
    }
}
