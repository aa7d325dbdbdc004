//! Network namespaces without names, which vanish with their last user. They need root.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::process::Command;
use std::{io, panic, thread};

use anyhow::{Context, ensure};

use crate::cargo::check_exit;

/// A network namespace with only a loopback interface at first.
#[derive(Debug)]
pub struct NetNamespace(File);

impl NetNamespace {
    /// Creates a namespace.
    pub fn new() -> anyhow::Result<Self> {
        let file = on_thread(|| {
            // SAFETY: this changes only the namespace of a thread that then ends.
            ensure!(unsafe { libc::unshare(libc::CLONE_NEWNET) } == 0, io::Error::last_os_error());
            Ok(File::open("/proc/thread-self/ns/net")?)
        });
        let namespace = Self(file.context("cannot create a network namespace, which needs root")?);
        namespace.run("ip link set lo up")?;
        Ok(namespace)
    }

    /// Calls a function in the namespace. The sockets, threads and processes that it creates stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        on_thread(|| {
            // SAFETY: the file is open, and this changes only the namespace of a thread of its own.
            let result = unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) };
            assert_eq!(result, 0, "setns: {}", io::Error::last_os_error());
            work()
        })
    }

    /// Runs a command, whose words are separated by spaces, and returns its output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        let mut words = line.split_whitespace();
        let program = words.next().context("no program")?;
        let output = self.enter(|| Command::new(program).args(words).output()).context(line.to_owned())?;
        check_exit(output.status, format!("{line}: {}", String::from_utf8_lossy(&output.stderr)))?;
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Links two namespaces by an interface `eth0` in each, with these addresses, such as `192.0.2.1/24`.
    pub fn link(&self, address: &str, other: &Self, other_address: &str) -> anyhow::Result<()> {
        let path = format!("/proc/{}/fd/{}", std::process::id(), other.0.as_raw_fd());
        self.run(&format!("ip link add eth0 type veth peer name eth0 netns {path}"))?;
        for (namespace, address) in [(self, address), (other, other_address)] {
            namespace.run(&format!("ip address add {address} dev eth0"))?;
            namespace.run("ip link set eth0 up")?;
        }
        Ok(())
    }
}

fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|cause| panic::resume_unwind(cause))
}
