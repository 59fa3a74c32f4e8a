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
    load(file, ManifestFile::parse)
}

/// Reads the analysis templates in a file, or on standard input for `-`.
///
/// # Errors
/// The file can't be read, or it's invalid.
pub fn analysis_templates(file: &Path) -> Result<Vec<AnalysisTemplate>> {
    load(file, warren_manifest::analysis_templates)
}

/// Reads a file, or standard input for `-`, with the parser for its kind.
///
/// # Errors
/// The file can't be read, or it's invalid.
pub fn load<T>(
    file: &Path,
    parse: fn(&str, &[u8]) -> Result<T, warren_manifest::Error>,
) -> Result<T> {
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

    parse(&source, &bytes).map_err(|error| Error::usage(error.message).hint(error.hint))
}
