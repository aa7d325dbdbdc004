//! `cargo xtask release`: builds what users install. The program is one static file; the package adds the services of
//! systemd. Beside them are the archives that `install.sh` downloads, a list of everything that was built in, and the checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile, run_command};
use harness::packages::{self, PackagedProgram};
use serde_json::{Value, json};

/// What checks the services and builds the package.
pub const PROGRAMS: [PackagedProgram; 2] = [("systemd-analyze", "systemd"), ("dpkg-deb", "dpkg")];
const PROGRAM: &str = "clusterctl";
/// Path of the program in the package.
const INSTALLED: &str = "/usr/bin/clusterctl";
const SERVICES: [&str; 2] = ["gantry-master.service", "gantry-agent.service"];
/// Type of the segment of a program that names its dynamic linker (`PT_INTERP` in `elf.h`).
const LINKER_SEGMENT: usize = 3;
/// Pages that the package contains, for the times when no master serves them.
const DOCUMENTS: [&str; 8] = [
    "backup.md",
    "cluster.md",
    "failures.md",
    "machines.md",
    "outage.md",
    "security.md",
    "troubleshooting.md",
    "upgrades.md",
];

/// The directory with the packages of npm that the web UI has built in, and their names, versions and licences.
const VENDOR: &str = "scheduler/ui/vendor";
const VENDORED: [(&str, &str, &str); 3] =
    [("uplot", "1.6.32", "MIT"), ("@xterm/xterm", "6.0.0", "MIT"), ("@xterm/addon-fit", "0.11.0", "MIT")];

/// Returns a package's name as `npm pack` writes it in file names.
fn packed_name(name: &str) -> String {
    name.trim_start_matches('@').replace('/', "-")
}

/// Options of `cargo xtask release`.
#[derive(clap::Args)]
pub struct ReleaseArgs {
    /// Directory for the files; `target/dist` by default.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Pack programs that were built elsewhere: DIR/PLATFORM/clusterctl, with platforms such as linux-aarch64 or darwin-aarch64.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

/// Builds the program, the package, the list of components and the checksums.
pub fn run(args: &ReleaseArgs) -> anyhow::Result<ExitCode> {
    let out = args.out.clone().unwrap_or_else(|| cargo::root().join("target/dist"));
    let Some(dir) = &args.programs else { return build(&out).map(|_| ExitCode::SUCCESS) };
    let mut programs = BTreeMap::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        programs.insert(entry.file_name().to_string_lossy().into_owned(), entry.path().join(PROGRAM));
    }
    pack(&programs, &out).map(|_| ExitCode::SUCCESS)
}

/// Writes the files of a release for this machine to `out`. Returns the path of the package.
pub(crate) fn build(out: &Path) -> anyhow::Result<PathBuf> {
    let program = cargo::build(&[PROGRAM], Profile::Release)?.join(PROGRAM);
    pack(&BTreeMap::from([(format!("linux-{ARCH}"), program)]), out)?.pop().context("no package")
}

/// Writes the files of a release with a program for each platform. Returns the paths of the packages.
fn pack(programs: &BTreeMap<String, PathBuf>, out: &Path) -> anyhow::Result<Vec<PathBuf>> {
    packages::ensure_programs(&PROGRAMS)?;
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let out = &out.canonicalize()?;
    let metadata = metadata()?;
    let version = version(&metadata)?;
    let list = out.join(format!("gantry-{version}.cdx.json"));
    fs::write(&list, serde_json::to_string_pretty(&components(&metadata, &version))?)?;
    let script = out.join("install.sh");
    copy(&cargo::root().join("install.sh"), &script, 0o755)?;
    let own_address =
        format!("${{GANTRY_RELEASES:={}}}", std::env::var("GANTRY_RELEASES").unwrap_or_default());
    fs::write(&script, fs::read_to_string(&script)?.replace("${GANTRY_RELEASES:=}", &own_address))?;
    let mut files = vec![list, script];
    let mut packages = Vec::new();
    for (platform, program) in programs {
        files.push(build_archive(program, out, platform)?);
        let Some(machine) = platform.strip_prefix("linux-") else { continue };
        ensure!(
            is_static(&fs::read(program)?),
            "{PROGRAM} needs libraries of its machine: RUSTFLAGS replaces the flags of .cargo/config.toml"
        );
        let standalone = out.join(format!("{PROGRAM}-{version}-{platform}"));
        copy(program, &standalone, 0o755)?;
        packages.push(build_package(&standalone, out, &version, machine)?);
        files.push(standalone);
    }
    let names = files.iter().chain(&packages).filter_map(|file| file.file_name());
    let sums =
        Command::new("sha256sum").current_dir(out).args(names).output().context("cannot run sha256sum")?;
    ensure!(sums.status.success(), "sha256sum: {}", String::from_utf8_lossy(&sums.stderr).trim());
    fs::write(out.join("SHA256SUMS"), &sums.stdout)?;
    println!("the release is in {}:\n{}", out.display(), String::from_utf8_lossy(&sums.stdout).trim_end());
    Ok(packages)
}

/// Builds an archive. Its name has no version, so that the address of the latest one stays the same.
fn build_archive(program: &Path, out: &Path, platform: &str) -> anyhow::Result<PathBuf> {
    let tree = cargo::scratch_dir("archive")?;
    copy(program, &tree.join(PROGRAM), 0o755)?;
    copy(&cargo::root().join("LICENSE"), &tree.join("LICENSE"), 0o644)?;
    let archive = out.join(format!("{PROGRAM}-{platform}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.current_dir(tree).args(["--owner=0", "--group=0", "-czf"]);
    run_command(tar.arg(&archive).args([PROGRAM, "LICENSE"]))?;
    Ok(archive)
}

/// Returns whether a program (64-bit ELF) runs without libraries of its machine: no segment names a dynamic linker.
fn is_static(elf: &[u8]) -> bool {
    let number = |at: usize, length: usize| {
        let bytes = elf.get(at..at + length).into_iter().flatten().rev();
        bytes.fold(0, |number, byte| (number << 8) | usize::from(*byte))
    };
    let (table, entry_size, count) = (number(32, 8), number(54, 2), number(56, 2));
    (0..count).all(|entry| number(table + entry * entry_size, 4) != LINKER_SEGMENT)
}

fn metadata() -> anyhow::Result<Value> {
    // Without the crates that only other systems need.
    let platform = format!("{ARCH}-unknown-linux-gnu");
    let options = ["metadata", "--format-version", "1", "--locked", "--filter-platform", &platform];
    let output = cargo::cargo().args(options).output()?;
    ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn packages(metadata: &Value) -> impl Iterator<Item = &Value> {
    metadata["packages"].as_array().into_iter().flatten()
}

fn version(metadata: &Value) -> anyhow::Result<String> {
    let own = packages(metadata).find(|package| package["name"] == PROGRAM);
    let version = own.and_then(|package| package["version"].as_str());
    version.map(str::to_owned).context("cargo metadata does not contain this program")
}

/// Returns the crates and scripts that the program is built from, in the format CycloneDX.
fn components(metadata: &Value, version: &str) -> Value {
    let by_id: BTreeMap<&str, &Value> =
        packages(metadata).filter_map(|package| Some((package["id"].as_str()?, package))).collect();
    let built_in = dependencies(metadata);
    let crates =
        built_in.iter().filter_map(|id| by_id.get(id)).filter(|package| !package["source"].is_null());
    let components: Vec<Value> = crates
        .map(|package| {
            let (name, version) = (&package["name"], &package["version"]);
            let purl = format!(
                "pkg:cargo/{}@{}",
                name.as_str().unwrap_or_default(),
                version.as_str().unwrap_or_default()
            );
            let licenses: Vec<Value> = package["license"]
                .as_str()
                .map(|license| json!({"expression": license}))
                .into_iter()
                .collect();
            json!({"type": "library", "name": name, "version": version, "purl": purl, "licenses": licenses})
        })
        .chain(VENDORED.map(|(name, version, license)| {
            let purl = format!("pkg:npm/{}@{version}", name.replace('@', "%40"));
            let licenses = json!([{"expression": license}]);
            json!({"type": "library", "name": name, "version": version, "purl": purl, "licenses": licenses})
        }))
        .collect();
    json!({
        "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
        "metadata": {"component": {"type": "application", "name": "gantry", "version": version}},
        "components": components,
    })
}

/// Returns the ids of all packages that the program needs when it runs, itself included.
fn dependencies(metadata: &Value) -> BTreeSet<&str> {
    let nodes = metadata["resolve"]["nodes"].as_array().into_iter().flatten();
    let nodes: BTreeMap<&str, &Value> =
        nodes.filter_map(|node| Some((node["id"].as_str()?, &node["deps"]))).collect();
    let own = packages(metadata).find(|package| package["name"] == PROGRAM);
    let mut waiting: Vec<&str> = own.and_then(|package| package["id"].as_str()).into_iter().collect();
    let mut found = BTreeSet::new();
    while let Some(id) = waiting.pop() {
        if !found.insert(id) {
            continue;
        }
        let needed =
            nodes.get(id).and_then(|deps| deps.as_array()).into_iter().flatten().filter(|dependency| {
                let kinds = dependency["dep_kinds"].as_array().into_iter().flatten();
                kinds.into_iter().any(|kind| kind["kind"].is_null())
            });
        waiting.extend(needed.filter_map(|dependency| dependency["pkg"].as_str()));
    }
    found
}

/// Writes a package with a program that is already built to `out`. Returns its path.
pub(crate) fn package_program(program: &Path, out: &Path) -> anyhow::Result<PathBuf> {
    packages::ensure_programs(&PROGRAMS)?;
    build_package(program, out, env!("CARGO_PKG_VERSION"), ARCH)
}

/// Builds the package for Debian and Ubuntu.
fn build_package(program: &Path, out: &Path, version: &str, machine: &str) -> anyhow::Result<PathBuf> {
    let tree = cargo::scratch_dir("package")?;
    copy(program, &tree.join(&INSTALLED[1..]), 0o755)?;
    for (name, unit) in services(INSTALLED)? {
        write(&tree.join("usr/lib/systemd/system").join(name), unit.as_bytes(), 0o644)?;
    }
    // The program is not installed here.
    check_services(&services(&program.to_string_lossy())?)?;
    for name in DOCUMENTS {
        copy(&cargo::root().join("docs").join(name), &tree.join("usr/share/doc/gantry").join(name), 0o644)?;
    }
    copy(&cargo::root().join("LICENSE"), &tree.join("usr/share/doc/gantry/copyright"), 0o644)?;
    for license in VENDORED.map(|(name, ..)| format!("{}-LICENSE", packed_name(name))) {
        copy(
            &cargo::root().join(VENDOR).join(&license),
            &tree.join("usr/share/doc/gantry").join(&license),
            0o644,
        )?;
    }
    // What Prometheus and Grafana load.
    let monitoring = cargo::root().join("contrib");
    run_command(Command::new("cp").arg("-rT").arg(monitoring).arg(tree.join("usr/share/gantry")))?;
    let machine = match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let control = format!(
        "Package: gantry\nVersion: {version}\nArchitecture: {machine}\nMaintainer: The Gantry authors <gantry@localhost>\n\
         Depends: nftables, iproute2\nSection: admin\nPriority: optional\nDescription: Cluster scheduler for containers and processes\n \
         Masters, agents and the command line in one program. Start a cluster with\n `clusterctl init`, and add machines with `clusterctl join`.\n"
    );
    write(&tree.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    // An upgrade restarts nothing: masters are restarted one after the other.
    let reload = "#!/bin/sh\nif [ -d /run/systemd/system ]; then systemctl daemon-reload; fi\n";
    write(&tree.join("DEBIAN/postinst"), reload.as_bytes(), 0o755)?;
    let stop = "#!/bin/sh\nif [ \"$1\" = remove ] && [ -d /run/systemd/system ]; then\n    systemctl disable --now \
                gantry-master gantry-agent || true\n    systemctl disable --now gantry-dns 2>/dev/null || true\nfi\n";
    write(&tree.join("DEBIAN/prerm"), stop.as_bytes(), 0o755)?;
    let package = out.join(format!("gantry_{version}_{machine}.deb"));
    // Directories have the umask of this process, with which other users may not read what is installed.
    run_command(Command::new("chmod").args(["-R", "a-s,u=rwX,go=rX"]).arg(&tree))?;
    let mut build = Command::new("dpkg-deb");
    run_command(build.args(["--root-owner-group", "--build"]).arg(&tree).arg(&package))?;
    Ok(package)
}

/// Returns the name and the text of each service, which runs this program.
fn services(program: &str) -> anyhow::Result<Vec<(&'static str, String)>> {
    let read = |name: &'static str| {
        let unit = fs::read_to_string(cargo::root().join("cli/src/daemon/install").join(name));
        let unit = unit.with_context(|| format!("cannot read {name}"))?;
        anyhow::Ok((name, unit.replace("@PROGRAM@", program)))
    };
    SERVICES.into_iter().map(read).collect()
}

/// Lets systemd check services.
fn check_services(services: &[(&str, String)]) -> anyhow::Result<()> {
    let scratch = cargo::scratch_dir("services")?;
    let mut command = Command::new("systemd-analyze");
    command.arg("verify");
    for (name, unit) in services {
        let file = scratch.join(name);
        fs::write(&file, unit)?;
        command.arg(file);
    }
    let checked = command.output().context("cannot run systemd-analyze")?;
    let text = String::from_utf8_lossy(&checked.stderr);
    // Its exit code is 0 also if it ignores a setting. It may say something about other services of this machine.
    let is_accepted = !text.lines().any(|line| services.iter().any(|(name, _)| line.contains(name)));
    ensure!(checked.status.success() && is_accepted, "systemd does not accept the services: {}", text.trim());
    Ok(())
}

fn copy(from: &Path, to: &Path, mode: u32) -> anyhow::Result<()> {
    let content = fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    write(to, &content, mode)
}

fn write(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_accepts_the_services_and_a_wrong_setting_is_noticed() {
        let mut services = services("/bin/sh").unwrap();
        check_services(&services).unwrap();
        let unit = &mut services[0].1;
        assert!(unit.contains("\nRestartSec="), "{unit}");
        *unit = unit.replace("\nRestartSec=", "\nRestartSeconds=");
        let refused = check_services(&services).unwrap_err().to_string();
        assert!(refused.contains("RestartSeconds"), "{refused}");
    }

    #[test]
    fn the_script_installs_a_program_only_if_its_checksum_is_right() {
        let dir = cargo::scratch_dir("install script").unwrap();
        let platforms = ["darwin-aarch64", "linux-aarch64", "linux-x86_64"];
        let programs = platforms.map(|platform| {
            fs::write(dir.join(platform), platform).unwrap();
            (platform.to_owned(), dir.join(platform))
        });
        let releases = cargo::scratch_dir("releases").unwrap();
        let out = releases.join("download/v1.2.3");
        let packages = pack(&programs.into(), &out).unwrap();
        assert!(packages.len() == 2 && packages[0].to_string_lossy().ends_with("_arm64.deb"), "{packages:?}");
        let install = |platform: &str, version: &str| {
            let output = Command::new("sh")
                .arg(out.join("install.sh"))
                .env("GANTRY_RELEASES", format!("file://{}/", releases.display()))
                .envs([("GANTRY_PLATFORM", platform), ("GANTRY_VERSION", version)])
                .env("GANTRY_INSTALL_DIR", dir.join("bin"))
                .output()
                .unwrap();
            assert_eq!(output.status.success(), output.stderr.is_empty(), "{output:?}");
            String::from_utf8(output.stderr).unwrap()
        };
        let installed = || fs::read_to_string(dir.join("bin/clusterctl")).unwrap();
        assert_eq!(install("", "v1.2.3"), "");
        assert_eq!(installed(), format!("linux-{ARCH}"));
        assert_eq!(install("darwin-aarch64", "1.2.3"), "");

        fs::copy(out.join("clusterctl-linux-x86_64.tar.gz"), out.join("clusterctl-linux-aarch64.tar.gz"))
            .unwrap();
        assert!(install("linux-aarch64", "1.2.3").contains("wrong checksum"));
        assert!(install("linux-riscv64", "1.2.3").contains("no program for linux-riscv64"));
        assert!(install("linux-x86_64", "").contains("latest/download"));
        assert_eq!(installed(), "darwin-aarch64");
        assert_eq!(fs::read_dir(dir.join("bin")).unwrap().count(), 1);
    }

    #[test]
    fn a_program_with_a_dynamic_linker_is_not_static() {
        let program = |segment: u8| {
            let mut elf = vec![0; 64 + 56];
            (elf[32], elf[54], elf[56], elf[64]) = (64, 56, 1, segment);
            elf
        };
        assert!(is_static(&program(1)) && !is_static(&program(3)));
        assert!(!is_static(&fs::read("/bin/sh").unwrap()));
    }

    /// Outside the checkout cargo doesn't read `.cargo/config.toml`, as with `cargo install --git`.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_build_script_makes_a_program_static_without_cargos_settings() {
        let dir = tempfile::tempdir().unwrap();
        copy(&cargo::root().join("cli/build.rs"), &dir.path().join("build.rs"), 0o644).unwrap();
        let manifest = "[package]\nname = \"plain\"\nversion = \"1.0.0\"\nedition = \"2024\"\n";
        write(&dir.path().join("Cargo.toml"), manifest.as_bytes(), 0o644).unwrap();
        let source = "fn main() { print!(\"{}\", (std::env::args().count() as f64).ln()); }";
        write(&dir.path().join("src/main.rs"), source.as_bytes(), 0o644).unwrap();

        let mut build = Command::new("cargo");
        build.args(["build", "--quiet", "--release", "--target-dir", "out"]).current_dir(&dir);
        run_command(&mut build).unwrap();

        let program = dir.path().join("out/release/plain");
        assert!(is_static(&fs::read(&program).unwrap()));
        assert_eq!(Command::new(program).output().unwrap().stdout, b"0");
    }

    #[test]
    fn a_build_without_the_static_glibc_ends_at_its_first_crates() {
        let dir = tempfile::tempdir().unwrap();
        // What a compiler prints for a library that it doesn't find.
        write(&dir.path().join("cc"), b"#!/bin/sh\necho libc.a\n", 0o755).unwrap();
        let compile = |path: String| {
            let args = "true --crate-name libc --emit=dep-info,metadata,link -C target-feature=+crt-static";
            let mut wrapper = Command::new(cargo::root().join(".cargo/rustc-wrapper"));
            wrapper.args(args.split(' ')).env("PATH", path).output().unwrap()
        };
        let path = std::env::var("PATH").unwrap();

        let refused = compile(format!("{}:{path}", dir.path().display()));
        assert!(!refused.status.success());
        assert!(String::from_utf8_lossy(&refused.stderr).contains("dnf install glibc-static"));
        assert!(compile(path).status.success());
    }

    #[test]
    fn each_vendored_package_is_listed_and_has_its_licence() {
        let files = fs::read_dir(cargo::root().join(VENDOR)).unwrap();
        let files: BTreeSet<String> =
            files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        let listed = VENDORED.map(|(name, version, _)| {
            let name = packed_name(name);
            [format!("{name}-{version}.tgz"), format!("{name}-LICENSE")]
        });
        assert_eq!(files, listed.into_iter().flatten().collect());
    }

    #[test]
    fn only_what_is_built_into_the_program_is_listed() {
        let package = |name: &str| json!({"id": name, "name": name, "version": "1.0.0", "license": "MIT", "source": "r"});
        let needs = |name: &str, kind: Value| json!({"pkg": name, "dep_kinds": [{"kind": kind}]});
        let metadata = json!({
            "packages": [package(PROGRAM), package("used"), package("deep"), package("tested"), package("other")],
            "resolve": {"nodes": [
                {"id": PROGRAM, "deps": [needs("used", Value::Null), needs("tested", json!("dev"))]},
                {"id": "used", "deps": [needs("deep", Value::Null)]},
                {"id": "deep", "deps": []},
                {"id": "other", "deps": []},
            ]},
        });
        let listed = components(&metadata, "1.0.0");
        let names: Vec<&str> =
            listed["components"].as_array().unwrap().iter().filter_map(|one| one["name"].as_str()).collect();
        assert_eq!(names, [PROGRAM, "deep", "used", "uplot", "@xterm/xterm", "@xterm/addon-fit"]);
        assert_eq!(listed["components"][4]["purl"], "pkg:npm/%40xterm/xterm@6.0.0");
        assert_eq!(listed["components"][1]["purl"], "pkg:cargo/deep@1.0.0");
    }
}
