//! Reads and prints the cluster's problems.

use crate::client::{Client, failover_request};
use crate::error::Result;
use warren_wire::v1;

/// What to list the problems of. An app and a service can have the same name.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    App(&'a str),
    Service(&'a str),
}

/// Everything that needs attention and that the caller may see, most urgent first.
///
/// # Errors
/// The cluster is unreachable, or has no leader.
pub async fn read(client: &Client) -> Result<Vec<v1::Problem>> {
    list(client, v1::ListProblemsRequest::default()).await
}

/// The same for one app or service.
///
/// # Errors
/// As for [`read`], or there is none of that name.
pub async fn read_for(client: &Client, subject: Subject<'_>) -> Result<Vec<v1::Problem>> {
    let mut message = v1::ListProblemsRequest::default();
    match subject {
        Subject::App(name) => name.clone_into(&mut message.app),
        Subject::Service(name) => name.clone_into(&mut message.service_id),
    }
    list(client, message).await
}

async fn list(client: &Client, message: v1::ListProblemsRequest) -> Result<Vec<v1::Problem>> {
    Ok(client.clusters().list_problems(failover_request(message)).await?.into_inner().problems)
}

/// A problem on one line.
pub fn line(problem: &v1::Problem) -> String {
    format!("{}: {}", problem.subject, problem.text)
}
