//! Loads manifests from files.

use crate::error::{Error, Result};
use std::io::Read;
use std::path::Path;
use warren_core::spec::AnalysisTemplate;
use warren_manifest::{MANIFEST_BYTES_MAX, ManifestFile};

/// Reads the services in a file, or on standard input for `-`.
///
/// # Errors
/// The file can't be read, or it's invalid.
pub fn services(file: &Path) -> Result<ManifestFile> {
    Input::read(file)?.parse(ManifestFile::parse)
}

/// Reads the analysis templates in a file, or on standard input for `-`.
///
/// # Errors
/// The file can't be read, or it's invalid.
pub fn analysis_templates(file: &Path) -> Result<Vec<AnalysisTemplate>> {
    Input::read(file)?.parse(warren_manifest::analysis_templates)
}

/// The content of a manifest of any kind.
pub struct Input {
    /// What error messages call it.
    source: String,
    bytes: Vec<u8>,
}

impl Input {
    /// Reads a file, or standard input for `-`.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn read(file: &Path) -> Result<Self> {
        // One byte more than allowed, so that the parser notices a file that is too large.
        let limit = MANIFEST_BYTES_MAX as u64 + 1;
        let mut bytes = Vec::new();
        let source = if file.as_os_str() == "-" {
            std::io::stdin().lock().take(limit).read_to_end(&mut bytes)?;
            "standard input".to_owned()
        } else {
            let source = file.display().to_string();
            let read =
                std::fs::File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes));
            read.map_err(|error| Error::usage(format!("--file {source}: {error}")))?;
            source
        };

        Ok(Self { source, bytes })
    }

    /// Runs one of `warren_manifest`'s parsers.
    ///
    /// # Errors
    /// The content is invalid.
    pub fn parse<T>(
        &self,
        parse: fn(&str, &[u8]) -> Result<T, warren_manifest::Error>,
    ) -> Result<T> {
        parse(&self.source, &self.bytes)
            .map_err(|error| Error::usage(error.message).hint(error.hint))
    }
}
