//! Checks of secrets and configs.

use crate::files::{FileStore, TaskFile};
use crate::runtime::contract::{Bench, Checked, Fixture, ensure};
use crate::runtime::{ContainerSpec, FileSet, RuntimeKind, process};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use zeroize::Zeroizing;

const TARGET: &str = "/run/secrets/db";

/// A task finds its files at their paths, with their content and mode, and cannot change them.
/// Warren can delete them.
pub async fn task_files_are_readable_but_read_only(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let containers = bench.runtime.info().await?.kind == RuntimeKind::Docker;
    let dir = std::env::temp_dir().join(format!("warren-files-{}", fixture.scope().cluster));
    let store = FileStore::new(dir.clone(), 0o711);
    let outcome = check(&bench, &store, containers).await;
    store.close()?;
    ensure!(!dir.exists(), "the files stay");
    outcome
}

async fn check(bench: &Bench<'_>, store: &FileStore, containers: bool) -> Checked {
    let spec = bench.spec(1, &[]);
    let content = Zeroizing::new(b"canary".to_vec());
    let file = TaskFile {
        is_archive: false,
        target: TARGET.to_owned(),
        content,
        mode: 0o640,
        uid: None,
        gid: None,
    };
    let owner = if containers { None } else { process::owner(None, spec.address) };
    let dir = store.write(spec.labels.task, false, owner, &[file])?;
    let files = FileSet { dir, targets: vec![TARGET.to_owned()] };
    let source = files.source(TARGET);
    let path = if containers { TARGET.to_owned() } else { source.display().to_string() };
    // The same task runs a second time, as other tasks cannot read its files.
    let with_files = |task: u8, args: &[&str]| ContainerSpec {
        files: Some(files.clone()),
        address: spec.address,
        ..bench.spec(task, args)
    };
    let (_, exit, text) = bench.output(&with_files(1, &["read", &path])).await?;
    ensure!(exit.code == Some(0) && text == "canary", "{exit:?} {text:?}");
    let mode = std::fs::metadata(&source)?.permissions().mode() & 0o7777;
    ensure!(mode == 0o440, "nobody may write it, and its mode is {mode:o}");
    if containers {
        let (_, exit, text) = bench.output(&with_files(2, &["write", &path, "other"])).await?;
        ensure!(exit.code == Some(1), "root of a container wrote it: {exit:?} {text:?}");
        ensure!(std::fs::read(&source)? == b"canary", "it was changed");
    } else {
        let told = with_files(2, &[]).files.map(|files| files.dir.display().to_string());
        let (_, _, text) = bench.output(&with_files(2, &["show"])).await?;
        let line = format!("WARREN_FILES={}", told.unwrap_or_default());
        ensure!(text.contains(&line), "{text:?} does not say {line}");
    }
    for _ in 0..2 {
        store.sweep(&BTreeSet::new())?;
    }
    ensure!(!source.exists(), "the file stays");
    Ok(())
}
