//! Exchanges in a temporary directory, with a crash at every point.

use super::exchange::Journal;
use super::{Host, Intent, Staging, remember_mounts};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use warren_core::id::CopyId;
use warren_core::objects::directory::{Exchange, ExchangeOrder, Exchanged, FILE_ENTRY};

const ID: CopyId = CopyId(7);

/// A project whose `data`, `data/db` and `app.conf` are about to be replaced, whereas `data/cache`
/// stays.
struct Project {
    root: PathBuf,
    host: Host,
    order: ExchangeOrder,
    _directory: tempfile::TempDir,
}

impl Project {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let host = Host { home: Some(root.clone()), ..Host::default() };
        let order = ExchangeOrder { id: ID, items: Vec::new() };
        let mut project = Self { root, host, order, _directory: directory };

        for file in ["app.conf", "data/upload", "data/db/table", "data/cache/page"] {
            fs::create_dir_all(project.path(file).parent().unwrap()).unwrap();
            fs::write(project.path(file), "old").unwrap();
        }
        project.stage("app.conf", FILE_ENTRY, &[]);
        project.stage("data", "upload", &["cache", "db"]);
        project.stage("data/db", "table", &[]);
        project
    }

    fn path(&self, way: &str) -> PathBuf {
        self.root.join("my shop").join(way)
    }

    fn stage(&mut self, way: &str, file: &str, nested: &[&str]) {
        self.order.items.push(Exchange {
            volume: way.replace('/', "-").parse().unwrap(),
            path: self.path(way).display().to_string(),
            nested: nested.iter().map(ToString::to_string).collect(),
            formerly_nested: Vec::new(),
            neighbors: Vec::new(),
            must_be_vacant: false,
        });

        let staging = self.staging(self.order.items.len() - 1);
        staging.create().unwrap();
        fs::write(staging.data().join(file), "new").unwrap();
    }

    fn staging(&self, index: usize) -> Staging {
        let item = &self.order.items[index];
        Staging::of(&self.host, &item.volume, &item.path, ID, Intent::Replace).unwrap()
    }

    fn exchange(&self) -> Exchanged {
        self.host.exchange(&self.order, &self.root.join("journals")).unwrap()
    }

    /// Takes `count` steps, and dies before or after it has stored the last. Returns whether that
    /// has ended the order.
    fn crash_after(&self, mut journal: Journal, count: usize, stores_last: bool) -> bool {
        let file = self.root.join("journals").join(ID.to_string());
        for _ in 0..count {
            journal.store(&file).unwrap();
            journal.advance().unwrap();
        }
        if stores_last {
            journal.store(&file).unwrap();
        }
        journal.result.is_some()
    }

    fn contents(&self) -> [String; 4] {
        let read = |file| fs::read_to_string(self.path(file)).unwrap_or_default();
        ["app.conf", "data/upload", "data/db/table", "data/cache/page"].map(read)
    }

    fn refusal(&self) -> String {
        let Exchanged::Refused(why) = self.exchange() else { panic!("it wasn't refused") };
        assert_eq!(self.contents(), ["old"; 4]);
        why
    }
}

/// Calls `test` with every place for a crash, until it says that the order has ended before that.
fn at_every_crash(test: impl Fn(usize, bool) -> bool) {
    let mut count = 0;
    while !(test(count, false) & test(count, true)) {
        count += 1;
    }
    assert!(count >= 5);
}

#[test]
fn exchange_is_finished_after_a_crash_at_any_step_and_keeps_the_old_data() {
    at_every_crash(|count, stores_last| {
        let project = Project::new();
        let has_ended = project.crash_after(project.host.begin(&project.order), count, stores_last);

        // A leader that has lost track may ask for the staged copies to be deleted at any time.
        for index in 0..3 {
            project.staging(index).discard().unwrap();
        }
        let result = project.exchange();
        assert_eq!(project.exchange(), result, "a repetition changes nothing");
        assert_eq!(project.contents(), ["new", "new", "new", "old"]);

        let Exchanged::Done(displaced) = result else { panic!("{result:?}") };
        for (path, file) in displaced.iter().zip(["", "/upload", "/table"]) {
            let path = path.as_ref().unwrap();
            assert!(!path.contains("my shop"), "Git and Docker would see {path}");
            assert_eq!(fs::read_to_string(format!("{path}{file}")).unwrap(), "old");
        }
        has_ended
    });
}

#[test]
fn failed_exchange_is_undone_after_a_crash_at_any_step() {
    at_every_crash(|count, stores_last| {
        let project = Project::new();
        let journal = project.host.begin(&project.order);
        journal.store(&project.root.join("journals").join(ID.to_string())).unwrap();

        // This fails the very last step.
        let last = project.staging(2).data();
        fs::rename(&last, last.with_file_name("gone")).unwrap();
        let has_ended = project.crash_after(journal, count, stores_last);

        assert!(project.refusal().contains("can't be replaced"));
        project.staging(1).discard().unwrap();
        assert!(!project.staging(1).data().exists());
        assert_eq!(project.contents(), ["old"; 4]);
        has_ended
    });
}

#[test]
fn old_data_survives_an_edit_between_a_crash_and_the_restart() {
    at_every_crash(|count, stores_last| {
        let project = Project::new();
        fs::write(project.path("app.conf"), "only copy").unwrap();
        let has_ended = project.crash_after(project.host.begin(&project.order), count, stores_last);

        // Like `sed -i`, this gives the path another inode.
        let was_displaced = project.contents()[0] == "new";
        fs::copy(project.path("app.conf"), project.path("edited")).unwrap();
        fs::rename(project.path("edited"), project.path("app.conf")).unwrap();

        let result = project.exchange();
        project.staging(0).discard().unwrap();
        let staged = fs::read_to_string(project.staging(0).data().join(FILE_ENTRY));
        assert_eq!(staged.unwrap(), "only copy", "{was_displaced}, {result:?}");
        has_ended
    });
}

#[test]
fn path_that_was_nested_stays_unless_the_copy_has_it() {
    let mut project = Project::new();
    project.order.items.truncate(2);
    project.order.items[1].nested.clear();
    project.order.items[1].formerly_nested = vec!["db".to_owned(), "upload".to_owned()];

    project.exchange();
    assert_eq!(project.contents(), ["new", "new", "old", ""]);
}

#[test]
fn nothing_is_staged_where_a_container_can_write() {
    let mut project = Project::new();
    project.host.writable_mounts.push(project.root.clone());
    assert!(project.refusal().contains("could tamper"));
}

#[test]
fn symlink_of_a_removed_container_is_not_followed() {
    let mut project = Project::new();
    let file = project.root.join("mounts");
    remember_mounts(&file, &[project.path("data")]).unwrap();
    project.host.former_mounts = remember_mounts(&file, &[]).unwrap();
    symlink(project.root.join("victim"), project.path("data/planted")).unwrap();

    let path = project.path("data/planted").display().to_string();
    assert!(project.host.resolve(&path, Intent::Replace).is_err());
}

#[test]
fn directory_in_use_is_refused_for_good() {
    let project = Project::new();
    let mut cat = Command::new("cat");
    let mut cat = cat.current_dir(project.path("data/db")).stdin(Stdio::piped()).spawn().unwrap();
    assert!(project.refusal().contains("working directory"));

    cat.kill().unwrap();
    cat.wait().unwrap();
    project.refusal();
}

#[test]
fn open_file_is_refused() {
    let project = Project::new();
    let file = fs::File::open(project.path("data/upload")).unwrap();
    let mut cat = Command::new("cat").stdin(Stdio::piped()).stderr(file).spawn().unwrap();
    assert!(project.refusal().contains("(cat) has a file there open"));

    cat.kill().unwrap();
    cat.wait().unwrap();
}

#[test]
fn unknown_data_is_not_displaced_but_nested_data_is_no_obstacle() {
    let mut project = Project::new();
    project.order.items[1].must_be_vacant = true;
    let refusal = project.host.check_exchange(&project.order.items[1]).unwrap_err();
    assert!(refusal.to_string().contains("isn't empty"));

    fs::remove_file(project.path("data/upload")).unwrap();
    let Exchanged::Done(displaced) = project.exchange() else { panic!("it was refused") };
    assert_eq!(displaced[1], None);
    assert_eq!(project.contents(), ["new", "new", "new", "old"]);
}

#[test]
fn missing_project_is_created() {
    let project = Project::new();
    fs::remove_dir_all(project.path("")).unwrap();

    assert_eq!(project.exchange(), Exchanged::Done(vec![None; 3]));
    assert_eq!(project.contents(), ["new", "new", "new", ""]);
}

#[test]
fn symlink_is_followed_rather_than_replaced() {
    let mut project = Project::new();
    fs::rename(project.path("data"), project.root.join("disk")).unwrap();
    symlink("../disk", project.path("data")).unwrap();

    // The copies were begun for another place.
    assert!(project.refusal().contains("symlink in its path has changed"));

    project.order.items.clear();
    fs::remove_dir_all(project.root.join("journals")).unwrap();
    fs::remove_dir_all(project.root.join(".warren-copies")).unwrap();
    project.stage("data", "upload", &["cache", "db"]);
    project.exchange();
    assert!(project.path("data").is_symlink());
    assert_eq!(project.contents(), ["old", "new", "old", "old"]);
}

#[test]
fn symlink_of_a_container_or_to_the_system_is_not_followed() {
    let mut project = Project::new();
    project.host.writable_mounts.push(project.path("data"));
    project.host.reserved.push(project.root.join("keys"));
    symlink(project.root.join("victim"), project.path("data/planted")).unwrap();
    symlink(project.root.join("keys/ca"), project.path("keys")).unwrap();
    symlink("/etc", project.path("etc")).unwrap();
    symlink("loop", project.path("loop")).unwrap();

    for way in ["data/planted", "data/planted/below", "keys", "etc", "loop"] {
        let path = project.path(way).display().to_string();
        assert!(project.host.resolve(&path, Intent::Read).is_err(), "{way}");
    }
}

#[test]
fn hostile_copy_cannot_redirect_what_is_nested() {
    let mut project = Project::new();
    project.order.items[1].nested = vec!["db/table".to_owned()];
    project.order.items.truncate(2);
    let victim = project.root.join("victim");
    fs::create_dir(&victim).unwrap();
    symlink(&victim, project.staging(1).data().join("db")).unwrap();

    project.refusal();
    assert_eq!(victim.read_dir().unwrap().count(), 0);
}

impl Project {
    /// Has a service mount `target` through a link outside the project.
    fn mount_through_link(&mut self, target: &str) {
        let link = self.root.join("link");
        symlink(self.path(target), &link).unwrap();
        for item in &mut self.order.items {
            item.neighbors.push(link.display().to_string());
        }
    }
}

#[test]
fn path_that_a_symlink_makes_nested_stays() {
    let mut project = Project::new();
    project.order.items.truncate(2);
    project.order.items[1].nested.clear();
    fs::create_dir(project.staging(1).data().join("db")).unwrap();
    fs::write(project.staging(1).data().join("db/table"), "stale").unwrap();
    project.mount_through_link("data/db");

    project.exchange();
    assert_eq!(project.contents(), ["new", "new", "old", ""]);
}

#[test]
fn nested_paths_are_replaced_in_whichever_order_they_are_named() {
    let mut project = Project::new();
    project.order.items.reverse();

    project.exchange();
    assert_eq!(project.contents(), ["new", "new", "new", "old"]);
}

#[test]
fn container_cannot_exempt_data_from_a_restore_with_a_symlink() {
    let mut project = Project::new();
    let uploads = project.root.join("uploads");
    fs::create_dir(&uploads).unwrap();
    symlink(project.path("data/upload"), uploads.join("planted")).unwrap();
    project.order.items[1].neighbors.push(uploads.join("planted").display().to_string());
    project.host.writable_mounts.push(uploads);

    project.exchange();
    assert_eq!(project.contents(), ["new", "new", "new", "old"]);
}

#[test]
fn path_is_resolved_before_it_exists() {
    let project = Project::new();
    symlink("data", project.path("link")).unwrap();

    let path = project.path("link/new").display().to_string();
    let resolved = project.host.resolve_all([path.clone()].into());
    assert_eq!(resolved[&path], project.path("data/new").display().to_string());
}

#[test]
fn directory_with_the_entry_of_a_single_file_stays_a_directory() {
    let project = Project::new();
    fs::write(project.staging(1).data().join(FILE_ENTRY), "forged").unwrap();

    project.exchange();
    assert_eq!(project.contents(), ["new", "new", "new", "old"]);
}

#[test]
fn nested_path_cannot_point_out_of_the_directory() {
    let mut project = Project::new();
    project.order.items[1].nested.push("../app.conf".to_owned());
    assert!(project.refusal().contains("isn't inside it"));
}
