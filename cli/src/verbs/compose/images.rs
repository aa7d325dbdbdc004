//! Builds the images of a project, and sends them to the cluster.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use client::MasterClient;
use compose::Project;
use compose::translate::definition::AppDefinition;
use compose::translate::{ImageBuild, Translation};
use serde_json::json;

use crate::args::UpArgs;
use crate::host::local_docker;
use crate::output::terminal;
use crate::verbs::uploads::images::{LocalImages, architecture_of_agents};

/// Builds the images that are missing, or all with `--build`.
pub async fn build(
    master: &MasterClient,
    project: &Project,
    translation: &mut Translation,
    args: &UpArgs,
) -> anyhow::Result<()> {
    if !translation.builds.is_empty()
        && let Some(architecture) = architecture_of_agents(master).await
    {
        translation.builds.iter_mut().for_each(|build| default_to_architecture(build, &architecture));
    }
    for build in &translation.builds {
        if args.build || needs_build(build).await {
            match args.plan {
                true => terminal::print_error(&format!("note: {} would be built and pushed", build.image)),
                false => build_image(build, project).await?,
            }
        } else {
            terminal::print_error(&format!("note: {} is not built again without --build", build.image));
        }
    }
    Ok(())
}

/// Pushes the images that come from this machine, and the others as `--push` says.
pub async fn send(master: &MasterClient, translation: &Translation, args: &UpArgs) -> anyhow::Result<()> {
    let (mut pushed, mut pulled) = (Vec::new(), Vec::new());
    for app in translation.apps.values() {
        let is_local = args.push || translation.local_images.contains(app.image());
        if is_local { &mut pushed } else { &mut pulled }.push(app.clone());
    }
    // An image that is not built here, or not yet, may be missing. The agents say so if they lack it too.
    let names: Vec<&str> = pushed.iter().map(AppDefinition::image).collect();
    if !names.is_empty() && local_docker::inspect(&names).await.is_ok() {
        LocalImages::of(true, args.plan).handle(master, &json!(pushed)).await?;
    }
    LocalImages::Suggest.handle(master, &json!(pulled)).await
}

/// Has an image built for an architecture, unless its service names a platform.
fn default_to_architecture(build: &mut ImageBuild, architecture: &str) {
    if platform_of(build).is_none() {
        build.args.insert(0, format!("--platform=linux/{architecture}"));
    }
}

fn platform_of(build: &ImageBuild) -> Option<&str> {
    build.args.iter().find_map(|arg| arg.strip_prefix("--platform="))
}

/// Whether an image has to be built, even without `--build`: also if the local one is for another architecture.
async fn needs_build(build: &ImageBuild) -> bool {
    let Ok(found) = local_docker::inspect(&[&build.image]).await else { return true };
    let wanted = platform_of(build).and_then(|platform| platform.split('/').nth(1));
    let wanted = wanted.map(|name| name.replace("x86_64", "amd64").replace("aarch64", "arm64"));
    build.is_always_built || wanted.is_some_and(|name| !found[0].architectures().contains(&name.as_str()))
}

/// Builds an image. Docker's output goes to standard error, since standard output has the result of the deployment.
async fn build_image(build: &ImageBuild, project: &Project) -> anyhow::Result<()> {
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
