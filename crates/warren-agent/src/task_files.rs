//! Fetches secrets and configs from the leader, and stores them where tasks read them.

use crate::started::Started;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;
use warren_core::assignment::Assignment;
use warren_core::converge::{Failure, FailureKind};
use warren_core::id::TaskId;
use warren_core::prefetch::WhichImage;
use warren_core::spec::{ALL_VARIABLES, FileKind, FileRef};
use warren_drivers::files::{FileError, FileStore, TaskFile};
use warren_drivers::runtime::{FileSet, process};
use warren_wire::internal;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::v1;
use zeroize::Zeroizing;

/// The timeout for one file. The leader has it in memory, and half a megabyte takes seconds on a
/// slow connection.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for a registry login. It's short, because most images are on the node already and
/// need none.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The files of tasks. Clones share the store.
#[derive(Clone, Debug)]
pub(crate) struct TaskFiles {
    pub(crate) store: Arc<FileStore>,
    /// The channel to the leader, while there is a session.
    pub(crate) link: watch::Receiver<Option<Channel>>,
    /// Whether tasks are containers with their own users. Files without an owner then belong to
    /// root.
    pub(crate) containers: bool,
    pub(crate) started: Started,
    pub(crate) logs: crate::log_archive::LogArchive,
    pub(crate) managers: crate::blobs::Managers,
    pub(crate) gate: crate::scope_gate::ScopeGate,
}

impl TaskFiles {
    /// Makes the files of a task available. Existing files are not fetched again, so a task can
    /// restart while no manager is reachable.
    pub(crate) async fn provide(&self, assignment: &Assignment) -> Result<(), Failure> {
        let template = &assignment.template;
        if template.files.is_empty() || self.store.find(assignment.task).is_some() {
            return Ok(());
        }

        let mut files = Vec::with_capacity(template.files.len());
        for file in &template.files {
            let content = self.fetch(assignment.task, file).await?;
            files.push(TaskFile {
                target: file.target.clone(),
                content,
                mode: file.mode,
                uid: file.uid,
                gid: file.gid,
                is_archive: file.archive,
            });
        }

        let has_secret = template.files.iter().any(|file| file.kind == FileKind::Secret);
        let store = Arc::clone(&self.store);
        let task = assignment.task;
        let owner = self.owner(assignment);
        let written =
            tokio::task::spawn_blocking(move || store.write(task, has_secret, owner, &files)).await;
        match written {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(failure(&error)),
            Err(_) => Err(transient("cannot write its files: the agent is stopping".to_owned())),
        }
    }

    /// The files to mount into a container. Absent if its task has none.
    pub(crate) fn files(&self, assignment: &Assignment) -> Option<FileSet> {
        let dir = self.store.find(assignment.task)?;
        let files = &assignment.template.files;
        if files.is_empty() {
            return None;
        }

        // Only the agent reads a file of variables. It couldn't be mounted below a read-only
        // `/run`.
        let mounted = files.iter().filter(|file| file.env.as_deref() != Some(ALL_VARIABLES));
        let targets = mounted.map(|file| file.target.clone()).collect();
        Some(FileSet { dir, targets })
    }

    /// The variables that take their values from a task's files. Call this after [`Self::provide`].
    pub(crate) async fn variables(
        &self,
        assignment: &Assignment,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mut variables = Vec::new();
        for file in &assignment.template.files {
            let Some(name) = &file.env else { continue };
            let what = format!("{} {}", file.kind, file.name);
            let files =
                self.files(assignment).ok_or_else(|| transient(format!("{what} is gone")))?;
            let content = tokio::fs::read(files.source(&file.target)).await;
            let content =
                content.map_err(|error| transient(format!("can't read {what}: {error}")))?;

            if name == ALL_VARIABLES {
                let entries = serde_json::from_slice::<std::collections::BTreeMap<_, _>>(&content);
                let message = format!("{what} isn't a JSON object of strings, as `env: *` needs");
                let mut entries =
                    entries.map_err(|_| Failure { kind: FailureKind::Fatal, message })?;
                // Let the template's own variables win. Otherwise, `--env` would do nothing for a
                // variable that a compose file takes from `.env`.
                entries.retain(|name: &String, _value| !assignment.template.env.contains_key(name));
                variables.extend(entries);
                continue;
            }

            let Some(text) = String::from_utf8(content).ok().filter(|text| !text.contains('\0'))
            else {
                let message =
                    format!("{what} is binary, so it can't be the value of {name}: use the file");
                return Err(Failure { kind: FailureKind::Fatal, message });
            };
            variables.push((name.clone(), text.strip_suffix('\n').unwrap_or(&text).to_owned()));
        }
        Ok(variables)
    }

    /// The default owner of a task's files.
    fn owner(&self, assignment: &Assignment) -> Option<(u32, u32)> {
        if self.containers {
            return None;
        }
        process::owner(assignment.template.user.as_deref(), assignment.address)
    }

    async fn fetch(&self, task: TaskId, file: &FileRef) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let what = format!("{} {}", file.kind, file.name);
        let waiting = |why: &str| transient(format!("waiting for {what}: {why}"));
        let Some(channel) = self.link.borrow().clone() else {
            return Err(waiting("no manager responds"));
        };

        let request = internal::FetchFileRequest {
            task_id: task.to_string(),
            kind: v1::FileKind::from(file.kind).into(),
            name: file.name.to_string(),
            version: file.version.map_or(0, |version| version.0),
        };
        let mut client = SessionsClient::new(channel);
        match timeout(FETCH_TIMEOUT, client.fetch_file(request)).await {
            Ok(Ok(response)) => Ok(Zeroizing::new(response.into_inner().content)),
            Ok(Err(status)) => Err(waiting(status.message())),
            Err(_) => {
                Err(waiting(&format!("the manager did not respond within {FETCH_TIMEOUT:?}")))
            }
        }
    }

    /// The cluster's login for the image of a task, if it has one. The error says why the leader
    /// wasn't asked.
    pub(crate) async fn login(
        &self,
        task: TaskId,
        which: WhichImage,
    ) -> Result<Option<internal::Credentials>, String> {
        let channel = self.link.borrow().clone().ok_or("no manager responds")?;
        let mut client = SessionsClient::new(channel);
        let is_next = which == WhichImage::Next;
        let request = internal::FetchRegistryLoginRequest { task_id: task.to_string(), is_next };
        let response = timeout(LOGIN_TIMEOUT, client.fetch_registry_login(request)).await;
        let response = response.map_err(|_| "the leader did not respond in time")?;
        Ok(response.map_err(|status| status.message().to_owned())?.into_inner().login)
    }

    /// The store, to remove files of finished tasks.
    pub(crate) fn store(&self) -> Arc<FileStore> {
        Arc::clone(&self.store)
    }
}

fn transient(message: String) -> Failure {
    Failure { kind: FailureKind::Transient, message }
}

fn failure(error: &FileError) -> Failure {
    match error {
        // This node would refuse it again, but another node may accept it.
        FileError::NoMemory { .. } => {
            Failure { kind: FailureKind::Fatal, message: error.to_string() }
        }
        FileError::Write { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => {
            Failure {
                kind: FailureKind::Fatal,
                message: format!("can't unpack an archive: {source}"),
            }
        }
        FileError::Write { source, .. } => transient(format!("{error}: {source}")),
    }
}
