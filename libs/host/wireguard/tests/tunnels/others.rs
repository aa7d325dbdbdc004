//! Other implementations of WireGuard: `wireguard-go`, and the module of Debian's kernel in an emulator.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::WireguardGo;
use harness::cargo::{self, run_command};
use harness::docker::which;
use harness::packages::{ensure_programs, ensure_unpacked};

use crate::machines::{INTERFACE, PROGRAM, TunnelMachine};

#[test]
fn wireguard_go_understands_the_process_whoever_begins() {
    for begins in [true, false] {
        let [ours, theirs] = TunnelMachine::linked();
        ours.avoid_module();
        ours.ensure().unwrap();
        let peer = ours.as_peer();
        let go = WireguardGo {
            interface: INTERFACE,
            private_key: theirs.config.private_key.to_bytes(),
            peer_key: peer.public_key,
            peer_endpoint: peer.endpoint,
            peer_subnet: peer.subnet.to_string(),
        };
        let _go = go.start(&theirs.net, &theirs.dir.path().join("log")).unwrap();
        ours.set_up_link();
        theirs.set_up_link();
        let (first, second) = if begins { (&ours, &theirs) } else { (&theirs, &ours) };
        first.send_stream(second);
        second.send_stream(first);
    }
}

/// Runs the tests of `main.rs` on a kernel with the module, which the first machine of each pair then uses.
#[test]
#[cfg(target_arch = "x86_64")]
fn debians_kernel_passes_the_tests_against_the_process() {
    let programs = [
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("busybox", "busybox-static"),
        ("modprobe", "kmod"),
        ("cpio", "cpio"),
    ];
    ensure_programs(&programs).unwrap();
    let depends = output(Command::new("apt-cache").args(["depends", "linux-image-cloud-amd64"]));
    let release =
        depends.split_whitespace().filter_map(|word| word.strip_prefix("linux-image-")).nth(1).unwrap();
    let kernel = cargo::root().join("target/xtask/kernel").join(release);
    let image = kernel.join(format!("boot/vmlinuz-{release}"));
    ensure_unpacked(&format!("linux-image-{release}"), &kernel, &image).unwrap();
    // Debian 13 has moved the modules to `/usr`.
    let base = if kernel.join("lib").exists() { kernel.clone() } else { kernel.join("usr") };
    run_command(Command::new("depmod").arg("-b").arg(&base).arg(release)).unwrap();
    let mut modprobe = Command::new("modprobe");
    modprobe.args(["--show-depends", "-S", release, "-d"]).arg(&base).args([
        "-a",
        "tun",
        "veth",
        "wireguard",
    ]);
    let modules = output(&mut modprobe);

    // Each file has the same path in the emulator as here.
    let (tests, ip, busybox) =
        (std::env::current_exe().unwrap(), which("ip").unwrap(), which("busybox").unwrap());
    let libraries = output(Command::new("ldd").arg(&ip).arg(&busybox));
    let files = libraries.split_whitespace().chain(modules.split_whitespace()).map(Path::new);
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    for file in files.filter(|file| file.is_file()).chain([&*tests, &ip, &busybox, Path::new(PROGRAM)]) {
        let copy = root.join(file.strip_prefix("/").unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(file, copy).unwrap();
    }
    let init = format!(
        "busybox mkdir -p /proc /dev /tmp; busybox mount -t proc proc /proc; busybox mount -t devtmpfs dev /dev
         {}
         {ip} link add trial type wireguard && '{}' --skip others:: --test-threads 1
         busybox poweroff -f",
        modules.replace("insmod ", "busybox insmod ").replace("builtin ", "# "),
        tests.display(),
        ip = ip.display(),
    );
    let path = [&ip, &busybox].map(|program| program.parent().unwrap().to_str().unwrap()).join(":");
    fs::write(root.join("script"), format!("export PATH={path}\n{init}\n")).unwrap();
    run_command(
        Command::new("sh").args(["-c", "find . | cpio --quiet -o -H newc > ../initrd"]).current_dir(&root),
    )
    .unwrap();

    let mut qemu = Command::new("timeout");
    qemu.args(
        "900 nice qemu-system-x86_64 -m 1024 -nodefaults -display none -serial stdio -no-reboot".split(' '),
    );
    qemu.arg("-kernel").arg(&image).arg("-initrd").arg(dir.path().join("initrd")).arg("-append");
    qemu.arg(format!("console=ttyS0 quiet panic=-1 rdinit={} -- sh /script", busybox.display()));
    let console = output(&mut qemu);
    println!("Linux {release}\n{console}");
    assert!(console.contains("test result: ok.") && !console.contains(" 0 passed"));
}

/// Returns what a program prints, even if it fails: `ldd` does for a static program.
fn output(command: &mut Command) -> String {
    let output = command.stderr(std::process::Stdio::inherit()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}
