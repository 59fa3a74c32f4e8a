//! What a command knows about the node on its own machine. A build that's only a client has none.

pub use implementation::{as_user, connect, id, why_no_socket};

#[cfg(node)]
mod implementation {
    use crate::client::ClientArgs;
    use crate::client::managers::first_trusted;
    use crate::error::{Error, Exit, Result};
    use nix::unistd::geteuid;
    use std::path::Path;
    use tonic::codegen::http::HeaderMap;
    use tonic::transport::Channel;
    use warren_core::cluster::known_managers::Conclusion;
    use warren_manager::access::{Principal, vouch};
    use warren_node::NodeFiles;
    use warren_wire::discovery::discover_managers;
    use warren_wire::pki::Via;

    /// The ID of the node that runs in a data directory.
    pub fn id(data_dir: &Path) -> Result<Option<String>> {
        let process = warren_node::running_process(data_dir)?;
        Ok(process.and_then(|(_, run)| run).map(|run| run.node_id))
    }

    /// The error if the data directory belongs to a running worker, which doesn't serve the API.
    pub fn why_no_socket(client: &ClientArgs) -> Option<Error> {
        if client.socket.is_some() {
            return None;
        }
        let (_, run) = warren_node::running_process(&client.data_dir()).ok()??;
        let run = run.filter(|run| run.role == "worker")?;
        let why =
            format!("this machine is node {}, a worker: only managers serve the API", run.node_id);
        Some(Error::new(Exit::Unreachable, why).hint(format!(
            "run the command on a manager: {}",
            warren_node::managers_of(&client.data_dir()).join(", ")
        )))
    }

    /// Connects to a manager as the node with this data directory. `None` if no manager has a
    /// leader, or if the user may not read the node's key.
    pub async fn connect(data_dir: &Path) -> Option<Channel> {
        let NodeFiles { member, credentials, .. } = NodeFiles::read(data_dir).ok()?;
        let ca = credentials.borrow().as_ref()?.authority_der().ok()?;
        let discovery =
            discover_managers(&member.managers, &ca, &credentials, &[], &Via::Direct).await;
        let trusted = match discovery.conclusion {
            Conclusion::Changed { managers, .. } => managers,
            Conclusion::Unchanged | Conclusion::Unconfirmed { .. } => member.managers,
        };
        first_trusted(discovery.channels, &trusted)
    }

    /// Names the user in a request on a connection from [`connect`].
    pub fn as_user(headers: &mut HeaderMap) {
        vouch(&Principal::Local { uid: geteuid().as_raw() }, headers);
    }
}

#[cfg(not(node))]
mod implementation {
    use crate::client::ClientArgs;
    use crate::error::{Error, Exit, Result};
    use std::path::Path;
    use tonic::codegen::http::HeaderMap;
    use tonic::transport::Channel;

    pub fn id(_: &Path) -> Result<Option<String>> {
        Ok(None)
    }

    pub fn why_no_socket(client: &ClientArgs) -> Option<Error> {
        if client.socket.is_some() || client.data_dir.is_some() {
            return None;
        }
        Some(Error::new(Exit::Unreachable, "you aren't logged in to a cluster").hint(
            "set up a server with `warren node add USER@HOST`, or use an existing cluster with `warren login`",
        ))
    }

    pub fn connect(_: &Path) -> impl Future<Output = Option<Channel>> {
        std::future::ready(None)
    }

    pub fn as_user(_: &mut HeaderMap) {}
}
