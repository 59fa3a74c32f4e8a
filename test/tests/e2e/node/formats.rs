//! A data directory in another format is refused, and stays as it is.

use anyhow::ensure;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use warren_test::cluster::{Node, Runtime};

#[tokio::test]
async fn data_directory_in_another_format_is_refused_and_untouched() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    node.ok(&["down", "--yes"]).await?;
    node.exited().await?;
    let marker = node.data_dir().join("format");
    let own_format = std::fs::read(&marker)?;

    // Builds with the first format didn't write this file.
    std::fs::remove_file(&marker)?;
    expect_refusals(&node, "an earlier build").await?;

    std::fs::write(&marker, "999\n")?;
    expect_refusals(&node, "a later build").await?;

    std::fs::write(&marker, own_format)?;
    node.resume().await
}

async fn expect_refusals(node: &Node, reason: &str) -> anyhow::Result<()> {
    let before = contents(&node.data_dir())?;

    let refusals = [
        node.refused(&[]).await?,
        node.refused(&["--detach"]).await?,
        node.command(&["doctor"]).await?,
        node.command(&["cluster", "recover", "--force-new-cluster", "--yes"]).await?,
        node.command(&["cluster", "leave", "--force", "--yes"]).await?,
    ];
    for said in refusals {
        ensure!(said.code == Some(1), "{said:?}");
        ensure!(said.talk.contains(reason) && said.talk.contains("rename"), "{said:?}");
    }

    ensure!(contents(&node.data_dir())? == before, "the data directory has changed");
    Ok(())
}

/// Every path below `directory`, with its content if it's a regular file.
fn contents(directory: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(contents(&path)?);
        }

        let content = if path.is_file() { std::fs::read(&path)? } else { Vec::new() };
        found.insert(path, content);
    }
    Ok(found)
}
