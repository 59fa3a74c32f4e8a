//! Changes to a data directory while its node is stopped: restoring a manager from a backup, or
//! letting a manager continue alone.

use crate::error::{Error, Kind, Result, failed};
use crate::identity::{Identity, Member};
use crate::storage::data_dir::{DataDir, StoredRuntime, running_process};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use warren_core::command::{Command, Entry};
use warren_core::id::{LogIndex, NodeId};
use warren_core::objects::backup::{BackupChange, BackupTarget};
use warren_core::objects::node::Role;
use warren_core::objects::service::Actor;
use warren_core::objects::volume::Place;
use warren_core::time::{WallTime, millis};
use warren_core::units::counted;
use warren_core::{Cluster, SpaceDemand, State, next_epoch_start};
use warren_drivers::runtime::ContainerRuntime;
use warren_raft::{LogContent, NewLog, StoreKind, create_log, read_log, replace_log, store_of};
use warren_wire::pki::Authority;
use warren_wire::pki::{
    CERTIFICATE_LIFETIME, CertificateRequest, SealKey, SealKeys, Subject, to_pem,
};
use zeroize::Zeroizing;

/// The directory that a new file system contains.
const LOST_AND_FOUND: &str = "lost+found";

/// Maximum epochs that one restore may advance. Each epoch uses up part of the number space, and
/// nobody needs this many restores.
const EPOCHS_AHEAD_MAX: u32 = 100;

/// The options of a restore.
pub struct Restore {
    /// The key that encrypts the secrets in the backup.
    pub seal_key: SealKey,
    /// The key of the manager that provided the backup, PEM.
    pub node_key: Zeroizing<String>,
    /// The Raft term in which the backup was read.
    pub term: u64,
    /// The node that the machine becomes.
    pub node: Option<NodeId>,
    /// The manager that provided the backup.
    pub from: String,
    /// The lowest epoch that may start, or 0 for the next one.
    pub epoch: u32,
    /// The storage engine for the cluster's state: `redb` or `sled`.
    pub store: String,
    /// The bucket that the backup came from, unless it's a file.
    pub bucket: Option<BackupTarget>,
    /// Whether it's only for practice, while the real cluster runs.
    pub is_drill: bool,
    /// Whether the machine is known to have none of the apps' data.
    pub is_new_server: bool,
}

/// The result of a restore.
pub struct Restored {
    /// The ID of the cluster.
    pub cluster: String,
    /// The cluster epoch that has begun.
    pub epoch: u32,
    /// The node that the machine has become.
    pub node: NodeId,
    /// Its former hostname, if an app is tied to that.
    pub needed_hostname: Option<String>,
}

/// Refuses a data directory that is not empty.
///
/// # Errors
/// The directory is not empty, or it cannot be read.
pub fn check_empty(path: &Path) -> Result {
    let shown = path.display();
    let items = match std::fs::read_dir(path) {
        Ok(items) => items,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::new(Kind::Failed, format!("{shown}: {error}"))),
    };

    if let Ok(Some(_)) = running_process(path) {
        return Err(Error::new(Kind::Failed, format!("{shown} is not empty, and Warren is running on it")).hint("if you don't need that cluster, stop it with `warren down` before you rename the directory"));
    }

    let mut names = items.filter_map(|item| Some(item.ok()?.file_name()));
    match names.find(|name| name != LOST_AND_FOUND) {
        None => Ok(()),
        Some(_) => Err(Error::new(Kind::Failed, format!("{shown} is not empty"))
            .hint("rename it, or choose another directory for the restored node with --data-dir")),
    }
}

/// Checks that the latest backups of all volumes would fit on this machine.
///
/// # Errors
/// They wouldn't, or a path can't be used here.
pub async fn check_space(state: &State, runtime: &dyn ContainerRuntime) -> Result {
    let refused = |why: String| Error::new(Kind::Failed, format!("{why}; nothing was restored"));
    let volumes: Vec<_> = state.volumes().collect();

    let mut demand = SpaceDemand::default();
    for volume in volumes {
        let Some(backup) = state.last_backup(volume) else { continue };
        // The size of a live backup includes the holes of sparse files.
        if volume.place == Some(Place::Network) || state.volume_settings(&volume.name).backup.live {
            continue;
        }

        let room = warren_agent::find_room(runtime, volume.path()).await;
        let room = room.map_err(|status| {
            refused(status.message().to_owned())
                .hint("fix that on this server, and run this command again")
        })?;
        demand.add(NodeId(0), room, backup.size).map_err(|why| {
            refused(format!("this server {why}")).hint(
                "use one with a larger disk. To spread the data over several servers, run `warren cluster restore` on \
                 one, add the others, and then run `warren volume restore --all --accept-loss`",
            )
        })?;
    }
    Ok(())
}

/// Creates a manager from a backup in the empty directory `path`.
///
/// # Errors
/// The backup does not contain what was asked for, or the directory cannot be written.
pub async fn restore(path: &Path, state: State, options: Restore) -> Result<Restored> {
    let refused = |why: String| Error::new(Kind::Failed, why);
    let cluster = cluster_of(&state)?;
    let epoch_max = cluster.epoch.saturating_add(EPOCHS_AHEAD_MAX);
    if options.epoch > epoch_max {
        return Err(Error::usage(format!("--epoch: {} is too high", options.epoch)).hint(format!(
            "the backup is from epoch {}; write a number one higher than the last restore printed, at most {epoch_max}",
            cluster.epoch
        )));
    }

    let trust =
        state.trust().cloned().ok_or_else(|| refused("the backup contains no CA".to_owned()))?;
    let store_kind: StoreKind = options
        .store
        .parse()
        .map_err(|error: warren_raft::UnknownStore| Error::usage(format!("--store: {error}")))?;

    let node = choose_node(&state, &options)?;
    let stored_node =
        state.node(node).ok_or_else(|| refused(format!("the backup has no node {node}")))?;
    // Process tasks have a loopback subnet that the node picks itself, so it must get the same one
    // again.
    let runs_processes = stored_node.facts.runtime.starts_with("process");
    let runtime = runs_processes
        .then(|| StoredRuntime { runtime: "process".to_owned(), subnet: Some(stored_node.subnet) });

    let seal_keys = SealKeys::new(options.seal_key);
    let authority = Authority::unseal(&trust, &seal_keys).map_err(failed)?;

    if options.bucket.is_some() {
        clear_paths(&state, node, options.is_new_server)?;
    }

    // Nothing has been written so far. The node first needs a key and a certificate.
    let dir = DataDir::claim(path).await?;
    if node.to_string() == options.from && !options.node_key.is_empty() {
        // The other nodes recognise the manager by this key.
        Identity::store_key(&dir, &options.node_key)?;
    }
    let identity = Identity::load_or_create(&dir)?;
    let request = CertificateRequest::parse(&identity.request()?).map_err(failed)?;
    let subject = Subject { node: node.to_string(), manager: true };
    let certificate = authority
        .sign(&request, &subject, SystemTime::now(), CERTIFICATE_LIFETIME)
        .map_err(failed)?;

    let key = identity.fingerprint().to_string();
    let mut state = next_epoch(state, node, Some(key), "restore")?;
    // Advance to the requested epoch. Each starts a new number range, which keeps this one from
    // colliding with an earlier epoch that some node may still remember.
    while epoch_of(&state) < options.epoch {
        state = next_epoch(state, node, None, "restore")?;
    }
    let epoch = epoch_of(&state);

    if let Some(target) = options.bucket {
        change_backups(&mut state, BackupChange::Restored(target))?;
    }
    if options.is_drill {
        change_backups(&mut state, BackupChange::BeginDrill)?;
    }
    let hostname = state.host(node);
    let is_needed =
        state.apps().any(|app| app.node.as_ref().is_some_and(|tied| tied.as_str() == hostname));

    let new_log = NewLog { state, node, address: String::new(), term: options.term + 1 };
    create_log(path, &store_kind, &new_log).map_err(failed)?;
    identity.store_seal_keys(&dir, &seal_keys)?;
    identity.install_certificate(&dir, to_pem(&trust.authority), certificate)?;
    if let Some(runtime) = &runtime {
        dir.store_runtime(runtime)?;
    }
    // Write this file last: its presence marks the node as a member.
    identity.store_member(&dir, &member(node, &cluster))?;
    Ok(Restored {
        cluster: cluster.id.to_string(),
        epoch,
        node,
        needed_hostname: is_needed.then_some(hostname),
    })
}

/// Removes the empty directories at the paths that have a backup. Tasks wait for a missing path to
/// be restored, but would take whatever they find there for their data, and a database would start
/// anew.
fn clear_paths(state: &State, node: NodeId, is_new_server: bool) -> Result {
    let mut paths = Vec::new();
    for volume in state.volumes().filter(|volume| volume.node == Some(node)) {
        let has_backup = state.last_backup(volume).is_some();
        if has_backup && volume.place != Some(Place::Network) {
            paths.extend(volume.path());
        }
    }

    // Each path comes after those below it.
    paths.sort_unstable();
    for path in paths.into_iter().rev() {
        let Err(error) = std::fs::remove_dir(path) else { continue };
        let (why, advice) = match error.kind() {
            ErrorKind::NotFound => continue,
            ErrorKind::ResourceBusy if is_new_server || is_vacant(path) => (
                "is a mount point, so its backup can't be restored",
                "mount the disk at the directory above it",
            ),
            _ if is_new_server => {
                ("exists, and would be used instead of its backup", "move it away")
            }
            // The data has survived on this machine.
            _ => continue,
        };
        return Err(Error::new(Kind::Failed, format!("{path} {why}; nothing was restored"))
            .hint(format!("{advice}, and run this command again")));
    }
    Ok(())
}

/// Whether a directory has no more than a new file system has.
fn is_vacant(path: &str) -> bool {
    let entries = std::fs::read_dir(path).into_iter().flatten();
    entries.flatten().all(|entry| entry.file_name() == LOST_AND_FOUND)
}

fn change_backups(state: &mut State, change: BackupChange) -> Result {
    let index = LogIndex(state.applied().0 + 1);
    apply(
        state,
        index,
        Command::ChangeBackups { change: Box::new(change), by: Actor::named("restore") },
    )
}

fn epoch_of(state: &State) -> u32 {
    state.cluster().map_or(0, |cluster| cluster.epoch)
}

fn cluster_of(state: &State) -> Result<Cluster> {
    let cluster = state.cluster().cloned();
    cluster.ok_or_else(|| Error::new(Kind::Failed, "the log contains no cluster yet"))
}

/// What the restored manager stores about its cluster. The list of managers is empty, since they
/// are in its state.
fn member(node: NodeId, cluster: &Cluster) -> Member {
    Member {
        node,
        role: Role::Manager,
        cluster: cluster.id.to_string(),
        pool: cluster.pool,
        election: cluster.timings.election,
        managers: Vec::new(),
        had_log: true,
        token: String::new(),
    }
}

/// The node that the machine becomes: the named manager, or the one that provided the backup.
fn choose_node(state: &State, options: &Restore) -> Result<NodeId> {
    let managers: Vec<NodeId> =
        state.nodes().filter(|node| node.role == Role::Manager).map(|node| node.id).collect();
    let names = || managers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match options.node {
        Some(node) if managers.contains(&node) => Ok(node),
        Some(node) => Err(Error::usage(format!("--as: {node} is not a manager in the backup"))
            .hint(format!("the managers are {}", names()))),
        None => {
            let from = options.from.parse().ok().filter(|from| managers.contains(from));
            from.or_else(|| managers.first().copied())
                .ok_or_else(|| Error::new(Kind::Failed, "the backup knows no manager"))
        }
    }
}

/// The state with which `node` continues alone.
fn next_epoch(mut state: State, node: NodeId, key: Option<String>, by: &str) -> Result<State> {
    let by = Actor::named(by.to_owned());
    let command = Command::BeginEpoch { expect: epoch_of(&state), manager: node, key, by };
    let index = LogIndex(next_epoch_start(state.applied().0));
    apply(&mut state, index, command)?;
    Ok(state)
}

fn apply(state: &mut State, index: LogIndex, command: Command) -> Result {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let at = state.time();
    let applied = state.apply(Entry { index, at, wall: WallTime(millis(now)), command });
    applied.map_err(|refused| Error::new(Kind::Failed, refused))?;
    Ok(())
}

/// A stopped manager that may continue alone.
pub struct Survivor {
    dir: DataDir,
    identity: Identity,
    member: Member,
    kind: StoreKind,
    cluster: Cluster,
    found: LogContent,
}

/// Inspects the manager in `path`, which must not be running.
///
/// # Errors
/// The node is running or is not a manager, or its log cannot be used.
pub async fn inspect_manager(path: &Path) -> Result<Survivor> {
    let shown = path.display();
    if !path.is_dir() {
        return Err(Error::new(Kind::Failed, format!("there is no data directory {shown}"))
            .hint("name the data directory of a remaining manager with --data-dir"));
    }
    if let Some((pid, _)) = running_process(path)? {
        return Err(Error::new(Kind::Failed, format!("Warren runs on {shown} as process {pid}"))
            .hint(format!("stop it first: `warren down --keep-tasks --data-dir {shown}`")));
    }

    let not_a_manager = || {
        Error::new(Kind::Failed, format!("{shown} does not belong to a manager")).hint(
            "only a manager has the log; without one, restore a backup with `warren cluster restore`",
        )
    };
    let kind = store_of(path).ok_or_else(not_a_manager)?;
    let dir = DataDir::claim(path).await?;
    let identity = Identity::load_or_create(&dir)?;
    let member = identity.member(&dir)?.filter(|member| member.role == Role::Manager);
    let member = member.ok_or_else(not_a_manager)?;

    let found = read_log(path, &kind, member.node).await.map_err(failed)?;
    let cluster = cluster_of(&found.state)?;
    Ok(Survivor { dir, identity, member, kind, cluster, found })
}

impl Survivor {
    /// A human-readable description of the consequences of continuing alone.
    pub fn describe(&self) -> String {
        let LogContent { state, last, voters, .. } = &self.found;
        let node = self.member.node;
        let name = |id: &NodeId| {
            let hostname = state.node(*id).map(|node| node.facts.hostname.to_string());
            hostname.map_or_else(|| id.to_string(), |hostname| format!("{hostname} ({id})"))
        };

        let mut other_managers = Vec::new();
        let mut tasks = 0;
        for other in state.nodes() {
            if other.role == Role::Manager && other.id != node {
                other_managers.push(name(&other.id));
                tasks += state.tasks_on(other.id).filter(|task| task.is_live()).count();
            }
        }

        format!(
            "{} of cluster {} has the log up to entry {last}, with {} and {}, and {} of {}\n\
             lost: every change that had not reached this manager; removed: {}; tasks to be placed again: {tasks}\n\
             the cluster continues as epoch {}",
            name(&node),
            self.cluster.id,
            counted(state.services().len(), "service"),
            counted(state.nodes().len(), "node"),
            u8::from(voters.contains_key(&node)),
            counted(voters.len(), "vote"),
            if other_managers.is_empty() { "nobody".to_owned() } else { other_managers.join(", ") },
            self.cluster.epoch + 1,
        )
    }

    /// Makes this node the only manager, in a new epoch. Returns the path of its old log.
    ///
    /// # Errors
    /// The data directory cannot be written. Then the manager is unchanged.
    pub fn continue_alone(self) -> Result<PathBuf> {
        let Self { dir, identity, member: before, kind, cluster, found } = self;
        let node = before.node;
        let address = found.voters.get(&node).cloned().unwrap_or_default();

        let mut state = found.state;
        // Entries that don't change the state have indexes too.
        let checkpoint = Entry {
            index: found.last,
            at: state.time(),
            wall: WallTime(0),
            command: Command::Checkpoint,
        };
        state.apply(checkpoint).map_err(|refused| Error::new(Kind::Failed, refused))?;
        let state = next_epoch(state, node, None, "recover")?;

        let new_log = NewLog { state, node, address, term: found.term + 1 };
        let old_log = replace_log(dir.path(), &kind, &new_log).map_err(failed)?;
        // The node's settings may still have its join token, which would otherwise pass for a new
        // one.
        identity.store_member(&dir, &Member { token: before.token, ..member(node, &cluster) })?;
        crate::manager::duplicate::forget(&dir);
        Ok(old_log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::timings::Timings;

    #[tokio::test]
    async fn restore_needs_an_empty_directory_and_recovery_needs_a_manager() {
        let base = tempfile::tempdir().unwrap();
        assert!(check_empty(&base.path().join("none")).is_ok());
        assert!(check_empty(base.path()).is_ok());
        std::fs::create_dir(base.path().join(LOST_AND_FOUND)).unwrap();
        assert!(check_empty(base.path()).is_ok(), "a file system of its own");
        let none = inspect_manager(&base.path().join("none")).await.err().unwrap();
        assert!(none.message.contains("no data directory"), "{none}");
        let worker = inspect_manager(base.path()).await.err().unwrap();
        assert!(worker.message.contains("does not belong to a manager"), "{worker}");
        std::fs::write(base.path().join("a-file"), "somebody's").unwrap();
        let used = check_empty(base.path()).unwrap_err();
        assert!(used.message.contains("is not empty"), "{used}");
        let held = DataDir::claim(base.path()).await.unwrap();
        let runs = inspect_manager(base.path()).await.err().unwrap();
        assert!(runs.message.contains(&std::process::id().to_string()), "{runs}");
        drop(held);
    }

    /// Otherwise a cluster restored twice would reuse numbers for different things, and workers
    /// couldn't tell.
    #[test]
    fn restore_can_skip_past_an_earlier_epoch() {
        let pool = "10.210.0.0/16".parse().unwrap();
        let id = warren_core::ClusterId(7);
        let entry = |index, command| {
            let at = warren_core::time::ClusterTime::from_ms(index);
            Entry { index: LogIndex(index), at, wall: WallTime(0), command }
        };
        let mut state = State::default();
        let zone = "warren".to_owned();
        state
            .apply(entry(1, Command::InitCluster { id, zone, pool, timings: Timings::STANDARD }))
            .unwrap();
        let facts = warren_core::objects::node::NodeFacts::example("m1".parse().unwrap());
        let (key, labels) = ("key".to_owned(), std::collections::BTreeMap::new());
        let (role, facts) = (Role::Manager, Box::new(facts));
        state
            .apply(entry(2, Command::RegisterNode { key, role, facts, subnet: None, labels }))
            .unwrap();
        let node = state.nodes().next().unwrap().id;
        let once = next_epoch(state.clone(), node, None, "restore").unwrap();
        let twice = next_epoch(once.clone(), node, None, "restore").unwrap();
        assert_eq!((epoch_of(&once), epoch_of(&twice)), (2, 3));
        assert!(twice.applied() > once.applied() && twice.traffic_epoch() > once.traffic_epoch());
    }
}
