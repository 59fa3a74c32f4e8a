//! `warren version`

use crate::client::{ClientArgs, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use serde::Serialize;
use warren_wire::v1;

/// Show the version
#[derive(Args, Debug)]
pub struct Version {
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Versions {
    /// The version of this binary.
    client: &'static str,
    /// The version of the node, or `None` if none is reachable.
    node: Option<String>,
}

impl Run for Version {
    async fn run(self, client: &ClientArgs) -> Result {
        let versions = Versions { client: env!("CARGO_PKG_VERSION"), node: node(client).await };
        output::print(self.output.output, &versions, |versions| {
            let node = versions.node.clone().unwrap_or_else(|| "does not respond".into());
            output::pairs(&[("warren", versions.client.into()), ("node", node)])
        })
    }
}

async fn node(client: &ClientArgs) -> Option<String> {
    let client = client.connect().await.ok()?;
    let request = request(v1::GetClusterRequest {});
    client.clusters().get_cluster(request).await.ok().map(|response| response.into_inner().version)
}
