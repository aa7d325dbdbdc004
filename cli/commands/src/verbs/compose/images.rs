//! Decides which image each service runs: builds it here and pushes it, or has the agents pull it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use api::{ImageList, PushedImageInfo, ResolvedImage};
use base::ids::GroupId;
use base::time::Timestamp;
use client::{ClientError, MasterClient, Method, StatusCode};
use compose::Project;
use compose::translate::definition::AppDefinition;
use compose::translate::{ImageBuild, Translation, group_id};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use spec::task::image::pushed_name;
use transfer::TransferBody;

use super::deployed::DeployedProject;
use super::outline::ServiceOutline;
use super::{anonymous, local};
use crate::args::{BuildArgs, UpArgs};
use crate::changing::uploads::images::{LocalImages, PATH, architecture_of_agents, current_image, is_same};
use crate::host::local_docker::{self, LocalImage};
use crate::output::terminal;

/// Number of images that agents are asked about at once.
const LOOKUPS_MAX: usize = 4;

/// The images of the local Docker that the cluster has to get.
pub struct Images {
    pushed: BTreeSet<String>,
    only_plans: bool,
    /// The images that stay as the cluster has them although they have sources, each with the directory of those.
    pub unbuilt: Vec<(String, String)>,
}

/// Where the tasks of a service get their image.
enum Origin {
    Local(LocalImage),
    Cluster(ResolvedImage),
    /// A plan neither builds nor pulls.
    Unknown,
}

/// How a local image relates to the one that was pushed under its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    /// It is the same or was built since, or none was pushed.
    Current,
    /// It is older, but got its name since: from a cached build of reverted sources, or from `docker tag`.
    Retagged,
    Outdated,
}

impl Age {
    fn of(master: &MasterClient, local: &LocalImage, pushed: Option<&PushedImageInfo>) -> Self {
        let Some(pushed) = pushed.filter(|pushed| !is_same(pushed, local)) else { return Self::Current };
        // This machine's clock has dated the image, and may differ from the cluster's.
        let millis =
            system::clock::now().millis().saturating_sub(master.now().millis_since(pushed.pushed_at));
        Self::by_times(local.created_at(), local.tagged_at(), Timestamp::from_millis(millis))
    }

    /// The time of the push counts, not that of its build, so that nobody undoes a deliberate return to an older build.
    fn by_times(created_at: Timestamp, tagged_at: Timestamp, pushed_at: Timestamp) -> Self {
        if created_at > pushed_at {
            Self::Current
        } else if tagged_at > pushed_at {
            Self::Retagged
        } else {
            Self::Outdated
        }
    }
}

/// Builds and pulls the images, pins them, and gives the apps their anonymous volumes. No app changes yet. Nothing is built unless
/// `before_builds` succeeds.
pub async fn prepare(
    master: &MasterClient,
    project: &Project,
    translation: &mut Translation,
    options: &UpArgs,
    before_builds: impl AsyncFnOnce(&Translation) -> anyhow::Result<()>,
) -> anyhow::Result<Images> {
    let list: ImageList = master.get(PATH).await?;
    let group = GroupId::parse(&format!("{}/service", group_id(&project.name)))?;
    let pushed = |name: &str| current_image(&list.images, name, &group);
    default_to_agents(master, &mut translation.builds).await;
    let mut built = BTreeSet::new();
    let mut wanted = Vec::new();
    for build in if options.no_build { &[][..] } else { &translation.builds } {
        if options.build || needs_build(master, build, pushed(&build.image)).await {
            built.insert(build.image.as_str());
            wanted.push(build);
        } else {
            super::notes::note(&format!("{} is not built again without --build", build.image));
        }
    }
    let find = async |(service, app): (&String, &AppDefinition)| {
        let name = app.image();
        let is_own = translation.local_images.contains(name);
        let local = local_docker::inspect(&[name]).await.ok().and_then(|mut found| found.pop());
        let origin = match local {
            Some(local)
                if built.contains(name)
                    || options.push && !is_own && spec::task::image::is_pushable(name) =>
            {
                Origin::Local(local)
            }
            local => {
                origin_of(master, app, local, pushed(name), is_own, options).await.with_context(|| {
                    format!("services.{service}: its image is not available, so nothing was changed")
                })?
            }
        };
        anyhow::Ok((service.clone(), origin))
    };
    let find_all = async |is_built: bool| {
        let apps = translation.apps.iter().filter(|(_, app)| built.contains(app.image()) == is_built);
        stream::iter(apps).map(&find).buffered(LOOKUPS_MAX).try_collect::<BTreeMap<String, Origin>>().await
    };

    // An image that cannot be pulled refuses the release, so these come before the builds.
    let mut origins = find_all(false).await?;
    if options.plan {
        built
            .iter()
            .for_each(|image| terminal::print_error(&format!("note: {image} would be built and pushed")));
    } else if !wanted.is_empty() {
        before_builds(translation).await?;
        for build in merged(wanted) {
            build_image(&build, project).await?;
        }
    }
    origins.extend(find_all(true).await?);

    let stays = |build: &&ImageBuild| {
        let mut users =
            translation.apps.values().zip(origins.values()).filter(|(app, _)| app.image() == build.image);
        !built.contains(&*build.image)
            && users.all(|(_, origin)| match origin {
                Origin::Local(local) => pushed(&build.image).is_some_and(|pushed| is_same(pushed, local)),
                _ => true,
            })
    };
    let unbuilt = translation.builds.iter().filter(stays);
    let unbuilt =
        unbuilt.filter_map(|build| Some((build.image.clone(), build.args.last()?.clone()))).collect();
    let mut images = Images { pushed: BTreeSet::new(), only_plans: options.plan, unbuilt };
    let mut volumes = BTreeMap::new();
    for (app, (service, origin)) in translation.apps.values_mut().zip(origins) {
        let name = app.image().to_owned();
        if options.plan && built.contains(&*name) {
            // Only the build could tell, so the plan shows what happens if it differs.
            app.labels
                .insert("gantry.build".to_owned(), "a new one, unless the sources are unchanged".to_owned());
        }
        match origin {
            Origin::Local(image) => {
                images.pushed.insert(name);
                volumes.insert(service, image.volumes());
            }
            Origin::Cluster(image) => {
                app.pinned_images.extend(image.pin.map(|pin| (name, pin)));
                volumes.insert(service, image.volumes);
            }
            Origin::Unknown => {}
        }
    }
    anonymous::add(master, project, translation, volumes, options).await?;
    Ok(images)
}

/// `is_own`: the project builds the image, or forbids pulling it.
async fn origin_of(
    master: &MasterClient,
    app: &AppDefinition,
    mut local: Option<LocalImage>,
    pushed: Option<&PushedImageInfo>,
    is_own: bool,
    options: &UpArgs,
) -> anyhow::Result<Origin> {
    let name = app.image();
    if let Some(image) = local.take_if(|image| is_own || pushed.is_some() && !image.is_in_registry(name)) {
        if Age::of(master, &image, pushed) == Age::Current {
            return Ok(Origin::Local(image));
        }
        // The name then leads to the build that was taken back, which is neither the one that runs nor this one.
        let deployed: Option<api::OneApp<ServiceOutline>> =
            master.get_optional(&format!("/v2/apps{}", app.id)).await?;
        ensure!(
            !pushed.zip(deployed).is_some_and(|(pushed, it)| is_rolled_back(
                &it.app.definition,
                name,
                pushed
            )),
            "the last build of {name} was rolled back, and the local one is older: `up --build` deploys yours"
        );
        local::warn(&format!(
            "the cluster keeps its {name}, which is more recent than the local one. To replace it, use `up --build` or `clusterctl \
             images push {name} --group {}`",
            pushed.map_or("/", |pushed| &pushed.group)
        ));
    }
    let policy = match options.pull.as_deref().filter(|pull| *pull != "policy") {
        _ if pushed.is_some() => "missing",
        _ if is_own => "never",
        Some(pull) => pull,
        None if app.container.docker.force_pull_image => "always",
        None => "missing",
    };
    let present = match look_up(master, app, "never").await {
        Err(error) if options.plan || error.has_status(StatusCode::NOT_FOUND) => None,
        found => Some(found?),
    };
    let mut local = local.filter(|_| pushed.is_none() && policy != "always");
    let is_newer_here = local
        .as_ref()
        .is_some_and(|local| present.as_ref().is_none_or(|present| local.created_at() > present.created_at));
    let is_lacking = |local: &LocalImage| {
        present
            .as_ref()
            .is_some_and(|present| !present.everywhere && present.created_at == local.created_at())
    };
    if let Some(image) = local.take_if(|image| image.is_local_build() && (is_newer_here || is_lacking(image)))
    {
        return Ok(Origin::Local(image));
    }
    let may_pull = !options.plan && policy != "never";
    let pulled = match &present {
        Some(present) if !may_pull || policy != "always" && !is_newer_here => {
            if local.is_some_and(|local| local.is_local_build() && local.created_at() < present.created_at) {
                local::warn(&format!(
                    "the cluster's {name} is newer than the local build, which --push sends"
                ));
            }
            return Ok(Origin::Cluster(present.clone()));
        }
        None if options.plan => return Ok(Origin::Unknown),
        None if !may_pull => {
            return local
                .map(Origin::Local)
                .with_context(|| format!("neither an agent nor the local Docker has {name}"));
        }
        _ => pull_image(master, app).await,
    };
    match (pulled, local, present) {
        // Docker doesn't always know where an image came from. Compose would run this one.
        (Ok(image), Some(local), _) if is_later_build(&local, &image) && !local.is_in_registry(name) => {
            Ok(Origin::Local(local))
        }
        (Ok(image), ..) => Ok(Origin::Cluster(image)),
        (Err(ClientError::Refused(_)), Some(local), _) if !local.is_in_registry(name) => {
            Ok(Origin::Local(local))
        }
        (Err(error), Some(_), Some(present)) => {
            local::warn(&format!(
                "the local {name} is newer than the cluster's, and --push sends it: {error}"
            ));
            Ok(Origin::Cluster(present))
        }
        (Err(error), None, Some(present)) if options.pull.is_none() => {
            local::warn(&format!("the cluster keeps the {name} that it has: {error}"));
            Ok(Origin::Cluster(present))
        }
        (Err(error), Some(_), None) => bail!("{error}; --push sends the local one"),
        (Err(error), ..) => Err(error.into()),
    }
}

/// Whether a local image is newer than the one from the registry, and not just its variant for another platform.
fn is_later_build(local: &LocalImage, pulled: &ResolvedImage) -> bool {
    local.created_at() > pulled.created_at && pulled.pin.as_ref().is_none_or(|pin| !pin.ends_with(local.id()))
}

/// Whether an app was given another build after this one was pushed.
fn is_rolled_back(app: &ServiceOutline, image: &str, pushed: &PushedImageInfo) -> bool {
    app.pushed_images.get(image).is_some_and(|tree| tree.to_string() != pushed.tree)
        && app.version_info.last_config_change_at > Some(pushed.pushed_at)
}

async fn pull_image(master: &MasterClient, app: &AppDefinition) -> Result<ResolvedImage, ClientError> {
    terminal::print_error(&format!("pulling {}", app.image()));
    look_up(master, app, "always").await
}

async fn look_up(
    master: &MasterClient,
    app: &AppDefinition,
    pull: &str,
) -> Result<ResolvedImage, ClientError> {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([
            ("image", app.image()),
            ("pull", pull),
            ("constraints", &json!(app.constraints).to_string()),
        ])
        .finish();
    master
        .transfer_json(Method::POST, &format!("/v1/image-lookups{}?{query}", app.id), TransferBody::default)
        .await
}

impl Images {
    /// Uploads them. They get their names with the release.
    pub async fn upload(
        &self,
        master: &MasterClient,
        translation: &Translation,
    ) -> anyhow::Result<Vec<api::ReleasedImage>> {
        let apps: Vec<_> =
            translation.apps.values().filter(|app| self.pushed.contains(app.image())).collect();
        LocalImages::of(true, self.only_plans).upload(master, &json!(apps)).await
    }
}

/// `compose pull`. The next `up` replaces the services whose image has changed.
pub async fn pull(
    master: &MasterClient,
    project: &Project,
    services: &[String],
    ignores_failures: bool,
) -> anyhow::Result<()> {
    let translation = compose::translate::images_of(project, services)?;
    let (skipped, wanted): (Vec<_>, Vec<_>) =
        translation.apps.iter().partition(|(_, app)| translation.local_images.contains(app.image()));
    for (service, _) in skipped {
        terminal::print_error(&format!("{service}: skipped, since its image is a local one"));
    }

    // Agents try for a minute to reach a registry that is away. One after another, each service would wait for that long.
    let pull = async |(service, app)| (service, pull_image(master, app).await);
    let mut pulls = stream::iter(wanted).map(&pull).buffered(LOOKUPS_MAX);
    while let Some((service, pulled)) = pulls.next().await {
        match pulled {
            Ok(ResolvedImage { pin: Some(_), .. }) => terminal::print_error(&format!("{service}: pulled")),
            Ok(_) => local::warn(&format!(
                "{service}: a pushed image hides the registry's, until `clusterctl images remove IMAGE`"
            )),
            Err(error) if ignores_failures => local::warn(&format!("{service}: {error}")),
            Err(error) => bail!("{service}: {error}"),
        }
    }
    Ok(())
}

/// `compose build`. Its options override those in the file.
pub(crate) async fn build_all(
    master: &MasterClient,
    project: &Project,
    args: &BuildArgs,
) -> anyhow::Result<()> {
    let mut builds = compose::translate::images_of(project, &args.services)?.builds;
    let flags = [("--no-cache", args.no_cache), ("--pull", args.pull), ("--quiet", args.quiet)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned());
    let options: Vec<String> =
        flags.chain(args.build_arg.iter().map(|pair| format!("--build-arg={pair}"))).collect();
    default_to_agents(master, &mut builds).await;
    for build in &mut builds {
        let end = build.args.iter().position(|arg| arg == "--").unwrap_or(0);
        build.args.splice(end..end, options.iter().cloned());
        build_image(build, project).await?;
    }
    Ok(())
}

/// `down --rmi`: removes the images of the services from the project's group and the local Docker. Without `all`, only those that
/// are named after their service. Agents delete theirs when they are unused.
pub async fn remove(
    master: &MasterClient,
    deployed: &DeployedProject,
    only: &[String],
    all: bool,
) -> anyhow::Result<()> {
    let group = &deployed.group;
    let (removed, left): (Vec<_>, Vec<_>) =
        deployed.definitions().partition(|app| only.is_empty() || only.iter().any(|name| name == app.name()));
    let names = removed.into_iter().filter_map(|app| {
        if left.iter().any(|other| other.image() == app.image()) {
            return None;
        }
        let name = app.image()?;
        (all || name.eq_ignore_ascii_case(&format!("{}-{}", app.project(), app.name())))
            .then(|| pushed_name(name))
    });
    let pushed = master.get::<ImageList>(PATH).await?.images;
    for name in names.collect::<BTreeSet<_>>() {
        let is_pushed = pushed.iter().any(|image| image.group == *group && image.name == name);
        if is_pushed {
            master.execute(Method::DELETE, &format!("{PATH}/{name}?group={group}"), None).await?;
        }
        // Docker refuses an image that a container uses, and Compose goes on then.
        if local_docker::output_of(&["image", "rm", "--", &name]).await.is_some() || is_pushed {
            terminal::print_error(&format!("the image {name} is removed"));
        }
    }
    Ok(())
}

/// Has images built for the architecture of the agents, unless their service names a platform.
async fn default_to_agents(master: &MasterClient, builds: &mut [ImageBuild]) {
    if !builds.is_empty()
        && let Some(architecture) = architecture_of_agents(master).await
    {
        for build in builds.iter_mut().filter(|build| platform_of(build).is_none()) {
            build.args.insert(0, format!("--platform=linux/{architecture}"));
        }
    }
}

fn platform_of(build: &ImageBuild) -> Option<&str> {
    build.args.iter().find_map(|arg| arg.strip_prefix("--platform="))
}

/// Whether an image has to be built, even without `--build`: also if the local one is for another architecture, or if only the
/// sources can tell whether it is wanted.
async fn needs_build(master: &MasterClient, build: &ImageBuild, pushed: Option<&PushedImageInfo>) -> bool {
    let found = match local_docker::inspect(&[&build.image]).await {
        _ if build.is_always_built => return true,
        Ok(found) => found,
        // A client without the `docker` command goes on with the cluster's build.
        Err(error) => return pushed.is_none() || !error.is::<std::io::Error>(),
    };
    let wanted = platform_of(build).and_then(|platform| platform.split('/').nth(1));
    let wanted = wanted.map(|name| name.replace("x86_64", "amd64").replace("aarch64", "arm64"));
    match Age::of(master, &found[0], pushed) {
        Age::Current => wanted.is_some_and(|name| !found[0].architectures().contains(&name.as_str())),
        Age::Retagged => true,
        Age::Outdated => false,
    }
}

/// Joins the builds that differ only in the names of their images.
fn merged<'a>(builds: impl IntoIterator<Item = &'a ImageBuild>) -> Vec<ImageBuild> {
    let is_tag = |arg: &&String| arg.starts_with("--tag=");
    let recipe = |build: &ImageBuild| {
        (build.dockerfile.clone(), Vec::from_iter(build.args.iter().filter(|arg| !is_tag(arg)).cloned()))
    };

    let mut merged: Vec<ImageBuild> = Vec::new();
    for build in builds {
        match merged.iter_mut().find(|other| recipe(other) == recipe(build)) {
            Some(same) => {
                same.image = format!("{}, {}", same.image, build.image);
                same.args.splice(..0, build.args.iter().filter(is_tag).cloned());
            }
            None => merged.push(build.clone()),
        }
    }
    merged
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
    let built = system::tasks::spawn_blocking(move || {
        let mut docker = docker.spawn()?;
        // If Docker does not read it, its status says why.
        let _ = docker.stdin.take().map(|mut input| input.write_all(dockerfile.as_bytes()));
        docker.wait()
    });
    let status = built.await?.with_context(|| format!("cannot run `docker` to build {}", build.image))?;
    ensure!(status.success(), "the build of {} has failed, so nothing was changed", build.image);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_image_is_current_only_if_it_was_built_after_the_push() {
        for (created, tagged, age) in [(6, 0, Age::Current), (4, 6, Age::Retagged), (4, 4, Age::Outdated)] {
            let [created, tagged, pushed] = [created, tagged, 5].map(Timestamp::from_millis);
            assert_eq!(Age::by_times(created, tagged, pushed), age);
        }
    }
}
