//! Reads and prints the cluster's problems.

use crate::client::{Client, failover_request};
use crate::error::Result;
use warren_wire::v1;

/// Everything that needs attention and that the caller may see, most urgent first.
///
/// # Errors
/// The cluster is unreachable, or has no leader.
pub async fn read(client: &Client) -> Result<Vec<v1::Problem>> {
    read_for(client, "").await
}

/// The same for one app or service.
///
/// # Errors
/// As for [`read`], or there is none of that name.
pub async fn read_for(client: &Client, name: &str) -> Result<Vec<v1::Problem>> {
    let request = failover_request(v1::ListProblemsRequest { name: name.to_owned() });
    Ok(client.clusters().list_problems(request).await?.into_inner().problems)
}

/// A problem on one line.
pub fn line(problem: &v1::Problem) -> String {
    format!("{}: {}", problem.subject, problem.text)
}
