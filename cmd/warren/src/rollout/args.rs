//! The arguments that name a rollout.

use crate::client::{Client, request, service_error};
use crate::error::Result;
use clap::Args;
use warren_core::id::RolloutId;
use warren_wire::v1;

/// A service, and perhaps one of its rollouts.
#[derive(Args, Debug)]
pub struct RolloutArgs {
    /// Name or ID of the service
    pub name: String,
    /// The rollout that you mean, as in r7; no rollout that started later is affected [default: the
    /// latest]
    #[arg(long, value_name = "ID")]
    pub rollout: Option<RolloutId>,
}

impl RolloutArgs {
    /// The value for a request's field `rollout_id`.
    pub fn id(&self) -> String {
        self.rollout.map(|id| id.to_string()).unwrap_or_default()
    }

    /// Reads the rollout.
    ///
    /// # Errors
    /// There is no such service or rollout.
    pub async fn get(&self, client: &Client) -> Result<v1::Rollout> {
        let message =
            v1::GetRolloutRequest { service_id: self.name.clone(), rollout_id: self.id() };
        let response =
            client.rollouts().get_rollout(request(message)).await.map_err(service_error)?;
        Ok(response.into_inner().rollout.unwrap_or_default())
    }
}
