//! Tries several changes on a copy of the state, so that `warren apply` can refuse a whole file.

use super::{Api, dashboard};
use crate::access::Principal;
use crate::wall_clock::wall_now;
use warren_core::State;
use warren_core::command::{Command, Entry};
use warren_core::id::LogIndex;
use warren_wire::status::ApiError;
use warren_wire::v1;

impl Api {
    /// Checks each service against the state that the ones before it would leave. `last` is set to
    /// the name of the one that's being checked.
    pub(super) async fn validate(
        &self,
        request: v1::ValidateServicesRequest,
        principal: &Principal,
        last: &mut String,
    ) -> Result<v1::ValidateServicesResponse, ApiError> {
        let consent = principal.consent(&request.accept)?;
        let snapshot = self.linearizable_read().await?;
        let mut state = State::clone(&snapshot.state);
        let skip_resolve = request.skip_resolve;
        if skip_resolve {
            state.forget_image_policy();
        }

        for (position, spec) in request.specs.into_iter().enumerate() {
            last.clone_from(&spec.name);
            let command =
                Box::pin(self.command_for_spec(principal, &state, spec, skip_resolve)).await;
            let command = command.map_err(|error| in_spec(error, &format!("specs[{position}]")))?;
            dashboard::check(principal, &state, &command)?;

            let index = LogIndex(state.applied().0 + 1);
            if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } =
                &command
                && !skip_resolve
            {
                self.check_policy_on(&mut state, spec).await?;
            }
            let command = command.accepting(consent.clone());
            state.apply(Entry { index, at: snapshot.now, wall: wall_now(), command })?;

            // A large file must not starve other tasks on this thread.
            tokio::task::yield_now().await;
        }
        Ok(v1::ValidateServicesResponse {})
    }

    /// The command that creates a service with this spec, or replaces its spec if it exists.
    async fn command_for_spec(
        &self,
        principal: &Principal,
        state: &State,
        spec: v1::ServiceSpec,
        skip_resolve: bool,
    ) -> Result<Command, ApiError> {
        let by = principal.actor();
        let existing = spec.name.parse().ok().and_then(|name| state.service_named(&name)).cloned();
        let Some(service) = existing else {
            let request =
                v1::CreateServiceRequest { spec: Some(spec), skip_resolve, accept: Vec::new() };
            let spec = self.new_spec(principal, state, request).await?;
            return Ok(Command::CreateService { spec: Box::new(spec), by });
        };

        let request = v1::UpdateServiceRequest {
            spec: Some(spec),
            update_mask: vec![warren_manifest::REPLACE.to_owned()],
            skip_resolve,
            ..Default::default()
        };
        let spec = self.resolved_spec(principal, state, &service, &request, &mut None).await?;
        Ok(Command::UpdateService {
            service: service.id,
            expect: service.generation,
            spec: Box::new(spec),
            by,
            cause: String::new(),
        })
    }
}

/// Points an error about a spec's field at that spec in the request, which is the field `parent`.
pub(super) fn in_spec(error: ApiError, parent: &str) -> ApiError {
    let Some(path) = error.request_path() else { return error };
    let path = path.strip_prefix("spec.").unwrap_or(path);
    let path =
        if matches!(path, "" | "spec") { parent.to_owned() } else { format!("{parent}.{path}") };
    error.at(path)
}
