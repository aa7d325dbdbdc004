//! A Debian machine in qemu, with systemd, cgroup v2 and Docker. Commands reach it over SSH, and it reaches nothing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::cargo::{self, output_of, run_command};
use crate::packages::{self, PackagedProgram};
use crate::{Daemon, debian, docker, free_address, stop};

const PROGRAMS: [PackagedProgram; 3] =
    [("qemu-system-x86_64", "qemu-system-x86"), ("mkfs.ext4", "e2fsprogs"), ("ssh", "openssh-client")];
/// What every machine has.
const PACKAGES: &str = "linux-image-cloud-amd64,systemd-sysv,udev,dbus,apparmor,openssh-server,docker.io,nftables,iproute2,\
                        procps,curl,ca-certificates";
const SETUP: &str = include_str!("virtual_machine.sh");
const SSH_PORT: u16 = 22;
/// Maximum time for a boot, a command or a condition. An emulated machine is some twenty times slower than its host.
const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What a test needs of its machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineOptions<'a> {
    /// Further Debian packages.
    pub packages: &'a [&'a str],
    /// A shell script that runs in a chroot when the disk is made.
    pub setup: &'a str,
    /// TCP ports that the host can connect to.
    pub ports: &'a [u16],
}

/// A running machine. It is turned off when dropped, and what it has written to its disk is lost.
#[derive(Debug)]
pub struct VirtualMachine {
    qemu: Daemon,
    key: PathBuf,
    /// Has the socket through which commands share one connection: a login takes seconds under emulation.
    connection_dir: TempDir,
    forwarded: BTreeMap<u16, SocketAddr>,
}

impl VirtualMachine {
    /// The address that the machine has for itself.
    pub const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));

    /// Boots a machine and waits until its services have started. Its console goes to `console.log` in `scratch`.
    pub fn boot(options: &MachineOptions<'_>, scratch: &Path) -> anyhow::Result<Self> {
        ensure!(cfg!(target_arch = "x86_64"), "the virtual machine needs an x86-64 host");
        packages::ensure_programs(&PROGRAMS)?;
        let image = ensure_image(options)?;
        let mut forwarded = BTreeMap::new();
        let mut network = "user,model=virtio-net-pci,restrict=on,ipv6=off".to_owned();
        for &port in [SSH_PORT].iter().chain(options.ports) {
            let address = free_address()?;
            network += &format!(",hostfwd=tcp:{address}-:{port}");
            forwarded.insert(port, address);
        }
        let mut command = Command::new("qemu-system-x86_64");
        if has_hardware_virtualization() {
            command.args(["-accel", "kvm"]);
        }
        command.args("-accel tcg -cpu max -smp 2 -m 3072 -nodefaults -display none -serial stdio".split(' '));
        command.args(["-kernel", "vmlinuz", "-initrd", "initrd.img"]);
        command.args(["-append", "root=/dev/vda rw console=ttyS0 quiet mitigations=off"]);
        command.args(["-drive", "file=disk,format=raw,if=virtio,snapshot=on", "-device", "virtio-rng-pci"]);
        command.args(["-nic", &network]).current_dir(&image);
        let qemu = Daemon::start(&mut command, &scratch.join("console.log"))?;
        let mut machine =
            Self { qemu, key: image.join("key"), connection_dir: tempfile::tempdir()?, forwarded };
        machine.wait_for_boot("")?;
        Ok(machine)
    }

    /// Returns the loopback address of the host that leads to one of the [`MachineOptions::ports`].
    pub fn address(&self, port: u16) -> anyhow::Result<SocketAddr> {
        self.forwarded.get(&port).copied().with_context(|| format!("port {port} is not forwarded"))
    }

    /// Returns a command that logs in as root.
    pub fn ssh(&self) -> Command {
        let address = self.forwarded[&SSH_PORT];
        let mut command = Command::new("ssh");
        command.args(["-F", "none", "-p", &address.port().to_string(), "-i"]).arg(&self.key);
        command.args(["-oBatchMode=yes", "-oIdentitiesOnly=yes", "-oLogLevel=ERROR"]);
        command.args(["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]);
        command.args(["-oConnectTimeout=60", "-oServerAliveInterval=60"]);
        command.args(["-oControlMaster=auto", "-oControlPersist=120", "-S"]);
        command.arg(self.connection_dir.path().join("ssh"));
        command.arg(format!("root@{}", address.ip()));
        command
    }

    /// Returns an SSH configuration in which this is the host `machine`.
    pub fn ssh_config(&self) -> String {
        let address = self.forwarded[&SSH_PORT];
        format!(
            "Host machine\nHostName {}\nPort {}\nUser root\nIdentityFile \"{}\"\nIdentitiesOnly yes\nBatchMode yes\n\
             StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n",
            address.ip(),
            address.port(),
            self.key.display()
        )
    }

    /// Runs a shell script in `/root`, and returns its standard output. It ends at the first command that fails.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        self.run_with_input(script, Stdio::null())
    }

    /// Copies a file of the host to the machine.
    pub fn copy(&self, from: &Path, to: &str) -> anyhow::Result<()> {
        let file = File::open(from).with_context(|| format!("cannot read {}", from.display()))?;
        self.run_with_input(&format!("cat >{}", quoted(to)), file.into()).map(drop)
    }

    fn run_with_input(&self, script: &str, input: Stdio) -> anyhow::Result<String> {
        let line = format!("timeout {} sh -ec {}", TIMEOUT.as_secs(), quoted(script));
        output_of(self.ssh().arg(line).stdin(input)).with_context(|| format!("in the machine: {script}"))
    }

    /// Reboots the machine in order, and waits until its services have started.
    pub fn reboot(&mut self) -> anyhow::Result<()> {
        // The delay lets the connection end first.
        let old_boot =
            self.run("cat /proc/sys/kernel/random/boot_id; systemd-run --on-active=2 systemctl reboot")?;
        self.wait_for_boot(&old_boot)
    }

    fn wait_for_boot(&mut self, old_boot: &str) -> anyhow::Result<()> {
        let booted = Self::wait_until("the boot", || {
            if let Err(ended) = self.qemu.check() {
                return Ok(Err(ended));
            }
            ensure!(self.run("cat /proc/sys/kernel/random/boot_id")? != old_boot, "it has not shut down");
            Ok(Ok(()))
        });
        booted.with_context(|| self.qemu.last_lines())??;
        self.run("systemctl is-system-running --wait || { systemctl --failed; exit 1; }").map(drop)
    }

    /// Like [`crate::wait_until`], at the pace of an emulated machine.
    pub fn wait_until<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            match attempt() {
                Ok(found) => return Ok(found),
                Err(error) if stop::requested() || began.elapsed() > TIMEOUT => {
                    return Err(error.context(format!("waited {} s for {what}", began.elapsed().as_secs())));
                }
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

/// Some virtual hosts have a `/dev/kvm` without the processor's support. qemu accepts it, but Debian's kernel doesn't boot.
fn has_hardware_virtualization() -> bool {
    let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    processors.split_whitespace().any(|flag| flag == "vmx" || flag == "svm")
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns a folder with the disk, the kernel and the SSH key. Creates it unless an earlier run had the same contents.
fn ensure_image(options: &MachineOptions<'_>) -> anyhow::Result<PathBuf> {
    let packages = [&[PACKAGES], options.packages].concat().join(",");
    let mut contents = DefaultHasher::new();
    (&packages, SETUP, options.setup).hash(&mut contents);
    let image = cargo::root().join(format!("target/debian-systems/machine-{:016x}", contents.finish()));
    if image.exists() {
        return Ok(image);
    }
    ensure!(docker::is_root(), "only root can create the disk of the machine: run this command as root");
    let archive = debian::system(&packages)?;
    let partial = tempfile::tempdir_in(archive.parent().context("the archive is in no folder")?)?;
    let system = partial.path().join("system");
    fs::create_dir(&system)?;
    let unpack = ["--numeric-owner", "--xattrs", "--xattrs-include=*", "-xf"];
    run_command(Command::new("tar").args(unpack).arg(archive).arg("-C").arg(&system))?;
    for script in [SETUP, options.setup] {
        run_command(Command::new("chroot").arg(&system).args(["sh", "-ec", script]))?;
    }
    let files = ["system/vmlinuz", "system/initrd.img", "system/root/key"];
    run_command(Command::new("cp").arg("-L").args(files).arg(".").current_dir(&partial))?;
    run_command(Command::new("mkfs.ext4").args(["-q", "-d", "system", "disk", "8G"]).current_dir(&partial))?;
    fs::remove_dir_all(system)?;
    fs::rename(partial.keep(), &image)?;
    Ok(image)
}
