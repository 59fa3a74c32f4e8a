//! `warren cluster update`

use crate::client::{ClientArgs, change};
use crate::commands::Run;
use crate::error::Result;
use crate::output;
use clap::Args;
use warren_wire::v1;

/// Name the cluster, or say which load balancers and CDNs are in front of it
///
/// Warren trusts the client address that those proxies pass on, for all routes and published ports.
/// `warren cluster info` shows the current settings.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
#[command(after_help = examples!(
    "warren cluster update --name production",
    "warren cluster update --trusted-proxies 10.0.0.5,10.0.0.6 --proxy-protocol true",
    "warren cluster update --trusted-proxies 173.245.48.0/20,2400:cb00::/32"
))]
pub struct Update {
    /// What the dashboard and `warren status` call the cluster
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Networks of the proxies, separated by commas or white space; this replaces the list, and ""
    /// empties it
    #[arg(long, value_name = "NETWORKS")]
    trusted_proxies: Option<Vec<String>>,
    /// Whether they start connections to ports 80 and 443 with a PROXY protocol header
    #[arg(long, value_name = "true|false")]
    proxy_protocol: Option<bool>,
}

impl Run for Update {
    async fn run(self, client: &ClientArgs) -> Result {
        let trusted_proxies = self.trusted_proxies.map(|lists| {
            let networks =
                lists.join(" ").replace(',', " ").split_whitespace().map(str::to_owned).collect();
            v1::Networks { networks }
        });
        let update = v1::UpdateClusterRequest {
            trusted_proxies,
            proxy_protocol: self.proxy_protocol,
            name: self.name,
        };
        client.connect().await?.clusters().update_cluster(change(update)?).await?;
        output::say("updated the cluster's settings");
        Ok(())
    }
}
