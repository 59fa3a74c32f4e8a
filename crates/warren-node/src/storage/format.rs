//! The format of the data directory. Warren converts no other, so it refuses them before it writes
//! anything.

use crate::error::{Error, Kind, Result};
use std::io::ErrorKind;
use std::path::Path;
use warren_core::codec::FORMAT;

/// The file with the format's number.
pub(super) const FORMAT_FILE: &str = "format";

/// The format of a node's directory that lacks that file.
const UNMARKED_FORMAT: u16 = 1;

/// Whether the data directory at `path` belongs to a node of a cluster.
pub fn has_cluster(path: &Path) -> bool {
    path.join("member.json").exists() || path.join("raft").exists()
}

/// Refuses a data directory in another format. A missing or empty one passes.
///
/// # Errors
/// It has another format, or its format can't be read.
pub fn check_format(path: &Path) -> Result {
    // Nothing that depends on the format is stored until the node joins or creates a cluster.
    if !has_cluster(path) {
        return Ok(());
    }

    let found = read_format(&path.join(FORMAT_FILE))?;
    if found == FORMAT {
        return Ok(());
    }

    let shown = path.display();
    let age = if found < FORMAT { "an earlier" } else { "a later" };
    let why = format!(
        "{shown} is from {age} build of Warren: it has format {found}, and this build only reads format {FORMAT}. \
         Nothing was changed"
    );
    let hint = format!(
        "keep using that build. Or, to start a new cluster, run `warren down` with that build, rename {shown}, and \
         deploy your apps again. Docker volumes stay, and docs/reference/compatibility.md shows how to bring them in"
    );
    Err(Error::new(Kind::Failed, why).hint(hint))
}

fn read_format(file: &Path) -> Result<u16> {
    let unreadable = |why: String| {
        Error::new(Kind::Failed, format!("cannot read {}: {why}", file.display()))
            .hint("run this as root; if the file is damaged, restore it from a copy")
    };

    match std::fs::read_to_string(file) {
        Ok(text) => text.trim().parse().map_err(|_| unreadable("it isn't a number".to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(UNMARKED_FORMAT),
        Err(error) => Err(unreadable(error.to_string())),
    }
}
