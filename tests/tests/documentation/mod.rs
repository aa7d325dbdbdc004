//! Tests that the commands and the documents in `docs`, in the README and in CONTRIBUTING work as they are written there. Each page
//! has a cluster of its own, and its blocks run in order, in one shell. That of the README is not root's.

mod code_blocks;
mod script;

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context, bail, ensure};
use devtools::suites::{DOCUMENTED_PROGRAMS, INSTALLED_FOLDER};
use gantry_tests::TestImage;
use harness::cargo::{output_of, root};
use harness::packages::ensure_programs;
use harness::{ClaimedPorts, DevCluster, DevOptions, docker, free_address, programs_dir};

use code_blocks::code_blocks;
use script::{Addresses, script};

/// Number of pages that are tested at the same time. Their commands mostly wait.
const PAGES_AT_ONCE: usize = 6;
/// Time for all commands of a page.
const SECONDS_MAX: &str = "300";
/// Number of host ports for the tasks of a page.
const PORTS_OF_PAGE: u16 = 60;

/// Returns the names of all documents with their texts.
fn documents() -> anyhow::Result<Vec<(String, String)>> {
    let mut names = vec!["README.md".to_owned(), "CONTRIBUTING.md".to_owned()];
    for entry in fs::read_dir(root().join("docs"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".md") {
            names.push(format!("docs/{name}"));
        }
    }
    names.sort();
    names.into_iter().map(|name| Ok((name.clone(), fs::read_to_string(root().join(name))?))).collect()
}

#[test]
fn each_code_block_is_run_or_says_why_not() -> anyhow::Result<()> {
    let mut faults = Vec::new();
    for (name, text) in documents()? {
        for block in code_blocks(&text).iter().filter(|block| !matches!(block.kind, "sh" | "json" | "text")) {
            faults.push(format!("{name}:{}: `{}`", block.line, block.kind));
        }
    }
    ensure!(faults.is_empty(), "write sh, json or text after the backticks:\n{}", faults.join("\n"));
    Ok(())
}

/// Without quotes the shell replaces `$PORT` in a document, by nothing.
#[test]
fn the_shell_changes_no_document_in_a_command() -> anyhow::Result<()> {
    for (name, text) in documents()? {
        // `<<:` is YAML's.
        let changed =
            text.lines().find(|line| line.replace("<<:", "").contains("<<") && !line.contains("<<'"));
        ensure!(changed.is_none(), "{name}: write <<'END' in {changed:?}");
    }
    Ok(())
}

/// Builds an image like Docker Hub's `busybox`.
pub fn import_busybox(name: &str) -> anyhow::Result<TestImage> {
    ensure_programs(&[("busybox", "busybox-static")])?;
    let dir = tempfile::tempdir()?;
    let script = r#"mkdir bin tmp; cp "$(command -v busybox)" bin; bin/busybox --install bin; tar -c bin tmp | docker import - "$0""#;
    output_of(Command::new("sh").args(["-ec", script, name]).current_dir(&dir))?;
    Ok(TestImage(name.to_owned()))
}

#[test]
fn the_commands_of_the_documentation_run() -> anyhow::Result<()> {
    ensure_programs(&DOCUMENTED_PROGRAMS)?;
    ensure_programs(&[("jq", "jq")])?;
    let images = [
        ("nginx:1.27", TestImage::serving(80, "nginx")?),
        ("redis:7", TestImage::serving(6379, "redis")?),
        ("busybox", import_busybox(&format!("gantry-test/shell-{}:latest", std::process::id()))?),
    ];
    let images: Vec<(&str, &str)> = images.iter().map(|(name, image)| (*name, image.0.as_str())).collect();
    let mut pages: Vec<(String, String)> = documents()?
        .into_iter()
        .filter(|(_, text)| code_blocks(text).iter().any(code_blocks::CodeBlock::is_run))
        .collect();
    ensure!(pages.len() > 5, "only {} pages have commands that are run", pages.len());
    if let Some(folder) = std::env::var_os(INSTALLED_FOLDER) {
        pages.retain(|(name, _)| name == "README.md");
        ensure!(pages.len() == 1 && Path::new(&folder).join("clusterctl").is_file(), "nothing to run");
    }
    let (queue, faults) = (Mutex::new(pages.iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..PAGES_AT_ONCE {
            scope.spawn(|| {
                while let Some((name, text)) = { queue.lock().unwrap().next() } {
                    let result = run_page(name, text, &images);
                    faults.lock().unwrap().extend(result.err().map(|fault| format!("{name}: {fault:#}")));
                }
            });
        }
    });
    let faults = faults.into_inner().unwrap_or_default();
    ensure!(faults.is_empty(), "{}", faults.join("\n\n"));
    Ok(())
}

/// `docs/cluster.md` needs four machines.
#[test]
fn the_commands_for_several_machines_build_a_cluster() -> anyhow::Result<()> {
    let mut walkthrough = Command::new(programs_dir()?.join("devtools"));
    let status = walkthrough.args(["walkthrough", "--short"]).status().context("cannot run devtools")?;
    ensure!(status.success(), "`cargo xtask walkthrough` has failed: {status}");
    Ok(())
}

/// Runs the blocks of a page. `images` are pairs of an image in the documents and the one that takes its place.
fn run_page(name: &str, text: &str, images: &[(&str, &str)]) -> anyhow::Result<()> {
    let (programs, scratch) = (programs_dir()?, tempfile::tempdir()?);
    let ports = ClaimedPorts::for_tasks(PORTS_OF_PAGE)?;
    let at = Addresses {
        http: free_address()?,
        rpc: free_address()?,
        dns: free_address()?,
        ports: ports.to_string(),
    };
    let script = script(name, text, &at, scratch.path(), &programs, images);
    // Pages that start no cluster use this one.
    let options = DevOptions {
        runtime: "auto",
        http: at.http.port(),
        dns: at.dns.port(),
        more: vec!["--ports".to_owned(), at.ports.clone()],
        ..DevOptions::default()
    };
    let mut cluster = match script.starts_cluster {
        true => None,
        false => Some(DevCluster::start(&programs, scratch.path(), &options)?),
    };
    if let Some(cluster) = &cluster {
        ensure!((cluster.http, cluster.dns) == (at.http, at.dns), "{} or {} is taken", at.http, at.dns);
    }
    let (file, log) = (scratch.path().join("commands.sh"), scratch.path().join("commands.log"));
    fs::write(&file, &script.text)?;
    let output = File::create(&log)?;
    let path = std::env::var("PATH").unwrap_or_default();
    let mut binary_dir = std::env::var_os(INSTALLED_FOLDER).map_or(programs, PathBuf::from);
    let mut shell = Command::new("timeout");
    shell.args(["--kill-after=10", SECONDS_MAX]);
    if name == "README.md" && docker::is_root() {
        as_member_of_docker_group(&mut shell, &binary_dir, scratch.path())?;
        binary_dir = scratch.path().to_owned();
    }
    let status = shell
        .arg("bash")
        .arg(file)
        .current_dir(scratch.path())
        .env("PATH", format!("{}:{path}", binary_dir.display()))
        .env("CLUSTERCTL_MASTER", format!("http://{}", at.http))
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .status()
        .context("cannot run timeout and bash")?;
    if !status.success() {
        let ended = cluster.as_mut().and_then(|cluster| cluster.daemon.check().err());
        let ended = ended.map(|error| format!("\n`clusterctl dev`: {error}")).unwrap_or_default();
        bail!("{status}\n{}{ended}", last_lines(&log));
    }
    Ok(())
}

/// Lets the rest of a command line run as an ordinary user who may use Docker, and whose home has the program.
fn as_member_of_docker_group(command: &mut Command, binary_dir: &Path, home: &Path) -> anyhow::Result<()> {
    const NOBODY: u32 = 65534;

    fs::copy(binary_dir.join("clusterctl"), home.join("clusterctl"))?;
    for path in [home.to_owned(), home.join("clusterctl"), home.join("commands.sh")] {
        chown(path, Some(NOBODY), Some(NOBODY))?;
    }
    let docker_group = fs::metadata(docker::socket())?.gid();
    command.args([
        "setpriv",
        &format!("--reuid={NOBODY}"),
        &format!("--regid={NOBODY}"),
        &format!("--groups={docker_group}"),
    ]);
    command.env("HOME", home).env("TMPDIR", home);
    Ok(())
}

fn last_lines(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}
