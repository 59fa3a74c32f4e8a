//! Finds the processes that would go on using a directory after it has been replaced.
//!
//! An exchange succeeds regardless. A container that has the directory mounted then writes to the
//! displaced one, even if it has no file open, which only its mount table shows.

use super::mount_table::{MountTable, Position};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::Path;

/// Fails if another process has a resolved path mounted, works in it, or has a file in it open.
pub(super) fn check_unused(path: &Path) -> io::Result<()> {
    let own_table = MountTable::own()?;
    let Some(data) = own_table.position(path) else { return Ok(()) };

    // A process only lists the mounts below its own root, and a kernel thread may list none.
    let mut tables = BTreeMap::from([(std::fs::read_link("/proc/self/ns/mnt")?, own_table)]);
    for entry in std::fs::read_dir("/proc")? {
        let entry = entry?;
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        // This process has a move's source open.
        if pid == std::process::id() {
            continue;
        }

        // These fail for a process that has exited.
        let process = entry.path();
        let Ok(namespace) = std::fs::read_link(process.join("ns/mnt")) else { continue };
        let table = match tables.entry(namespace) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let Ok(table) = MountTable::of(&process) else { continue };
                if table.0.is_empty() {
                    continue;
                }
                unknown.insert(table)
            }
        };

        if let Some(usage) = find_usage(&process, table, &data) {
            let name = std::fs::read_to_string(process.join("comm")).unwrap_or_default();
            return Err(io::Error::other(format!(
                "the process {pid} ({}) {usage}: end that first",
                name.trim()
            )));
        }
    }
    Ok(())
}

/// How a process uses `data`, as the end of a sentence.
fn find_usage(process: &Path, table: &MountTable, data: &Position) -> Option<&'static str> {
    if table.0.iter().any(|mount| mount.source.is_within(data)) {
        return Some("has it mounted");
    }

    let points_into_data = |link: &Path| {
        let position = std::fs::read_link(link).ok().and_then(|target| table.position(&target));
        position.is_some_and(|position| position.is_within(data))
    };
    if points_into_data(&process.join("cwd")) {
        return Some("has its working directory there");
    }

    let mut descriptors = std::fs::read_dir(process.join("fd")).ok()?.flatten();
    descriptors
        .any(|descriptor| points_into_data(&descriptor.path()))
        .then_some("has a file there open")
}
