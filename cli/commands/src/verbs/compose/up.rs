//! `clusterctl compose up`. [`prepare`] has the phases up to the release: read what the cluster has, translate the files, check the
//! apps, build the images, assemble the release, plan it and ask, and upload. [`run`] then sends it, waits, and reports.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{ReleaseDocument, ReleaseEffects, ReleaseList, ReleasePlan, ReleasedSecret};
use base::time::Timestamp;
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::Translation;
use compose::translate::definition::AppDefinition;
use serde_json::{Value, json};

use super::deployed::DeployedProject;
use super::outline::ServiceOutline;
use super::releases::{self, PreparedRelease};
use super::{check, images, local, network, notes, secrets, volumes};
use crate::args::{ChangeArgs, Expires, Output, UpArgs, WaitArgs};
use crate::changing::plan;
use crate::changing::releases::print_effects;
use crate::changing::uploads::files::LocalFiles;
use crate::changing::wait::wait_for_services;
use crate::lookups::routes::print_urls;
use crate::output::listing::{Listing, parse};
use crate::output::table::print_json;
use crate::output::terminal;

/// The files describe the whole project, so they supersede any deployment of it.
pub(super) const QUERY: &str = "force=true&partialUpdate=false&strict=true";

/// The label whose change replaces the containers for `--force-recreate`.
const RECREATED_LABEL: &str = "gantry.recreatedAt";

/// Deploys a Compose file that `deploy` was given, together with its override file.
pub(crate) async fn deploy_file(
    master: &MasterClient,
    output: Output,
    file: &Path,
    change: ChangeArgs,
) -> anyhow::Result<ExitCode> {
    ensure!(
        !change.wipe,
        "--wipe is not for Compose files: `clusterctl compose down --volumes` deletes their data"
    );
    let options = local::options(local::project_of_file(file))?;
    super::project_name::check(master, &options, true).await?;
    if !change.plan {
        notes::recall(master, &options).await;
    }
    let project = local::load(&super::variables::added_to(master, &options).await?)?;
    let ChangeArgs { wait, max_failures, plan, push, release, .. } = change;
    let (no_wait, wait_timeout) = (wait.detach, wait.timeout);
    run(
        master,
        output,
        &project,
        &UpArgs { push, release, plan, no_wait, wait_timeout, max_failures, ..UpArgs::default() },
    )
    .await
}

/// Sets the numbers of replicas, as if the files had them.
pub fn scale(project: &mut Project, counts: &[(String, u32)]) -> anyhow::Result<()> {
    for (name, count) in counts {
        let service =
            project.config["services"].get_mut(name).with_context(|| format!("no such service: {name}"))?;
        service["scale"] = (*count).into();
        service["deploy"]["replicas"] = (*count).into();
    }
    Ok(())
}

/// Deploys a project, and waits for the outcome.
pub async fn run(
    master: &MasterClient,
    output: Output,
    project: &Project,
    args: &UpArgs,
) -> anyhow::Result<ExitCode> {
    let (release, planned) = prepare(master, project, args).await?;
    // The plan and the addresses at the end show the new routes and images.
    let ReleasePlan { effects, plan: of_apps, .. } = parse(&planned)?;
    let effects = ReleaseEffects { added_routes: Vec::new(), changed_images: Vec::new(), ..effects };
    if args.plan {
        print_effects(&effects, true);
        Listing::of(output, planned, |plan| plan::lines(&plan))?.print()?;
        return Ok(ExitCode::SUCCESS);
    }

    super::anonymous::carry_over(master, &release.translation).await?;
    let answer = release.send(master).await?;
    print_effects(&effects, false);

    let wait = WaitArgs { force: true, detach: args.no_wait, timeout: args.wait_timeout };
    let change = release.change(&answer, args.watch_visitors.unwrap_or_default());
    let report = wait_for_services(master, change, release.lines(), &wait, args.max_failures).await?;

    let PreparedRelease { deployed, translation, .. } = &release;
    let mut result = report.json();
    report_failovers(master, &deployed.group, answer.version).await;
    network::report_shared(master, &project.name, &deployed.group).await;
    releases::report(master, deployed, &answer, &mut result).await?;

    if output == Output::Json {
        print_json(&result)?;
    } else if !args.is_for_run && (report.has_succeeded() || report.outcome.result == "unserved") {
        print_urls(master, &Vec::from_iter(translation.apps.values().map(|app| app.id.clone()))).await;
        let is_new = |id: &String| {
            let mut changed = of_apps.apps.iter().filter(|app| app.app == *id);
            changed.any(|app| app.created || app.changes.iter().any(|it| it.field.starts_with("schedule")))
        };
        for (service, app) in translation.apps.iter().filter(|(_, app)| is_new(&app.id)) {
            print_next_runs(service, app, master.now());
        }
    }
    Ok(if report.has_succeeded() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks the services, and unless this is a plan, sends their images, files and data. Returns the release and its plan.
pub(super) async fn prepare(
    master: &MasterClient,
    project: &Project,
    args: &UpArgs,
) -> anyhow::Result<(PreparedRelease, Value)> {
    let known = read(master, project, args).await?;
    let mut project = project.clone();
    secrets::take_missing_from_cluster(&mut project, &known.secrets);
    let up = Up { master, project: &project, args, known };

    let mut draft = up.translate().await?;
    up.check(&draft).await?;
    let images = up.build(&mut draft).await?;
    let data =
        volumes::plan(master, &project, &up.known.deployed, &mut draft.translation, &args.data, args.plan)
            .await?;
    let files = std::mem::take(&mut draft.files);
    let guards_secret_files = up.guards_secret_files();
    let earlier = up.known.releases.clone();
    let mut release = up.assemble(draft, &images).await?;

    let planned = if args.is_for_run && args.no_deps {
        // The caller changes this definition, and no service restarts.
        warn_of_other_builds(&release);
        Value::Null
    } else {
        plan_and_ask(master, &project, &earlier, &release, args, guards_secret_files).await?
    };

    if !args.plan {
        files.upload(master).await?;
        data.send(master, &project, &release.deployed, &mut release.translation, &args.data).await?;
    }
    Ok((release, planned))
}

/// What the cluster has of a project.
struct Known {
    deployed: DeployedProject,
    releases: ReleaseList,
    stores_secrets: bool,
    /// The names of the secrets and of the volumes.
    secrets: Vec<String>,
    volumes: BTreeSet<String>,
}

/// The project as apps, before it has its images and data.
struct Draft {
    translation: Translation,
    /// The ids of the deployed services that are to be removed.
    orphans: Vec<String>,
    /// The ids of the apps that were asked for, including those that `--no-recreate` leaves as they are.
    selected: BTreeSet<String>,
    files: LocalFiles,
}

struct Up<'a> {
    master: &'a MasterClient,
    project: &'a Project,
    args: &'a UpArgs,
    known: Known,
}

async fn read(master: &MasterClient, project: &Project, args: &UpArgs) -> anyhow::Result<Known> {
    // Over SSH each request in a row costs a round trip.
    let group = compose::translate::group_id(&project.name);
    let (deployed, releases, ca, volumes, secrets) = tokio::join!(
        DeployedProject::read(master, &project.name),
        crate::changing::releases::read(master, &group),
        master.get_optional::<Value>("/v1/ca"),
        volumes::names(master, &group),
        super::deployed::secrets(master),
    );

    let (deployed, releases) = (deployed?, releases?);

    if !args.is_for_run {
        releases::check_checkout(project, args, &releases).await?;
    }

    // A token of one group may not be allowed to ask, but only a cluster with a CA has tokens.
    let stores_secrets = !matches!(ca, Ok(None));
    let volumes = volumes?;
    let secrets = secrets?.secrets.into_iter().map(|it| it.name).collect();
    Ok(Known { deployed, releases, stores_secrets, secrets, volumes })
}

impl Up<'_> {
    async fn translate(&self) -> anyhow::Result<Draft> {
        let Self { master, project, args, known } = self;
        let Known { deployed, releases, .. } = known;
        let mut translation = local::translate(project, known.stores_secrets, known.volumes.clone())?;

        let is_preview = args.expiry.expires.map_or(!releases.expiries.is_empty(), |it| it != Expires::Never);
        if is_preview && !args.is_for_run {
            pause_schedules(&mut translation);
        }
        network::move_ports(master, deployed, &mut translation, &args.move_port).await?;
        network::leave_routers(master, &deployed.group, &mut translation).await?;

        let is_orphan = |app: &&ServiceOutline| {
            let service = app.name();
            !translation.apps.contains_key(service) && !project.disabled.iter().any(|name| name == service)
        };
        let mut orphans = Vec::from_iter(deployed.definitions().filter(is_orphan).map(|app| app.id.clone()));
        let selected = select(&mut translation, args, deployed, master.now())?;

        let mut files = LocalFiles::default();
        for (service, app) in &mut translation.apps {
            app.files_owner = local::owner_of_files(app, &project.directory);
            local::read_files(&mut files, app, &place(project, service)).await?;
        }

        if !orphans.is_empty() && !args.remove_orphans {
            let ids = orphans.join(", ");
            local::warn(&format!("the project no longer has {ids}; --remove-orphans removes them"));
            orphans.clear();
        }
        volumes::check_members(master, deployed, &translation, &args.data).await?;
        Ok(Draft { translation, orphans, selected, files })
    }

    /// Asks the masters whether they would take the apps.
    async fn check(&self, draft: &Draft) -> anyhow::Result<()> {
        check::check(self.master, self.project, &draft.translation, &draft.orphans, self.args).await
    }

    fn guards_secret_files(&self) -> bool {
        self.project.has_stored_variables || self.known.releases.protected.is_some()
    }

    fn read_secrets(&self, translation: &Translation) -> anyhow::Result<Vec<ReleasedSecret>> {
        let mut secrets = secrets::read_all(translation, &self.args.data)?;
        if self.args.is_for_run {
            // A command is no release, so it changes no value that the services have.
            secrets.retain(|secret| !self.known.secrets.contains(&secret.name));
        }
        Ok(secrets)
    }

    /// Refuses what would lose data or secrets, before builds take their time. An image can add volumes, so the plan of the whole release
    /// has the last word. That also reports whatever keeps the masters from answering here.
    async fn check_before_builds(&self, translation: &Translation) -> anyhow::Result<()> {
        volumes::check(self.master, self.project, &self.known.deployed, translation, &self.args.data).await?;

        let secrets = self.read_secrets(translation)?;
        let replaces_any = secrets.iter().any(|secret| self.known.secrets.contains(&secret.name));
        if !replaces_any {
            return Ok(());
        }

        let document =
            json!(ReleaseDocument { secrets: Some(secrets.clone()), ..ReleaseDocument::default() });
        let path = format!("/v1/release?{QUERY}&dryRun=true");
        let Ok(plan) = self.master.call(Method::PUT, &path, Some(&document)).await else { return Ok(()) };
        secrets::refuse_unasked(translation, &secrets, &plan, self.guards_secret_files())
    }

    /// Builds and pins the images. They may add mounts, which are then checked too.
    async fn build(&self, draft: &mut Draft) -> anyhow::Result<images::Images> {
        let checked = draft.translation.apps.clone();
        let check = async |translation: &Translation| self.check_before_builds(translation).await;
        let images =
            images::prepare(self.master, self.project, &mut draft.translation, self.args, check).await?;

        let mut apps = draft.translation.apps.values().zip(checked.values());
        if apps.any(|(now, before)| {
            now.container != before.container || now.shared_volumes != before.shared_volumes
        }) {
            self.check(draft).await?;
        }
        Ok(images)
    }

    /// Reads the secrets and uploads the images, which get their names only with the release.
    async fn assemble(self, draft: Draft, images: &images::Images) -> anyhow::Result<PreparedRelease> {
        let secrets = self.read_secrets(&draft.translation)?;
        let Self { master, project, args, known } = self;

        releases::begin(master, &known.deployed.group, args).await?;
        let selected = Vec::from_iter(draft.selected);

        let parts = ReleaseDocument {
            remove: draft.orphans,
            secrets: Some(secrets),
            images: images.upload(master, &draft.translation).await?,
            start: selected.clone(),
            ..ReleaseDocument::default()
        };
        Ok(PreparedRelease {
            query: releases::query(project, args, &known.releases, &images.unbuilt),
            deployed: known.deployed,
            translation: draft.translation,
            parts,
            selected,
        })
    }
}

/// Has the masters plan the release, refuses what would lose something unasked, and asks before services with data restart.
async fn plan_and_ask(
    master: &MasterClient,
    project: &Project,
    earlier: &ReleaseList,
    release: &PreparedRelease,
    args: &UpArgs,
    guards_secret_files: bool,
) -> anyhow::Result<Value> {
    let planned = plan::despite_protection(master, args.plan, async || release.plan(master).await).await?;
    let plan: ReleasePlan = parse(&planned)?;

    super::unset_variables::refuse_emptied(project, &release.translation, &plan)?;
    super::unset_variables::refuse_lost_inputs(project, &earlier.notices, &plan)?;
    let sent = release.parts.secrets.as_deref().unwrap_or_default();
    secrets::refuse_unasked(&release.translation, sent, &plan, guards_secret_files)?;
    let replaced = Vec::from_iter(plan.plan.apps.iter().filter(|app| app.replaced > 0).map(|app| &*app.app));
    volumes::refuse_changed_files(master, &release.deployed, &release.translation, &replaced, &args.data)
        .await?;

    releases::report_replaced(earlier, &plan);
    if !args.plan && !args.yes {
        releases::confirm_restarts(master, &plan).await?;
    }
    Ok(planned)
}

fn warn_of_other_builds(release: &PreparedRelease) {
    let runs =
        |name: &&String| release.deployed.definitions().any(|app| app.pushed_images.contains_key(*name));
    for name in release.parts.images.iter().map(|image| &image.name).filter(runs) {
        local::warn(&format!(
            "this runs your build of {name}, not the deployed one. The next `up` or `clusterctl restart APP` deploys yours"
        ));
    }
}

fn pause_schedules(translation: &mut Translation) {
    let paused =
        translation.apps.iter_mut().filter(|(name, _)| translation.paused_in_previews.contains(*name));
    for (service, app) in paused {
        notes::note(&format!("a preview does not run {service}, unless its x-schedule has `previews: true`"));
        app.instances = Some(0);
    }
}

/// Says when a service with a schedule runs, since a cron expression is easy to get wrong.
fn print_next_runs(service: &str, app: &AppDefinition, now: Timestamp) {
    let Some(schedule) = &app.schedule else { return };
    let Some(zone) = spec::job::cron::time_zone(&schedule.timezone) else { return };
    if app.instances == Some(0) {
        return;
    }

    let times = std::iter::successors(schedule.next_run(now), |last| schedule.next_run(*last)).take(3);
    let local = times.filter_map(|time| {
        Some(time.to_jiff()?.to_zoned(zone.clone()).strftime("%a %Y-%m-%d %H:%M").to_string())
    });
    terminal::print_error(&format!(
        "{service} runs next at {} ({})",
        Vec::from_iter(local).join(", "),
        schedule.timezone
    ));
}

/// Prints what has happened to the project's volumes since a release. Starting a project sets off a failover that was due while it was down.
async fn report_failovers(master: &MasterClient, group: &str, released_at: Timestamp) {
    let Ok(api::ClusterStatus { problems, .. }) = master.get("/v1/status").await else { return };
    for it in problems {
        if it.kind == "volume"
            && it.severity == "notice"
            && it.name.starts_with(&format!("{group}/"))
            && it.since >= Some(released_at)
        {
            local::warn(&format!("volume {}: {}", it.name, it.reason));
        }
    }
}

pub(super) fn place(project: &Project, service: &str) -> String {
    let at = project.locate(&["services", service]).map(|at| format!("{at}: ")).unwrap_or_default();
    format!("{at}services.{service}")
}

/// Keeps only the services that are to be created or updated, and what they need. Returns the ids of all that are to run.
fn select(
    translation: &mut Translation,
    args: &UpArgs,
    deployed: &DeployedProject,
    now: Timestamp,
) -> anyhow::Result<BTreeSet<String>> {
    let Translation { apps, builds, secrets, .. } = translation;
    let named = if args.services.is_empty() { apps.keys().cloned().collect() } else { args.services.clone() };
    let find = |name: &String| apps.get(name).with_context(|| format!("no such service: {name}"));
    let mut open = named.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    let mut ids = BTreeSet::new();
    while let Some(app) = open.pop() {
        if ids.insert(app.id.clone()) && !args.no_deps {
            let needed = app.dependencies.iter();
            open.extend(needed.filter_map(|id| apps.values().find(|other| other.id == *id)));
        }
    }
    apps.retain(|name, app| {
        let before = deployed.definition(&app.id);
        let recreated = (args.force_recreate && named.contains(name)).then(|| now.to_string());
        let recreated = recreated.or_else(|| before?.labels.get(RECREATED_LABEL).cloned());
        app.labels.extend(recreated.map(|time| (RECREATED_LABEL.to_owned(), time)));
        if args.no_deps {
            app.dependency_conditions = None;
        }
        ids.contains(&app.id) && !(args.no_recreate && before.is_some())
    });
    builds.retain(|build| apps.values().any(|app| app.image() == build.image));
    secrets.retain(|name, _| apps.values().flat_map(AppDefinition::secret_names).any(|used| used == name));
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use compose::translate::SecretOrigin;

    use super::*;

    #[test]
    fn a_selected_service_brings_its_dependencies_and_their_secrets() {
        let app = |name: &str, dependencies: &[&str], secret: Option<&str>| {
            let app = AppDefinition {
                id: format!("/a/{name}"),
                dependencies: dependencies.iter().map(ToString::to_string).collect(),
                secrets: secret
                    .into_iter()
                    .map(|source| ("s".into(), spec::app::Secret { source: source.into() }))
                    .collect(),
                ..AppDefinition::default()
            };
            (name.to_owned(), app)
        };
        let apps = [
            app("web", &["/a/db"], None),
            app("db", &[], Some("a/pw")),
            app("worker", &["/a/db"], Some("a/k")),
        ]
        .into();
        let secrets = ["a/pw", "a/k"].map(|name| (name.to_owned(), SecretOrigin::Text("x".into()))).into();

        let mut translation = Translation { apps, secrets, ..Translation::default() };
        let mut up = |name: &str| {
            let args = UpArgs { services: vec![name.to_owned()], ..UpArgs::default() };
            select(&mut translation, &args, &DeployedProject::default(), Timestamp::default())
        };
        assert!(up("nope").is_err());
        up("web").unwrap();
        assert!(translation.apps.keys().eq(["db", "web"]) && translation.secrets.keys().eq(["a/pw"]));
    }
}
