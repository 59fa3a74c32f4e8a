//! `warren node config`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::config::{KEYS, NodeFlags, node_config, settings};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use serde::Serialize;

/// Show the settings that `warren up` would use on this machine, and where each comes from
#[derive(Args, Debug)]
pub struct Config {
    #[command(flatten)]
    node: NodeFlags,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct ShownSetting {
    key: &'static str,
    value: String,
    from: String,
}

impl Run for Config {
    async fn run(self, client: &ClientArgs) -> Result {
        let settings = settings(&self.node, client, |name| std::env::var(name).ok())?;
        node_config(&settings)?;

        let mut shown = Vec::new();
        for key in KEYS {
            let Some(setting) = settings.get(key.name) else { continue };
            let is_secret = key.name == "token" && !setting.value.is_empty();
            let value = if is_secret { "(not shown)".to_owned() } else { setting.value.clone() };
            shown.push(ShownSetting { key: key.name, value, from: setting.source.to_string() });
        }

        output::print(self.output.output, &shown, |shown| {
            let rows = shown
                .iter()
                .map(|row| vec![row.key.to_owned(), format!("{:?}", row.value), row.from.clone()]);
            output::table(&["KEY", "VALUE", "FROM"], rows)
        })
    }
}
