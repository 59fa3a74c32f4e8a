//! `warren traffic`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::commands::service::inspect::version;
use crate::error::{Error, Result};
use crate::{output, rollout};
use clap::{Args, Subcommand};
use warren_core::spec::ServiceName;
use warren_core::units::Weight;
use warren_wire::internal;
use warren_wire::v1;

/// Override this node's traffic weights in an emergency, when no manager is available
#[derive(Subcommand, Debug)]
pub enum Traffic {
    Set(Set),
    Clear(Clear),
}

run_subcommand!(Traffic: Set, Clear);

/// Send the traffic of a service to other versions, on this machine only
///
/// This is for an emergency: a new version fails, and no manager is reachable. Otherwise, use
/// `warren service rollback`. Run the command as root on each node that clients use. It applies to
/// DNS, routes, published ports and virtual addresses, and ends when there is a leader again. The
/// leader writes the change to the audit log.
#[derive(Args, Debug)]
#[command(after_help = examples!("sudo warren traffic set web v1=100"))]
pub struct Set {
    /// Name of the service
    service: ServiceName,
    /// Percentage of the traffic for each version, as in v1=90 v2=10
    #[arg(required = true, value_name = "VERSION=PERCENT", value_parser = share)]
    shares: Vec<(u32, Weight)>,
}

fn share(text: &str) -> Result<(u32, Weight), String> {
    let (number, weight) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} has no weight: write VERSION=PERCENT, as in v1=100"))?;
    Ok((version(number)?, weight.parse()?))
}

impl Run for Set {
    async fn run(self, client: &ClientArgs) -> Result {
        let weights = weights(&self.shares)?;
        change(client, &self.service, weights).await?;

        let shares = self.shares.iter().map(|(version, weight)| format!("{weight} to v{version}"));
        let shares = shares.collect::<Vec<_>>().join(", ");
        let name = &self.service;
        output::say(format_args!(
            "{name}: this machine sends {shares}, until a manager leads again; `warren traffic clear {name}` undoes it"
        ));
        Ok(())
    }
}

/// Validates the weights.
fn weights(shares: &[(u32, Weight)]) -> Result<Vec<v1::VersionWeight>> {
    for (i, (version, _)) in shares.iter().enumerate() {
        if shares[..i].iter().any(|(other, _)| other == version) {
            return Err(Error::usage(format!("v{version} is named twice: keep one")));
        }
    }

    let all: u32 = shares.iter().map(|(_, weight)| u32::from(weight.per_mille())).sum();
    if all != u32::from(Weight::FULL.per_mille()) {
        let why = format!("the weights add up to {}, not to 100%", rollout::share(all));
        let hint = "name every version that gets traffic, as in v1=90 v2=10";
        return Err(Error::usage(why).hint(hint));
    }

    let weight = |(version, weight): &(u32, Weight)| v1::VersionWeight {
        version: *version,
        per_mille: weight.per_mille().into(),
    };
    Ok(shares.iter().map(weight).collect())
}

/// Clear the override that `warren traffic set` made on this machine
///
/// The service gets the traffic split that the last manager had set.
#[derive(Args, Debug)]
#[command(after_help = examples!("sudo warren traffic clear web"))]
pub struct Clear {
    /// Name of the service
    service: ServiceName,
}

impl Run for Clear {
    async fn run(self, client: &ClientArgs) -> Result {
        change(client, &self.service, Vec::new()).await?;
        output::say(format_args!("{}: the cluster's traffic split applies again", self.service));
        Ok(())
    }
}

/// Sends an override to the local node. Without weights, it clears the current one.
async fn change(
    client: &ClientArgs,
    service: &ServiceName,
    weights: Vec<v1::VersionWeight>,
) -> Result {
    let change = internal::TrafficChange { service: service.to_string(), weights, user: user() };
    Ok(warren_node::set_traffic(&client.data_dir(), change).await?)
}

/// The name of the person at the terminal, for the audit log. With `sudo`, that is not root.
fn user() -> String {
    let named = |variable| std::env::var(variable).ok().filter(|name| !name.is_empty());
    ["SUDO_USER", "USER"].into_iter().find_map(named).unwrap_or_else(|| "root".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_must_sum_to_100_percent() {
        let of = |texts: &[&str]| -> Result<Vec<(u32, u32)>, String> {
            let shares: Vec<_> = texts.iter().map(|text| share(text).unwrap()).collect();
            let weights = weights(&shares).map_err(|failure| failure.to_string())?;
            Ok(weights.iter().map(|one| (one.version, one.per_mille)).collect())
        };
        assert_eq!(of(&["v1=100"]), Ok(vec![(1, 1000)]));
        assert_eq!(of(&["1=97.5%", "v2=2.5"]), Ok(vec![(1, 975), (2, 25)]));
        assert!(of(&["v1=90"]).unwrap_err().contains("add up to 90%, not to 100%"));
        assert!(of(&["v1=50", "v1=50"]).unwrap_err().contains("v1 is named twice"));
        let wrong = [("v1", "VERSION=PERCENT"), ("new=1", "write 3 or v3"), ("v1=x", "0 to 100")];
        for (text, says) in wrong {
            assert!(share(text).unwrap_err().contains(says), "{text}");
        }
    }
}
