//! The files beside a compose file, whether they're in a working directory or in a Git commit.

use crate::convert::PathKind;
use std::io;
use std::path::{Path, PathBuf};

/// Git can't store an empty directory, so people put one of these in it.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// What is at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileType {
    /// A file that its owner can't execute.
    Regular,
    /// A file that its owner can execute.
    Executable,
    /// A directory.
    Directory,
}

/// Read access to a project's files. Arguments are absolute paths, and listings are relative to
/// their directory.
pub trait FileTree {
    /// What is at a path.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there's nothing, and any other if that's unknown.
    fn file_type(&self, path: &Path) -> io::Result<FileType>;

    /// The names in a directory.
    ///
    /// # Errors
    /// It can't be read.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// Whether Git tracks a file.
    fn is_tracked(&self, file: &Path) -> bool;

    /// The files below a directory that Git tracks, at any depth.
    ///
    /// # Errors
    /// They can't be listed.
    fn tracked_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// All files below a directory, at any depth.
    ///
    /// # Errors
    /// They can't be listed.
    fn all_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// The content of a file.
    ///
    /// # Errors
    /// It can't be read.
    fn read(&self, file: &Path) -> io::Result<Vec<u8>>;

    /// A `.tar.gz` archive with these `files` of a directory, and with the `empty` directories. The
    /// same content must give the same bytes, or every deploy would start a rollout.
    ///
    /// # Errors
    /// A file can't be read, or they're too large.
    fn pack(&self, directory: &Path, files: &[PathBuf], empty: &[PathBuf]) -> io::Result<Vec<u8>>;
}

pub(crate) fn classify(tree: &dyn FileTree, path: &Path) -> PathKind {
    match tree.file_type(path) {
        Ok(FileType::Directory) => classify_directory(tree, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => PathKind::Missing,
        // After any other error, reading the file will report it. It must not become an empty
        // volume.
        found => PathKind::File {
            is_executable: matches!(found, Ok(FileType::Executable)),
            is_tracked: tree.is_tracked(path),
        },
    }
}

fn classify_directory(tree: &dyn FileTree, directory: &Path) -> PathKind {
    let has_content = |files: Vec<PathBuf>| {
        files.iter().any(|file| !PLACEHOLDERS.iter().any(|name| file.ends_with(name)))
    };

    // One that can't be read may well be a database's.
    if !tree.list(directory).map_or(true, has_content) {
        return PathKind::EmptyDirectory;
    }

    // If the listing fails, packing the directory will say why.
    let is_tracked = tree.tracked_files(directory).map_or(true, has_content);
    if !is_tracked && !tree.all_files(directory).map_or(true, has_content) {
        return PathKind::EmptyDirectory;
    }
    PathKind::Directory { is_tracked }
}
