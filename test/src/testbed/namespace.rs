//! A network namespace: a separate network on this machine.

use std::fs::File;
use std::marker::PhantomData;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::sched::{CloneFlags, setns};

use super::tool;

/// The directory of named network namespaces.
const NAMED: &str = "/run/netns";

/// A named network namespace. The testbed that created it also removes it.
#[derive(Debug)]
pub struct Namespace {
    name: String,
    file: File,
}

/// Keeps a thread in a namespace until dropped. Sockets and processes that the thread creates stay
/// there.
pub struct Inside {
    back: File,
    // The kernel moved only this thread, so the value must not move to another one.
    _thread: PhantomData<*const ()>,
}

impl Namespace {
    pub(super) fn make(name: &str) -> anyhow::Result<Self> {
        tool::run("ip", &["netns", "add", name], "")?;
        let namespace = open(name)?;
        namespace.ip(&["link", "set", "lo", "up"])?;
        Ok(namespace)
    }

    /// The namespace of a process, for example in a container.
    ///
    /// # Errors
    /// There is no such process.
    pub fn of_process(pid: u32) -> anyhow::Result<Self> {
        let path = format!("/proc/{pid}/ns/net");
        let file = File::open(&path).with_context(|| path.clone())?;
        Ok(Self { name: path, file })
    }

    /// Its name in the output of `ip netns`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its open file, with which another thread can enter it.
    pub(crate) fn handle(&self) -> anyhow::Result<File> {
        Ok(self.file.try_clone()?)
    }

    /// Its inode number, which identifies it in the `/proc` files of its processes.
    pub(super) fn inode(&self) -> anyhow::Result<u64> {
        Ok(self.file.metadata()?.ino())
    }

    /// Moves this thread into the namespace until the returned value is dropped.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn enter(&self) -> anyhow::Result<Inside> {
        let back = File::open("/proc/thread-self/ns/net")?;
        setns(&self.file, CloneFlags::CLONE_NEWNET)
            .with_context(|| format!("entering {}", self.name))?;
        Ok(Inside { back, _thread: PhantomData })
    }

    /// Runs a command to completion in the namespace, and returns its output.
    ///
    /// # Errors
    /// The program fails. The message contains its output.
    pub fn run(&self, program: &str, arguments: &[&str], input: &str) -> anyhow::Result<String> {
        let _inside = self.enter()?;
        tool::run(program, arguments, input)
    }

    /// Runs `ip` in the namespace.
    ///
    /// # Errors
    /// The same as for [`Self::run`].
    pub fn ip(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.run("ip", arguments, "")
    }

    /// Sets a network sysctl.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn sysctl(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let _inside = self.enter()?;
        let path = format!("/proc/sys/{}", key.replace('.', "/"));
        std::fs::write(&path, value).with_context(|| path)
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        // If the thread could not return, it would run the next test in the wrong namespace.
        setns(&self.back, CloneFlags::CLONE_NEWNET).expect("a thread may return to its namespace");
    }
}

/// Opens an existing namespace.
pub(super) fn open(name: &str) -> anyhow::Result<Namespace> {
    Ok(Namespace { name: name.to_owned(), file: File::open(path(name))? })
}

/// The path of the namespace with this name.
pub(super) fn path(name: &str) -> PathBuf {
    Path::new(NAMED).join(name)
}

/// The names of all namespaces with this prefix.
pub(super) fn named(prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(NAMED).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.starts_with(prefix)).collect()
}
