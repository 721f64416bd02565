//! The options that say where a backup is.

use std::path::PathBuf;

use clap::Args;
use flowstone_backup::{Archive, Manifest};

use super::directory::Directory;
use super::failure;
use super::s3::{Bucket, S3Options};
use super::workers::Workers;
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
        let store = match self.url.split_once("://") {
            None => Workers::new(Directory(PathBuf::from(&self.url))),
            Some(("s3", rest)) => {
                Workers::new(Bucket::new(rest, &self.s3, common.timeout).map_err(Failure::Usage)?)
            }
            Some(_) => {
                let why = "the location must be a directory or s3://BUCKET/PREFIX. The URL of a server belongs to --s3-endpoint";
                return Err(Failure::Usage(why.to_owned()));
            }
        };
        Ok(Archive::new(Box::new(store), self.key_file.as_deref().map(read_keys).transpose()?))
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
