//! The bridge network that this node's tasks join.

use crate::network::kernel::probe_namespace::probe_address;
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT, scope_filter};
use crate::runtime::{NetworkSpec, RuntimeError, Scope, label};
use bollard::ClientVersion;
use bollard::models::{Ipam, IpamConfig, Network, NetworkCreateRequest};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use std::collections::HashMap;

/// Maximum length of a network interface name.
const INTERFACE_NAME_BYTES_MAX: usize = 15;

/// The API version of Docker 28. Docker 27 refuses the gateway mode `nat-unprotected`.
const UNPROTECTED_SINCE: ClientVersion = ClientVersion { major_version: 1, minor_version: 48 };

/// Creates the network if it does not exist, and checks its subnet if it does.
pub(super) async fn prepare(
    client: &Client,
    scope: &Scope,
    spec: &NetworkSpec,
) -> Result<(), RuntimeError> {
    let what = format!("network {} ({})", spec.name, spec.subnet);
    if let Some(network) = find(client, scope, &spec.name).await? {
        return check_subnet(&network, spec);
    }

    // Refuse a name that's taken. The engine would accept it, but then couldn't start containers in
    // either network.
    if find_by_name(client, HashMap::new(), &spec.name).await?.is_some() {
        let why = format!(
            "a network with this name exists and is not Warren's: remove it (docker network rm {})",
            spec.name
        );
        return Err(RuntimeError::Conflict { what, why });
    }

    let mut request = request(scope, spec);
    if client.docker.client_version() >= UNPROTECTED_SINCE {
        // Turn off Docker's filtering, which would drop packets from other nodes whenever its rules
        // get ahead of Warren's, as they do after a firewall reload. Warren's own table keeps other
        // machines out.
        let mode = "com.docker.network.bridge.gateway_mode_ipv4".to_owned();
        request.options.get_or_insert_default().insert(mode, "nat-unprotected".to_owned());
    }

    match client.call(&what, CHANGE_TIMEOUT, client.docker.create_network(request)).await {
        Ok(_) => Ok(()),
        Err(RuntimeError::Refused { what, why } | RuntimeError::Conflict { what, why })
            if why.to_ascii_lowercase().contains("pool overlap") =>
        {
            let why = format!(
                "another network of this machine has some of these addresses ({why}): remove that \
                 network, or give this node another subnet"
            );
            Err(RuntimeError::Conflict { what, why })
        }
        Err(error) => Err(error),
    }
}

/// The engine's ID for Warren's network with this name.
pub(super) async fn id(client: &Client, scope: &Scope, name: &str) -> Result<String, RuntimeError> {
    let network = find(client, scope, name).await?;
    network.and_then(|network| network.id).ok_or_else(|| RuntimeError::Conflict {
        what: format!("network {name}"),
        why: "it was deleted, and Warren is creating it again".to_owned(),
    })
}

async fn find(client: &Client, scope: &Scope, name: &str) -> Result<Option<Network>, RuntimeError> {
    find_by_name(client, scope_filter(scope), name).await
}

async fn find_by_name(
    client: &Client,
    filters: HashMap<String, Vec<String>>,
    name: &str,
) -> Result<Option<Network>, RuntimeError> {
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let listing = client.docker.list_networks(Some(options));
    let networks = client.call("listing networks", READ_TIMEOUT, listing).await?;
    Ok(networks.into_iter().find(|network| network.name.as_deref() == Some(name)))
}

/// Deletes every network of this scope.
pub(super) async fn remove(client: &Client, scope: &Scope) -> Result<(), RuntimeError> {
    let options = ListNetworksOptionsBuilder::new().filters(&scope_filter(scope)).build();
    let listing = client.docker.list_networks(Some(options));
    for network in client.call("listing networks", READ_TIMEOUT, listing).await? {
        let name = network.name.unwrap_or_default();
        let id = network.id.unwrap_or_default();
        let call = client.docker.remove_network(&id);
        match client.call(&format!("network {name}"), CHANGE_TIMEOUT, call).await {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
            Err(RuntimeError::Refused { what, why }) if why.contains("active endpoints") => {
                let why = format!("{why}: disconnect the containers that are not Warren's from it");
                return Err(RuntimeError::Conflict { what, why });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn check_subnet(found: &Network, spec: &NetworkSpec) -> Result<(), RuntimeError> {
    let config = found.ipam.as_ref().and_then(|ipam| ipam.config.as_ref()?.first());
    let subnet = config.and_then(|config| config.subnet.as_deref()).unwrap_or("no subnet");
    if subnet == spec.subnet.to_string() {
        return Ok(());
    }
    Err(RuntimeError::Conflict {
        what: format!("network {} ({})", spec.name, spec.subnet),
        why: format!(
            "it exists with {subnet}: remove its containers and then the network (docker network rm \
             {}), and Warren creates it again",
            spec.name
        ),
    })
}

fn request(scope: &Scope, spec: &NetworkSpec) -> NetworkCreateRequest {
    let mut options = HashMap::new();
    if spec.name.len() <= INTERFACE_NAME_BYTES_MAX {
        options.insert("com.docker.network.bridge.name".to_owned(), spec.name.clone());
    }
    if let Some(mtu) = spec.mtu {
        options.insert("com.docker.network.driver.mtu".to_owned(), mtu.to_string());
    }

    let pool = IpamConfig {
        subnet: Some(spec.subnet.to_string()),
        gateway: Some(spec.gateway.to_string()),
        ip_range: Some(spec.runtime_range().to_string()),
        auxiliary_addresses: Some(
            [("probe".to_owned(), probe_address(spec.subnet).to_string())].into(),
        ),
    };
    NetworkCreateRequest {
        name: spec.name.clone(),
        driver: Some("bridge".to_owned()),
        attachable: Some(true),
        ipam: Some(Ipam { config: Some(vec![pool]), ..Default::default() }),
        options: Some(options),
        labels: Some(HashMap::from([
            (label::CLUSTER.to_owned(), scope.cluster.clone()),
            (label::NODE.to_owned(), scope.node.to_string()),
        ])),
        ..Default::default()
    }
}
