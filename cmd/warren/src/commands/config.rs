//! `warren config`

use super::files::{self, Create, Ls, Rm, Update};
use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde::Serialize;
use warren_core::spec::FileKind;
use warren_wire::v1;

/// Manage configuration files for services
///
/// The cluster stores these files and mounts them into tasks. For the settings of a node, see
/// `warren node config`.
#[derive(Subcommand, Debug)]
pub enum Config {
    /// Create a config
    ///
    /// The content comes from a file or from standard input and is stored unchanged, up to 500 KiB.
    /// Anyone who can view services can read it: for passwords and keys, use `warren secret`.
    #[command(after_help = examples!("warren config create nginx.conf ./nginx.conf"))]
    Create(Create),
    /// Add a new version to a config
    ///
    /// Services stay on their current version. `warren service update NAME --config-rotate`
    /// switches a service to the latest one, and a rollback restores the old one.
    #[command(after_help = examples!("warren config update nginx.conf ./nginx.conf"))]
    Update(Update),
    /// List configs
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Show the content and versions of a config, and the services that use it
    ///
    /// Content that is not text is shown only with `--output json` or `yaml`, in base64 as
    /// `content_base64`.
    Inspect(Inspect),
    /// Delete a config and all its versions
    ///
    /// Warren refuses this while a version of a service uses it. That includes old versions that
    /// are kept for a rollback.
    #[command(after_help = examples!("warren config rm nginx.conf"))]
    Rm(Rm),
}

impl Run for Config {
    async fn run(self, client: &ClientArgs) -> Result {
        match self {
            Self::Create(command) => command.run(FileKind::Config, client).await,
            Self::Update(command) => command.run(FileKind::Config, client).await,
            Self::Ls(command) => command.run(FileKind::Config, client).await,
            Self::Inspect(command) => command.run(client).await,
            Self::Rm(command) => command.run(FileKind::Config, client).await,
        }
    }
}

/// Show the content and versions of a config, and the services that use it
#[derive(Args, Debug)]
#[command(after_help = examples!("warren config inspect nginx.conf --raw"))]
pub struct Inspect {
    /// Name of the config
    name: String,
    /// Version to show [default: the newest]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    version: u32,
    /// Print only the content, unchanged
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    file: v1::FileInfo,
    #[serde(flatten)]
    content: Content,
}

/// The content in a form that keeps every byte.
#[derive(Serialize, PartialEq, Debug)]
#[serde(untagged)]
enum Content {
    Text { content: String },
    Bytes { content_base64: String },
}

impl Content {
    fn of(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(content) => Self::Text { content },
            Err(error) => Self::Bytes { content_base64: BASE64_STANDARD.encode(error.as_bytes()) },
        }
    }

    /// The human-readable output. Content with control characters is not shown, because it could
    /// move the cursor or change colours.
    fn page(&self, name: &str) -> String {
        let plain = |c: char| !c.is_control() || matches!(c, '\n' | '\r' | '\t');
        match self {
            Self::Text { content } if content.chars().all(plain) => {
                let end = if content.ends_with('\n') { "" } else { "\n" };
                format!("{content}{end}")
            }
            Self::Text { .. } | Self::Bytes { .. } => {
                format!(
                    "(not text: `warren config inspect {name} --raw > FILE` writes it to a file)\n"
                )
            }
        }
    }
}

impl Run for Inspect {
    async fn run(self, client: &ClientArgs) -> Result {
        let kind = FileKind::Config;
        let (file, content) = files::get(kind, self.name, self.version, client).await?;
        if self.raw {
            return output::raw(content);
        }
        let shown = Shown { file, content: Content::of(content) };
        output::print(self.output.output, &shown, |Shown { file, content }| {
            format!("{}\n{}", files::page(kind, file), content.page(&file.name))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_content_is_preserved_but_not_printed_to_the_terminal() {
        let of = |bytes: &[u8]| {
            let shown =
                Shown { file: v1::FileInfo::default(), content: Content::of(bytes.to_vec()) };
            let json = serde_json::to_value(&shown).unwrap();
            (json["content"].clone(), json["content_base64"].clone(), shown.content.page("app"))
        };
        let nothing = serde_json::Value::Null;
        let (text, bytes, page) = of("größe=1".as_bytes());
        assert_eq!((text, bytes, page.as_str()), ("größe=1".into(), nothing.clone(), "größe=1\n"));
        let (text, bytes, page) = of(b"\xff\0");
        assert_eq!((text, bytes), (nothing.clone(), "/wA=".into()));
        assert!(page.contains("app --raw > FILE"), "{page}");
        let (text, bytes, page) = of(b"\x1b[2J");
        assert_eq!((text, bytes), ("\u{1b}[2J".into(), nothing));
        assert!(!page.contains('\u{1b}'), "{page}");
    }
}
