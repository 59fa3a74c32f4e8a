//! Secrets and configs: what users see of them.

use super::{labels_text, variant};
use crate::internal;
use crate::v1;
use std::fmt;
use warren_core::State;
use warren_core::objects::secret::{FileUse, StoredFile, StoredVersion};
use warren_core::spec::{FieldError, FileKind, FileVersion};

/// Parses the kind of a file.
///
/// # Errors
/// A number that this version does not know.
pub fn kind(field: &str, number: i32) -> Result<FileKind, FieldError> {
    match variant(field, number)? {
        v1::FileKind::Secret => Ok(FileKind::Secret),
        v1::FileKind::Config => Ok(FileKind::Config),
        v1::FileKind::Unspecified => {
            Err(FieldError::new(field, "must be FILE_KIND_SECRET or FILE_KIND_CONFIG"))
        }
    }
}

/// The information about a secret or a config that users can see. It does not include the content.
#[must_use]
pub fn info(state: &State, item: &StoredFile) -> v1::FileInfo {
    let versions = item.versions.iter().map(|(version, content)| render_version(*version, content));
    v1::FileInfo {
        kind: v1::FileKind::from(item.kind).into(),
        name: item.name.to_string(),
        labels: labels_text(&item.labels),
        newest: item.newest.0,
        versions: versions.collect(),
        uses: state.uses(item.kind, &item.name).iter().map(render_use).collect(),
    }
}

fn render_version(version: FileVersion, content: &StoredVersion) -> v1::FileVersionInfo {
    v1::FileVersionInfo {
        number: version.0,
        bytes: content.bytes,
        created_unix_ms: content.created.0,
        by: content.by.name.clone(),
    }
}

fn render_use(file_use: &FileUse) -> v1::FileUse {
    v1::FileUse {
        service: file_use.service.to_string(),
        service_version: file_use.revision.map_or(0, |revision| revision.0),
        version: file_use.version.0,
        current: file_use.current,
    }
}

impl fmt::Debug for v1::CreateFileRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateFileRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::UpdateFileRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpdateFileRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for internal::FetchFileResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetchFileResponse").finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::SetRegistryLoginRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetRegistryLoginRequest")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::AddChannelRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddChannelRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::SetUpBackupsRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetUpBackupsRequest").finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::SetUpBackupsResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetUpBackupsResponse").finish_non_exhaustive()
    }
}

impl fmt::Debug for internal::RunRestic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunRestic").finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::AddSourceRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddSourceRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for internal::Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("secret", &self.secret).finish_non_exhaustive()
    }
}

impl fmt::Debug for internal::Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("host", &self.host).finish_non_exhaustive()
    }
}

impl fmt::Debug for internal::Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upload").field("name", &self.name).finish_non_exhaustive()
    }
}
