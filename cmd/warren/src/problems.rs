//! Reads the cluster's problems.

use crate::client::{Client, request};
use crate::error::Result;
use warren_wire::v1;

/// Everything that needs attention and that the caller may see, most urgent first.
///
/// # Errors
/// The cluster is unreachable, or has no leader.
pub async fn read(client: &Client) -> Result<Vec<v1::Problem>> {
    let listed = client.clusters().list_problems(request(v1::ListProblemsRequest {})).await?;
    Ok(listed.into_inner().problems)
}
