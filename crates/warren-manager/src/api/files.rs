//! Creates, updates and shows secrets and configs. The content of a secret is encrypted here and
//! never shown again.

use super::certificates::check_secret;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Request;
use v1::files_server::Files;
use warren_core::State;
use warren_core::command::{Command, Rejection};
use warren_core::objects::secret::{CONFIG_BYTES_MAX, NewVersion, SECRET_BYTES_MAX};
use warren_core::spec::{FileKind, FileName, FileVersion, Template};
use warren_wire::convert::{self, file, text};
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;
use zeroize::Zeroizing;

/// Maximum attempts to write a file. An attempt fails if someone else created a version
/// concurrently, or if the seal key was rotated.
const CONFLICTS_MAX: u32 = 8;

/// The linear backoff step between attempts, since this manager may still be waiting for the new
/// key.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);

impl Files for Api {
    async fn create_file(
        &self,
        request: Request<v1::CreateFileRequest>,
    ) -> RpcResult<v1::CreateFileResponse> {
        let apply = |request, author| self.store_new_file(request, author);
        let respond =
            |written: &Written| Ok(v1::CreateFileResponse { file: Some(written.file()?) });
        self.write("CreateFile", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn update_file(
        &self,
        request: Request<v1::UpdateFileRequest>,
    ) -> RpcResult<v1::UpdateFileResponse> {
        let apply = |request, author| self.store_new_version(request, author);
        let respond =
            |written: &Written| Ok(v1::UpdateFileResponse { file: Some(written.file()?) });
        self.write("UpdateFile", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_files(
        &self,
        request: Request<v1::ListFilesRequest>,
    ) -> RpcResult<v1::ListFilesResponse> {
        let request = request.into_inner();
        let work = Box::pin(async move {
            let kind = file::kind("kind", request.kind)?;
            let state = self.linearizable_read().await?.state;
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                state.stored_files(kind),
                |stored| stored.name.to_string(),
                |stored| file::info(&state, stored),
            );
            Ok(v1::ListFilesResponse { files: page.items, next_page_token: page.next_page_token })
        });
        self.call("ListFiles", CALL_TIMEOUT, work).await
    }

    async fn get_file(
        &self,
        request: Request<v1::GetFileRequest>,
    ) -> RpcResult<v1::GetFileResponse> {
        let work = Box::pin(self.show_file(request.into_inner()));
        self.call("GetFile", CALL_TIMEOUT, work).await
    }

    async fn delete_file(
        &self,
        request: Request<v1::DeleteFileRequest>,
    ) -> RpcResult<v1::DeleteFileResponse> {
        let apply = |request: v1::DeleteFileRequest, author: Author| async move {
            let (kind, name) = parse_name(request.kind, &request.name)?;
            let by = author.by.clone();
            self.commit_as(&author, Command::RemoveFile { kind, name, by }).await
        };
        let respond = |_: &Written| Ok(v1::DeleteFileResponse {});
        self.write("DeleteFile", CALL_TIMEOUT, request, apply, respond).await
    }
}

impl Api {
    async fn store_new_file(
        &self,
        request: v1::CreateFileRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let content = Zeroizing::new(request.content);
        let (kind, name) = parse_name(request.kind, &request.name)?;
        let bytes = size(kind, &content)?;
        let labels = convert::labels("labels", request.labels)?;

        self.write_sealed(&author, || {
            let body = self.manager.secrets.seal_file(kind, &name, FileVersion(1), &content)?;
            let file = NewVersion { kind, name: name.clone(), body, bytes, by: author.by.clone() };
            Ok(Command::CreateFile { file, labels: labels.clone() })
        })
        .await
    }

    async fn store_new_version(
        &self,
        request: v1::UpdateFileRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let content = Zeroizing::new(request.content);
        let (kind, name) = parse_name(request.kind, &request.name)?;
        let bytes = size(kind, &content)?;

        let state = self.linearizable_read().await?.state;
        self.may_change_file(&author.principal, &state, kind, &name)?;
        check_secret(&state, kind, &name, &content)?;

        self.write_sealed(&author, || {
            let state = self.state();
            let item = state.stored_file(kind, &name).ok_or_else(|| missing(kind, &name))?;
            let version = FileVersion(item.newest.0.saturating_add(1));
            let body = self.manager.secrets.seal_file(kind, &name, version, &content)?;
            let file = NewVersion { kind, name: name.clone(), body, bytes, by: author.by.clone() };
            Ok(Command::UpdateFile { file, version })
        })
        .await
    }

    /// Commits the command that `seal` builds, rebuilding it and retrying on conflict.
    async fn write_sealed(
        &self,
        author: &Author,
        seal: impl Fn() -> Result<Command, ApiError>,
    ) -> Result<Written, ApiError> {
        let mut attempt = 1;
        loop {
            match self.commit_as(author, seal()?).await {
                Err(error) if error.code == Code::Aborted && attempt < CONFLICTS_MAX => {
                    sleep(CONFLICT_PAUSE * attempt).await;
                    attempt += 1;
                }
                outcome => return outcome,
            }
        }
    }

    async fn show_file(
        &self,
        request: v1::GetFileRequest,
    ) -> Result<v1::GetFileResponse, ApiError> {
        let (kind, name) = parse_name(request.kind, &request.name)?;
        let state = self.linearizable_read().await?.state;
        let item = state.stored_file(kind, &name).ok_or_else(|| missing(kind, &name))?;

        let version = match request.version {
            0 => item.newest,
            number => FileVersion(number),
        };
        let found = item.versions.get(&version).ok_or_else(|| {
            let name = name.clone();
            let newest = item.newest;
            ApiError::from(Rejection::NoFileVersion { kind, name, version, newest })
        })?;

        let content = match kind {
            FileKind::Secret => Vec::new(),
            FileKind::Config => found.body.0.clone(),
        };
        Ok(v1::GetFileResponse { file: Some(file::info(&state, item)), content })
    }
}

/// Pins each unversioned file reference in a template to the latest version. Rejects references to
/// files that don't exist, naming the offending list.
pub(super) fn pin(state: &State, template: &mut Template) -> Result<(), ApiError> {
    state.pin_files(template).map_err(|rejection| match &rejection {
        Rejection::NoFile { kind, .. } | Rejection::NoFileVersion { kind, .. } => {
            ApiError::field(format!("spec.{kind}s"), rejection.to_string())
        }
        _ => rejection.into(),
    })
}

fn parse_name(kind: i32, name: &str) -> Result<(FileKind, FileName), ApiError> {
    Ok((file::kind("kind", kind)?, text("name", name)?))
}

/// Returns the content's size, or an error if it's out of range.
fn size(kind: FileKind, content: &[u8]) -> Result<u32, ApiError> {
    let max = match kind {
        FileKind::Secret => SECRET_BYTES_MAX,
        FileKind::Config => CONFIG_BYTES_MAX,
    };
    let bytes = content.len();
    let refused = |problem: String| Err(ApiError::field("content", problem));
    if bytes > max {
        return refused(format!("{bytes} bytes are above the limit of {max} for a {kind}"));
    }
    if kind == FileKind::Secret && bytes == 0 {
        return refused("is empty: did the command before the pipe fail?".to_owned());
    }
    Ok(u32::try_from(bytes).unwrap_or(u32::MAX))
}

fn missing(kind: FileKind, name: &FileName) -> ApiError {
    Rejection::NoFile { kind, name: name.clone() }.into()
}
