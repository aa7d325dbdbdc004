//! Times a one-line change of `examples/shop` with `up --build`, under Gantry and under Docker Compose on one Engine. The two base
//! images are assembled from Debian's packages.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, ensure};
use harness::cargo::{self, output_of};
use harness::{DevCluster, DevOptions, debian, packages};

use super::{Timing, WATCH_SECONDS, print_heading, print_row, seconds_of};
use crate::{measured_programs, median};

const PREPARE: &str = r#"
docker import "$system" gantry-test/debian-flask
docker build --file "$checkout/tests/tests/compose/images/flask.Dockerfile" --target postgres --tag postgres:15 \
    "$checkout/tests/tests/compose/images"
printf 'FROM gantry-test/debian-flask\nRUN ln -sf true /usr/bin/apt-get' | docker build --tag debian:bookworm-slim -
cp -r "$checkout/examples/shop" .
cd shop
echo "first:$(openssl rand -hex 32)" > key
echo "admin:$(openssl passwd -apr1 sesame)" > users
echo DB_PASSWORD=sesame > .env
"#;

/// Each step of `up`, with the beginning of the line that announces the next one.
const STEPS: [(&str, &str); 3] =
    [("checks", "building "), ("the build", "reading "), ("reading and sending", "uploaded ")];

pub(super) struct Tools {
    compose: PathBuf,
    system: PathBuf,
}

impl Tools {
    pub(super) fn fetch() -> anyhow::Result<Self> {
        let system = debian::system("postgresql,python3-psycopg2,wget")?;
        Ok(Self { compose: packages::from_conda("docker-compose")?, system })
    }
}

pub(super) fn measure(tools: &Tools, scratch: &Path, rounds: u32) -> anyhow::Result<()> {
    let mut prepare = Command::new("sh");
    prepare.args(["-ec", PREPARE]).env("system", &tools.system).env("checkout", cargo::root());
    output_of(prepare.current_dir(scratch))?;
    let shop = scratch.join("shop");

    let data_dir = Some(scratch.join("shop-cluster"));
    let dev = DevOptions { runtime: "docker", is_protected: true, data_dir, ..DevOptions::default() };
    let cluster = DevCluster::start(&measured_programs(), scratch, &dev)?;
    let ours = |args: &[&str]| {
        let mut command = cluster.clusterctl_as_owner(&["compose"]);
        command.args(args).current_dir(&shop);
        command
    };
    // Compose would run the nightly report at once, and take its end for a failure.
    let mut reference = Command::new(&tools.compose);
    reference
        .args(["-p", "reference", "up", "-d", "--wait", "--build", "--scale", "report=0"])
        .current_dir(&shop);
    output_of(&mut reference)?;
    output_of(&mut ours(&["up", "--build"]))?;

    let edit = |mark: String| {
        writeln!(fs::OpenOptions::new().append(true).open(shop.join("app/shop.py"))?, "# {mark}")
    };
    let (mut theirs, mut timings) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        edit(format!("for Compose {round}"))?;
        theirs.push(seconds_of(&mut reference)?);
        edit(format!("for Gantry {round}"))?;
        timings.push(timed_up(&mut ours(&["up", "--build"]))?);
    }
    output_of(&mut ours(&["down"]))?;
    output_of(Command::new(&tools.compose).args(["-p", "reference", "kill"]).current_dir(&shop))?;

    let theirs = median(theirs);
    print_heading("`docker compose up -d --wait --build`", theirs);
    print_row("a one-line change of the shop", &timings, theirs);
    Ok(())
}

/// Runs `up`, and tells its steps by the times of the lines that it prints.
fn timed_up(command: &mut Command) -> anyhow::Result<Timing> {
    let began = Instant::now();
    let mut up = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut lines = Vec::new();
    for line in BufReader::new(up.stderr.take().context("no pipe")?).lines() {
        lines.push((began.elapsed().as_secs_f64(), line?));
    }
    ensure!(up.wait()?.success(), "`up` has failed: {lines:#?}");
    let seconds = began.elapsed().as_secs_f64() - WATCH_SECONDS;

    let (mut steps, mut before) = (Vec::new(), 0.0);
    for (step, next) in STEPS {
        let found = lines.iter().find(|(_, line)| line.starts_with(next));
        let (at, _) = found.with_context(|| format!("no line begins with {next:?}: {lines:#?}"))?;
        steps.push((step, at - before));
        before = *at;
    }
    steps.push(("the release", seconds - before));
    Ok(Timing { seconds, steps })
}
