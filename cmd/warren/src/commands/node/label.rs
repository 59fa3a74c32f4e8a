//! `warren node label`

use crate::client::{ClientArgs, change, node_error};
use crate::commands::Run;
use crate::error::{Error, Result};
use crate::flags::parse;
use crate::output;
use clap::Args;
use std::collections::BTreeMap;
use warren_core::spec::LabelKey;
use warren_wire::v1;

/// Change the labels of a node
///
/// Services use them with `--constraint node.labels.KEY==VALUE` and `placement.spread`. Labels that
/// a node gives itself with `warren up --node-label` are node.self.KEY. You cannot change those
/// here.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren node label worker-2 disk=ssd",
    "warren node label worker-2 disk-"
))]
pub struct Label {
    /// Hostname or ID of the node
    name: String,
    /// KEY=VALUE sets a label, KEY- removes it
    #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
    labels: Vec<String>,
}

impl Run for Label {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut set = BTreeMap::new();
        let mut remove = Vec::new();
        for argument in &self.labels {
            // `KEY-` removes a label, and `KEY=VALUE` sets one, even if the value ends in a dash.
            let key = match argument.strip_suffix('-').filter(|key| !key.contains('=')) {
                Some(key) => {
                    remove.push(key.to_owned());
                    key.to_owned()
                }
                None => {
                    let (key, value) = parse::pair(argument).map_err(Error::usage)?;
                    set.insert(key.clone(), value);
                    key
                }
            };
            LabelKey::parse(&key).map_err(Error::usage)?;
        }

        let client = client.connect().await?;
        let message = v1::LabelNodeRequest { node_id: self.name.clone(), set, remove };
        let response = client.nodes().label_node(change(message)?).await.map_err(node_error)?;
        let node = response.into_inner().node.unwrap_or_default();

        let labels: Vec<String> =
            node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        output::say(format_args!("{}: {}", node.hostname, labels.join(", ")));
        Ok(())
    }
}
