//! The flags that give access to a bucket.

use crate::error::{Error, Result};
use crate::flags::{parse, read_env};
use clap::Args;
use std::collections::BTreeMap;
use std::path::PathBuf;
use warren_core::spec::Image;

/// Anything longer is the wrong file.
const KEY_FILE_BYTES_MAX: usize = 1024;

/// The flags that give access to a bucket.
#[derive(Args, Debug)]
pub struct BucketArgs {
    /// File with the bucket's AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// File with the key that encrypts the bucket's backups
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Image with sh and restic 0.18 or later, instead of the official one
    #[arg(long = "restic-image", value_name = "IMAGE", value_parser = Image::parse)]
    pub image: Option<Image>,
}

impl BucketArgs {
    /// The variables in `--env-file`.
    pub fn env(&self) -> Result<BTreeMap<String, String>> {
        match &self.env_file {
            Some(path) => Ok(read_env(path)?.into_iter().collect()),
            None => Ok(BTreeMap::new()),
        }
    }

    /// Whether any of the flags is set.
    pub const fn is_set(&self) -> bool {
        self.env_file.is_some() || self.key_file.is_some() || self.image.is_some()
    }

    /// The text of `--env-file`, once that's known to be valid.
    pub fn env_text(&self) -> Result<String> {
        self.env()?;
        let Some(path) = &self.env_file else { return Ok(String::new()) };
        Ok(std::fs::read_to_string(path)?)
    }

    /// The key, for a command that can't do without.
    pub fn required_key(&self) -> Result<String> {
        self.key()?.ok_or_else(|| {
            Error::usage("a bucket needs its key").hint(
                "put the one that `warren backup setup` printed into a file, and add --key-file",
            )
        })
    }

    /// The content of `--key-file`, which isn't empty.
    pub fn key(&self) -> Result<Option<String>> {
        let Some(path) = &self.key_file else { return Ok(None) };
        let refuse = |why: String| Error::usage(format!("--key-file {}: {why}", path.display()));

        match parse::file(path, KEY_FILE_BYTES_MAX).map_err(refuse)?.trim() {
            "" => Err(refuse("it's empty".to_owned())),
            key => Ok(Some(key.to_owned())),
        }
    }
}
