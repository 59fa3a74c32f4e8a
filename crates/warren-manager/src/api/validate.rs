//! Tries several changes on a copy of the state, so that `warren apply` can refuse a whole file.

use super::update::Resolved;
use super::{Api, dashboard};
use crate::access::Principal;
use crate::wall_clock::wall_now;
use warren_core::State;
use warren_core::command::{Command, Entry};
use warren_core::id::LogIndex;
use warren_wire::status::ApiError;
use warren_wire::v1;

impl Api {
    /// Checks each service against the state that the ones before it would leave. `last` is set to the name of the one
    /// that's being checked.
    pub(super) async fn validate(
        &self,
        request: v1::ValidateServicesRequest,
        principal: &Principal,
        last: &mut String,
    ) -> Result<v1::ValidateServicesResponse, ApiError> {
        let look = self.look().await?;
        let (mut state, skip_resolve) = (State::clone(&look.state), request.skip_resolve);
        if skip_resolve {
            state.forget_image_policy();
        }
        for spec in request.specs {
            last.clone_from(&spec.name);
            let known = spec.name.parse().ok().and_then(|name| state.service_named(&name)).cloned();
            let (spec, by) = (Some(spec), principal.actor());
            let command = match known {
                None => {
                    let asked = v1::CreateServiceRequest { spec, skip_resolve };
                    let spec = Box::new(self.new_spec(principal, &state, asked).await?);
                    Command::CreateService { spec, by }
                }
                Some(known) => {
                    let update_mask = vec![warren_manifest::REPLACE.to_owned()];
                    let asked = v1::UpdateServiceRequest {
                        spec,
                        update_mask,
                        skip_resolve,
                        ..Default::default()
                    };
                    let resolved = &mut Resolved::default();
                    let spec =
                        Box::new(self.intent(principal, &state, &known, &asked, resolved).await?);
                    let (service, expect) = (known.id, known.generation);
                    Command::UpdateService {
                        service,
                        expect,
                        spec,
                        by,
                        cause: String::new(),
                        freeze_override: None,
                    }
                }
            };
            dashboard::check(principal, &state, &command)?;
            let index = LogIndex(state.applied().0 + 1);
            if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } =
                &command
                && !skip_resolve
            {
                self.check_policy_on(&mut state, spec).await?;
            }
            state.apply(Entry { index, at: look.now, wall: wall_now(), command })?;
            // A large file must not starve other tasks on this thread.
            tokio::task::yield_now().await;
        }
        Ok(v1::ValidateServicesResponse {})
    }
}
