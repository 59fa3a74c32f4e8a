//! `/notes`: lines in a file, so that a release has data to lose. Mount a volume at `/data`.

use std::fs::File;
use std::io::{Error, ErrorKind, Write as _};

use crate::http::Response;

const FILE: &str = "/data/notes";

/// Appends a note.
pub(crate) fn add(note: &[u8]) -> Response {
    let file = File::options().create(true).append(true).open(FILE);
    // One write, so that concurrent notes don't mix.
    match file.and_then(|mut file| file.write_all(&[note, b"\n"].concat())) {
        Ok(()) => Response::text(201, "saved\n"),
        Err(error) => Response::text(500, format!("{FILE}: {error}\n")),
    }
}

/// All notes, one on each line.
pub(crate) fn list() -> Response {
    match std::fs::read(FILE) {
        Ok(notes) => Response::text(200, notes),
        Err(error) if error.kind() == ErrorKind::NotFound => Response::text(200, ""),
        Err(error) => Response::text(500, format!("{FILE}: {error}\n")),
    }
}

/// Empties the file, as a migration that drops a table would. Returns the error to exit with.
pub(crate) fn migrate_badly() -> Error {
    match File::create(FILE) {
        Ok(_) => Error::other("the migration dropped the notes, and couldn't create them again"),
        Err(error) => error,
    }
}
