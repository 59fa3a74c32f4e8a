//! `warren __reference`: the pages of docs/reference that describe this binary, and its man pages.

mod cli;

#[cfg(node)]
use crate::config::KEYS;
use crate::error::Result;
use crate::output;
use clap::{Args, ValueEnum};
#[cfg(node)]
use std::fmt::Write as _;
use std::path::PathBuf;

/// Print a page of the reference
#[derive(Args, Debug)]
pub struct Reference {
    /// Page to print
    page: Page,
    /// Directory for the man pages
    #[arg(default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Page {
    /// All commands
    Cli,
    /// All configuration keys
    #[cfg(node)]
    Config,
    /// One man page for each command, written to the directory
    Man,
}

impl Reference {
    /// Describes the commands of `tree`, or the configuration.
    ///
    /// # Errors
    /// Standard output or the directory cannot be written.
    pub fn run(self, tree: clap::Command) -> Result {
        match self.page {
            Page::Cli => output::raw(cli::page(tree)),
            #[cfg(node)]
            Page::Config => output::raw(config()),
            Page::Man => {
                std::fs::create_dir_all(&self.dir)?;
                for (name, page) in manual(tree)? {
                    std::fs::write(self.dir.join(name), page)?;
                }
                Ok(())
            }
        }
    }
}

/// The man page of each command of `tree` with the name of its file, as in
/// `warren-service-update.1`.
///
/// # Errors
/// Never: the pages are written to memory.
pub fn manual(tree: clap::Command) -> Result<Vec<(String, Vec<u8>)>> {
    fn add(command: &clap::Command, pages: &mut Vec<(String, Vec<u8>)>) -> Result {
        let page = clap_mangen::Man::new(command.clone());
        let mut text = Vec::new();
        page.render(&mut text)?;
        pages.push((page.get_filename(), text));
        for subcommand in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            add(subcommand, pages)?;
        }
        Ok(())
    }

    let mut tree = tree.disable_help_subcommand(true);
    tree.build();
    let mut pages = Vec::new();
    add(&tree, &mut pages)?;
    Ok(pages)
}

/// What `docs/reference/config.md` says before its table.
#[cfg(node)]
const ABOUT_SETTINGS: &str = "\
# Settings of a node

Generated from the binary by `warren __reference config`.

A node reads its settings when it starts. If a setting has several values, the first of these counts:

1. a flag, as in `--docker-socket`
2. an environment variable, as in `WARREN_DOCKER_SOCKET`
3. the file `/etc/warren/warren.toml`, or the one that you name with `--config` or `WARREN_CONFIG`
4. the flags and variables of the last start
5. the default

In the file, a list can also be a TOML array. Warren refuses unknown keys. `warren node config` prints the settings, and
where each comes from.

| key | default | meaning |
|---|---|---|
";

#[cfg(node)]
fn config() -> String {
    let mut page = ABOUT_SETTINGS.to_owned();
    for key in KEYS {
        let default =
            if key.default.is_empty() { String::new() } else { format!("`{}`", key.default) };
        let _ = writeln!(page, "| `{}` | {default} | {} |", key.name, key.about);
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn every_command_has_a_man_page() {
        let pages: BTreeMap<_, _> = manual(crate::cli::tree()).unwrap().into_iter().collect();
        let page = |name: &str| String::from_utf8(pages[name].clone()).unwrap();
        assert!(page("warren.1").contains("warren\\-service(1)"), "{}", page("warren.1"));
        assert!(page("warren-service-update.1").contains("max\\-surge"));
    }

    #[test]
    fn the_pages_name_every_command_and_key() {
        let cli = cli::page(crate::cli::tree());
        for command in ["warren up", "warren service create", "warren node drain", "warren apply"] {
            assert!(cli.contains(&format!("## `{command}`")), "{command}");
        }
        assert!(!cli.contains("## `warren __reference`"), "hidden commands stay hidden");
        let config = config();
        for key in KEYS {
            assert!(config.contains(&format!("\n| `{}` |", key.name)), "{}", key.name);
        }
    }
}
