//! Calls that store and list registry logins.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot};
use crate::relay::LOGIN_REJECTED;
use tonic::Request;
use v1::registries_server::Registries;
use warren_core::command::Command;
use warren_core::objects::registry::{LoginChange, RegistryLogin, RegistryPrefix};
use warren_core::objects::task::Task;
use warren_core::prefetch::WhichImage;
use warren_core::time::millis;
use warren_wire::convert::{text, validate_text};
use warren_wire::status::{ApiError, Code};
use warren_wire::{internal, v1};

/// The maximum size of a password. Google's are whole service account keys, of about 2.5 KB.
const PASSWORD_BYTES_MAX: usize = 16 * 1024;

impl Registries for Api {
    async fn set_registry_login(
        &self,
        request: Request<v1::SetRegistryLoginRequest>,
    ) -> RpcResult<v1::SetRegistryLoginResponse> {
        let apply = |request, author| self.log_in(request, author);
        let respond = |_: &Written| Ok(v1::SetRegistryLoginResponse {});
        self.write("SetRegistryLogin", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn delete_registry_login(
        &self,
        request: Request<v1::DeleteRegistryLoginRequest>,
    ) -> RpcResult<v1::DeleteRegistryLoginResponse> {
        let apply = |request: v1::DeleteRegistryLoginRequest, author: Author| async move {
            let prefix = text("prefix", &request.prefix)?;
            let by = author.by.clone();
            let change = LoginChange::Removed;
            self.commit_as(&author, Command::ChangeLogin { prefix, change, by }).await
        };
        let respond = |_: &Written| Ok(v1::DeleteRegistryLoginResponse {});
        self.write("DeleteRegistryLogin", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_registry_logins(
        &self,
        request: Request<v1::ListRegistryLoginsRequest>,
    ) -> RpcResult<v1::ListRegistryLoginsResponse> {
        self.read("ListRegistryLogins", request, |snapshot, _| {
            let logins = snapshot
                .state
                .logins()
                .map(|(prefix, login)| render_login(snapshot, prefix, login));
            Ok(v1::ListRegistryLoginsResponse { logins: logins.collect() })
        })
        .await
    }
}

impl Api {
    async fn log_in(
        &self,
        request: v1::SetRegistryLoginRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let v1::SetRegistryLoginRequest { prefix, username, password, skip_check } = request;
        let prefix: RegistryPrefix = text("prefix", &prefix)?;
        validate_text("username", &username, 256)?;
        if username.is_empty() {
            return Err(ApiError::field("username", "is empty"));
        }
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(ApiError::field("password", "write 1 byte to 16 KiB"));
        }

        let sealed = self.manager.secrets.seal(&prefix.purpose(), password.as_bytes())?;
        if !skip_check {
            let host = prefix.host().to_owned();
            let username = username.clone();
            let login = internal::Credentials { host, username, password };
            self.manager.relay().check_login(login).await.map_err(|error| {
                let hint =
                    "nothing was stored; to store the login without trying it, add --skip-check";
                if error.reason == LOGIN_REJECTED {
                    ApiError::field("password", error.message)
                } else {
                    ApiError::new(Code::FailedPrecondition, error.message).hint(hint)
                }
            })?;
        }

        let change = LoginChange::Set { username, password: sealed };
        let by = author.by.clone();
        self.commit_as(&author, Command::ChangeLogin { prefix, change, by }).await
    }
}

fn render_login(
    snapshot: &Snapshot,
    prefix: &RegistryPrefix,
    login: &RegistryLogin,
) -> v1::RegistryLogin {
    let state = &snapshot.state;
    let was_rejected = |task: &Task| {
        task.changed >= login.since
            && task.end.as_ref().is_some_and(|end| end.login_rejected)
            && state.login_of(task, WhichImage::Own).is_some_and(|(used, _)| used == prefix)
    };
    let rejected = state.tasks().filter(|task| was_rejected(task)).map(|task| task.changed).max();
    v1::RegistryLogin {
        prefix: prefix.to_string(),
        username: login.username.clone(),
        by: login.by.to_string(),
        set_unix_ms: login.wall.0,
        rejected_ago_ms: rejected.map(|at| millis(snapshot.now.since(at))),
    }
}
