//! What `compose` does on this machine: it reads the project, looks at its files and builds its images.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, anyhow, ensure};
use compose::translate::{ImageBuild, LocalPath, Surroundings, Translation, Untranslatable};
use compose::{Options, Project};

use crate::args::{ProjectArgs, RED, YELLOW};
use crate::host::local_docker;
use crate::output::table::paint;
use crate::output::terminal;

/// Files whose only purpose is that Git keeps their directory.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

pub fn options(args: ProjectArgs) -> anyhow::Result<Options> {
    let ProjectArgs { files, project_name, profiles, env_files } = args;
    let directory = env::current_dir().context("cannot find the working directory")?;
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(Options { directory, files, project_name, profiles, env_files, environment: variables.collect() })
}

/// Reads a project, and prints its warnings.
pub fn load(options: &Options) -> anyhow::Result<Project> {
    let project = compose::load(options)?;
    project.warnings.iter().for_each(|warning| warn(warning));
    Ok(project)
}

/// Translates a project, and prints what that changes.
pub fn translate(
    project: &Project,
    stores_secrets: bool,
    volumes: BTreeSet<String>,
) -> anyhow::Result<Translation> {
    let surroundings = Surroundings { local_path: &local_path, stores_secrets, volumes };
    let translation = compose::translate::translate(project, &surroundings)
        .map_err(|Untranslatable(errors)| refusal(&errors, &[]))?;
    translation.warnings.iter().for_each(|warning| warn(warning));
    Ok(translation)
}

/// Prints each reason on a line of its own, and returns the error that ends the command.
pub fn refusal(errors: &[String], commands: &[String]) -> anyhow::Error {
    errors.iter().for_each(|error| terminal::print_error(&format!("{}: {error}", paint(RED, "error"))));
    match commands {
        [] => anyhow!("the project cannot be deployed, so nothing was changed"),
        _ => anyhow!(
            "nothing was changed. An administrator allows all of this with `{}`",
            commands.join(" && ")
        ),
    }
}

pub fn warn(warning: &str) {
    terminal::print_error(&format!("{}: {warning}", paint(YELLOW, "warning")));
}

/// What cannot be read counts as a directory with content, so that its upload reports the error.
fn local_path(path: &Path) -> LocalPath {
    let is_placeholder = |entry: fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => LocalPath::Absent,
        Ok(found) if found.is_file() => LocalPath::File(found.len()),
        Ok(found) if !found.is_dir() => LocalPath::Special,
        _ if fs::read_dir(path).is_ok_and(|mut all| all.all(|it| it.is_ok_and(is_placeholder))) => {
            LocalPath::EmptyDirectory
        }
        _ => LocalPath::Directory,
    }
}

/// Has an image built for an architecture, unless its service names a platform.
pub fn default_to_architecture(build: &mut ImageBuild, architecture: &str) {
    if platform_of(build).is_none() {
        build.args.insert(0, format!("--platform=linux/{architecture}"));
    }
}

fn platform_of(build: &ImageBuild) -> Option<&str> {
    build.args.iter().find_map(|arg| arg.strip_prefix("--platform="))
}

/// Whether an image has to be built, even without `--build`: also if the local one is for another architecture.
pub async fn needs_build(build: &ImageBuild) -> bool {
    let Ok(found) = local_docker::inspect(&[&build.image]).await else { return true };
    let wanted = platform_of(build).and_then(|platform| platform.split('/').nth(1));
    let wanted = wanted.map(|name| name.replace("x86_64", "amd64").replace("aarch64", "arm64"));
    build.is_always_built || wanted.is_some_and(|name| !found[0].architectures().contains(&name.as_str()))
}

/// Builds an image. Docker's output goes to standard error, since standard output has the result of the deployment.
pub async fn build(build: &ImageBuild, project: &Project) -> anyhow::Result<()> {
    terminal::print_error(&format!("building {}", build.image));
    let mut docker = Command::new("docker");
    docker.arg("build").args(&build.args).stdin(Stdio::piped()).stdout(std::io::stderr());
    // The secret of a build may be a variable of `.env`.
    let secrets = build.args.iter().filter_map(|arg| arg.strip_prefix("--secret=")?.rsplit_once(",env="));
    docker.envs(secrets.filter_map(|(_, name)| project.environment.get_key_value(name)));
    let dockerfile = build.dockerfile.clone().unwrap_or_default();
    let built = tokio::task::spawn_blocking(move || {
        let mut docker = docker.spawn()?;
        // If Docker does not read it, its status says why.
        let _ = docker.stdin.take().map(|mut input| input.write_all(dockerfile.as_bytes()));
        docker.wait()
    });
    let status = built.await?.with_context(|| format!("cannot run `docker` to build {}", build.image))?;
    ensure!(status.success(), "the build of {} has failed, so nothing was changed", build.image);
    Ok(())
}
