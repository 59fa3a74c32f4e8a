//! Seal key rotation, when a manager gets the new key later than the state.

use super::agent::Agent;
use super::certificates::create_routes;
use super::site::{Home, OPTIONS, Site, with_node};
use crate::certificates::order::write;
use crate::{Secrets, new_trust};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;
use warren_core::command::Command;
use warren_core::objects::certificate::{AcmeAccount, CertificateChange};
use warren_core::objects::secret::{NewVersion, StoredContent};
use warren_core::objects::service::Actor;
use warren_core::spec::{FileKind, FileName, FileVersion};
use warren_wire::pki::{SealKey, SealKeys};
use zeroize::Zeroizing;

/// Longer than the leader's polling interval.
const SEVERAL_POLLS: Duration = Duration::from_millis(1_500);

fn new_keys() -> SealKeys {
    SealKeys::new(SealKey::generate().unwrap())
}

/// A `Secrets` unlocked with these keys.
fn sealer(keys: &SealKeys) -> Secrets {
    let secrets = Secrets::default();
    secrets.unlock(keys.clone(), Zeroizing::default());
    secrets
}

/// Rotates the seal key in the state, and unlocks the manager with only the old keys. Returns the
/// new key.
async fn replace_key(site: &Site, keys: &SealKeys) -> SealKey {
    let (trust, newest) = new_trust("7", Some(keys), SystemTime::now()).unwrap();
    let (trust, by) = (Box::new(trust), Actor::named("root"));
    site.apply(Command::SetTrust { trust, replaces: Vec::new(), by }).await.unwrap();
    site.handle.secrets.unlock(keys.clone(), Zeroizing::default());
    newest.newest()
}

#[tokio::test(start_paused = true)]
async fn entry_points_keep_certificates_the_leader_cannot_decrypt_yet() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let mut entry = Agent::new("entry");
    entry.hello.ingress = true;
    let mut entry = entry.attach(&site).await;
    let keys = new_keys();
    let newest = replace_key(&site, &keys).await;
    create_routes(&site, &sealer(&SealKeys::new(newest.clone()))).await;
    entry.during("the leader looks for certificates", sleep(SEVERAL_POLLS)).await;
    assert!(entry.agent.certificates.digest.is_empty(), "it keeps what it has");

    keys.add(newest);
    let has_one = |agent: &Agent| !agent.certificates.certificates.is_empty();
    entry.until("it has the certificate", has_one).await;
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn secrets_are_resealed_once_the_leader_has_the_new_key() {
    let (_home, site, mut node) = with_node("a").await;
    let keys = new_keys();
    let (kind, name, by) = (FileKind::Secret, FileName::parse("db").unwrap(), Actor::named("ann"));
    let body = sealer(&keys).seal_file(kind, &name, FileVersion(1), b"old").unwrap();
    let file = NewVersion { kind, name, body, bytes: 3, by };
    site.apply(Command::CreateFile { file, labels: BTreeMap::new() }).await.unwrap();
    let newest = replace_key(&site, &keys).await;
    let applied = site.state().applied();
    node.during("the leader looks for secrets", sleep(SEVERAL_POLLS)).await;
    assert_eq!(site.state().applied(), applied, "nothing is written without the key");

    keys.add(newest);
    let sealed = site.until("it is sealed again", |state| state.left_to_reseal() == 0);
    node.during("it is sealed again", sealed).await;
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn order_result_survives_a_key_rotation() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let keys = new_keys();
    let newest = replace_key(&site, &keys).await;
    let attempts = AtomicUsize::new(0);
    let written = write(&site.raft, || {
        if attempts.fetch_add(1, Ordering::SeqCst) == 1 {
            keys.add(newest.clone());
        }
        let credentials = StoredContent(keys.seal(AcmeAccount::PURPOSE, b"account").unwrap());
        let directory = "https://acme.invalid/directory".to_owned();
        Ok(CertificateChange::Account(AcmeAccount { directory, credentials }))
    });
    written.await.unwrap();
    assert!(site.state().acme_account().is_some() && attempts.into_inner() == 2);
    site.stop().await;
}
