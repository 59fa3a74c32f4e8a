//! Re-encrypts the cluster's secrets and certificate private keys after a seal key rotation. Runs
//! on the leader; a new leader picks up where the last one stopped.

use crate::secrets::Secrets;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::backup::{BackupChange, BackupTarget};
use warren_core::objects::certificate::{AcmeAccount, CertificateChange, IssuedCertificate};
use warren_core::objects::notification::{Channel, NotificationChange};
use warren_core::objects::registry::LoginChange;
use warren_core::objects::secret::Resealed;
use warren_core::objects::service::Actor;
use warren_core::objects::source::{Source, SourceChange};
use warren_raft::Raft;
use warren_wire::status::ApiError;

/// How often the leader checks for secrets sealed with an old key. Rotation is always manual.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The target batch size, which the last secret may overshoot. A log entry holds at most 1 MiB.
const BATCH_BYTES: usize = 256 << 10;

/// Maximum private keys per write. Each is a few hundred bytes.
const KEYS_AT_ONCE: usize = 256;

pub(crate) struct Reseal {
    pub(crate) raft: Raft,
    pub(crate) secrets: Secrets,
}

impl Reseal {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        loop {
            let state = self.raft.state().borrow().clone();
            // Without the newest key, every round would write the same secrets to the log, and
            // change nothing.
            if self.secrets.can_unseal(&state) {
                self.reseal(&state).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn reseal(&self, state: &State) {
        for commands in [self.secrets(state), self.certificates(state), self.logins(state)] {
            match commands {
                Ok(commands) if commands.is_empty() => {}
                Ok(commands) => self.propose(commands).await,
                Err(error) => {
                    tracing::error!(%error, "a secret cannot be sealed again, trying again");
                }
            }
        }
    }

    async fn propose(&self, commands: Vec<Command>) {
        if let Err(error) = self.raft.propose(commands).await {
            tracing::warn!(%error, "secrets were not sealed again, trying again");
        }
    }

    fn secrets(&self, state: &State) -> Result<Vec<Command>, ApiError> {
        let secrets = self.batch(state)?;
        Ok(if secrets.is_empty() { Vec::new() } else { vec![Command::ResealSecrets { secrets }] })
    }

    fn logins(&self, state: &State) -> Result<Vec<Command>, ApiError> {
        // A password may have 16 KiB.
        let logins = state.logins_to_reseal().take(BATCH_BYTES >> 14).map(|(prefix, login)| {
            let password = self.secrets.reseal(&prefix.purpose(), &login.password)?;
            let prefix = prefix.clone();
            let change = LoginChange::Resealed(password);
            Ok(Command::ChangeLogin { prefix, change, by: Actor::warren() })
        });
        let sources = state.sources_to_reseal().take(BATCH_BYTES >> 14).map(|source| {
            let name = source.name.clone();
            let old = &source.settings.credential;
            let change = SourceChange::Resealed(self.secrets.reseal(&Source::purpose(&name), old)?);
            Ok(Command::ChangeSource { name, change: Box::new(change), by: Actor::warren() })
        });
        let bucket = state.backup_target_to_reseal().map(|target| {
            let change = BackupChange::Resealed(
                self.secrets.reseal(BackupTarget::PURPOSE, &target.secrets)?,
            );
            Ok(Command::ChangeBackups { change: Box::new(change), by: Actor::warren() })
        });
        let channels = state.channels_to_reseal().map(|(name, channel)| {
            let sealed = self.secrets.reseal(&Channel::purpose(name), &channel.destination)?;
            let change = NotificationChange::Resealed(name.clone(), sealed);
            Ok(Command::ChangeNotifications { change, by: Actor::warren() })
        });
        logins.chain(sources).chain(bucket).chain(channels).collect()
    }

    /// Seals the private keys of certificates and the ACME account with the current key.
    fn certificates(&self, state: &State) -> Result<Vec<Command>, ApiError> {
        let keys = state.certificates_to_reseal().map(|(host, key)| {
            let key = self.secrets.reseal(&IssuedCertificate::purpose(host), key)?;
            Ok(CertificateChange::Resealed { host: host.clone(), key })
        });
        let account = state.account_to_reseal().map(|account| {
            let credentials = self.secrets.reseal(AcmeAccount::PURPOSE, &account.credentials)?;
            let directory = account.directory.clone();
            Ok(CertificateChange::Account(AcmeAccount { directory, credentials }))
        });
        let changes = keys.chain(account).take(KEYS_AT_ONCE);
        changes.map(|change| change.map(Command::ChangeCertificate)).collect()
    }

    /// The next secrets, sealed with the current key.
    fn batch(&self, state: &State) -> Result<Vec<Resealed>, ApiError> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        for (name, version, body) in state.secrets_to_reseal() {
            let body = self.secrets.reseal_file(name, version, body)?;
            bytes += body.0.len();
            batch.push(Resealed { name: name.clone(), version, body });
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(batch)
    }
}
