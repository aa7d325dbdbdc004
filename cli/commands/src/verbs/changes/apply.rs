//! `clusterctl apply`: makes the cluster what the files of a folder say, by one deployment.
//!
//! The masters remember under a name which apps and groups came from the folder, so that `--prune` removes those whose
//! files are gone, and nothing that others have made. Jobs and pushed images are part of the same release, but
//! `--prune` removes no job.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use api::{JobInfo, JobPlan, Rejections};
use client::{MasterClient, Method};
use serde_json::{Value, json};
use spec::job::TEMPORARY_LABEL;
use system::shell::quote;

use super::deploy::wait_and_print_urls;
use super::folder::{FolderContent, mentions};
use crate::args::{ApplyArgs, ChangeArgs, Output, RED};
use crate::changing::definition::SourcedDefinition;
use crate::changing::plan::{self, PlannedChange};
use crate::changing::releases;
use crate::changing::uploads::files::LocalFiles;
use crate::changing::uploads::images::LocalImages;
use crate::changing::wait::AcceptedChange;
use crate::output::listing::{Listing, parse};
use crate::output::question::confirm;
use crate::output::table::{paint, text};
use crate::output::terminal;

/// Number of apps and groups, or of jobs, without a file that are named.
const LEFT_NAMED_MAX: usize = 10;

/// Shows what would change, asks for a confirmation on a terminal, and makes the change.
pub async fn run(master: &MasterClient, output: Output, args: ApplyArgs) -> anyhow::Result<ExitCode> {
    let shown = args.folder.display().to_string();
    let folder = args.folder.canonicalize().with_context(|| format!("cannot open {shown}"))?;
    let quoted = quote(&shown);
    ensure!(folder.is_dir(), "{shown} is a file, not a folder. For one file: clusterctl deploy {quoted}");
    let FolderContent { files, mut definitions, mut jobs, mut errors, doubtful } =
        FolderContent::read(&args.folder)?;
    let mut local_files = LocalFiles::default();
    for one in definitions.iter_mut().chain(&mut jobs) {
        errors
            .extend(local_files.add(&mut one.json, &one.file).await.err().map(|error| format!("{error:#}")));
    }
    let all: Vec<&SourcedDefinition> = definitions.iter().chain(&jobs).collect();
    if args.change.refuses_misspelt() {
        errors
            .extend(all.iter().filter_map(|one| one.refuse_misspelt().err()).map(|error| error.to_string()));
    }
    // A folder can be empty by mistake, and `--prune` would remove everything.
    ensure!(
        files > 0 || !errors.is_empty(),
        "{shown} has no JSON files, and no YAML with a definition. To remove what it has made, leave a .json file with [] in \
         it, and use --prune"
    );
    let ChangeArgs { wait, max_failures, plan: only_plan, push, wipe, strict, .. } = args.change;
    let name = args.name.unwrap_or_else(|| default_name(&folder));
    let query = |prune: bool, force: bool| {
        form_urlencoded::Serializer::new(String::new())
            .append_pair("name", &name)
            .append_pair("prune", &prune.to_string())
            .append_pair("force", &force.to_string())
            .append_pair("strict", &strict.to_string())
            .append_pair("keepInstances", "true")
            .finish()
    };
    let path = |prune: bool, force: bool| format!("/v1/apply?{}", query(prune, force));
    let documents: Value = definitions.iter().map(|definition| definition.json.clone()).collect();

    // A file that cannot be read is not gone.
    let prunes = args.prune && errors.is_empty();
    match rejections(master, &query(prunes, true), &all).await {
        Ok(rejected) => errors.extend(rejected),
        Err(error) if errors.is_empty() => return Err(error),
        Err(_) => {}
    }
    if !errors.is_empty() {
        return Ok(reject(&errors));
    }
    if args.prune && !doubtful.is_empty() {
        let plan = plan::preview(master, Method::PUT, path(true, true) + "&dryRun=true", &documents).await?;
        for app in plan::removed_apps(&parse(&plan)?) {
            if let Some((file, _)) = doubtful.iter().find(|(_, text)| mentions(text, &app)) {
                bail!(
                    "--prune would remove {app}, but the skipped file {file} mentions it and may be its definition. Correct \
                     or move that file, or use `clusterctl remove {app}`. Nothing was changed"
                );
            }
        }
    }
    // Before the plan, which shows the apps that get a new image.
    let with_jobs: Value = all.iter().map(|definition| definition.json.clone()).collect();
    let images = LocalImages::of(push, only_plan).upload(master, &with_jobs).await?;

    let job_plans = plan_jobs(master, &jobs, strict).await?;
    let planned: Vec<JobPlan> = parse(&job_plans)?;
    let changed_jobs: Vec<&SourcedDefinition> = jobs
        .iter()
        .zip(&planned)
        .filter(|(_, plan)| plan.created || !plan.changes.is_empty())
        .map(|(job, _)| job)
        .collect();

    if args.prune {
        name_other_jobs(master, &jobs).await;
    } else {
        name_without_file(master, &path(true, true), &documents).await;
    }
    if only_plan {
        let path = path(args.prune, wait.force) + "&dryRun=true";
        let mut plan = plan::preview(master, Method::PUT, path, &documents).await?;
        plan["jobs"] = job_plans;
        Listing::of(output, plan, |plan| plan::lines(&plan))?.print()?;
        return Ok(ExitCode::SUCCESS);
    }
    let release = releases::query(&args.change.release, Some(&folder));
    let saved = Vec::from_iter(jobs.iter().map(|job| &job.json));
    let path = format!("/v1/release?{}", query(args.prune, wait.force));
    let documents = json!({"apps": documents, "jobs": saved, "images": images});
    let mut change = PlannedChange::ask(master, path + &release, &documents).await?;
    change.plan.jobs = planned;
    let removed = change.removed_apps();
    if output == Output::Table {
        plan::lines(&change.plan).iter().for_each(|line| terminal::print(line));
    }
    change.check_data(wipe)?;
    if output == Output::Table {
        let changes_something = change.changes_apps()
            || !removed.is_empty()
            || !changed_jobs.is_empty()
            || change.changes_groups();
        if changes_something && !args.yes && !confirm("make these changes? (y or n)").await? {
            terminal::print_error("nothing was changed");
            return Ok(ExitCode::FAILURE);
        }
    }
    local_files.upload(master).await?;
    let answer = change.send().await?;

    let accepted = AcceptedChange::of_many(&answer, shown, change.apps(), removed);
    wait_and_print_urls(master, output, accepted, &wait, max_failures).await
}

/// Prints the errors of a change that was not sent.
pub(super) fn reject(errors: &[String]) -> ExitCode {
    errors.iter().for_each(|error| terminal::print_error(&format!("{}: {error}", paint(RED, "error"))));
    terminal::print_error("nothing was changed");
    ExitCode::FAILURE
}

/// Returns all that the masters would reject, each error with its file.
pub(super) async fn rejections(
    master: &MasterClient,
    query: &str,
    all: &[&SourcedDefinition],
) -> anyhow::Result<Vec<String>> {
    let documents: Value = all.iter().map(|definition| definition.json.clone()).collect();
    let answer: Rejections =
        master.call(Method::POST, &format!("/v1/plan/apply?{query}"), Some(&documents)).await?;
    let mut found = Vec::new();
    for rejection in answer.rejections {
        let definition = rejection.index.and_then(|index| all.get(index));
        for error in rejection.errors {
            found.push(match definition {
                Some(definition) => definition.place(&error),
                None => {
                    let places: Vec<String> =
                        all.iter().filter_map(|one| one.mentioned_in(&error)).take(LEFT_NAMED_MAX).collect();
                    let places =
                        if places.is_empty() { "the files together".to_owned() } else { places.join(", ") };
                    format!("{places}: {error}")
                }
            });
        }
    }
    Ok(found)
}

/// Returns what saving each job would change.
async fn plan_jobs(master: &MasterClient, jobs: &[SourcedDefinition], strict: bool) -> anyhow::Result<Value> {
    let (path, mut plans) = (format!("/v1/plan/job?strict={strict}"), Vec::new());
    for job in jobs {
        let plan = master.call(Method::POST, &path, Some(&job.json)).await;
        plans.push(plan.map_err(|error| job.locate(error.into()))?);
    }
    Ok(Value::Array(plans))
}

/// Names the apps and groups that have no file any more: those that the request with this path would remove.
async fn name_without_file(master: &MasterClient, pruning_path: &str, documents: &Value) {
    let plan = master.call(Method::PUT, &format!("{pruning_path}&dryRun=true"), Some(documents)).await;
    // Without an answer none is named: the request that follows says what is wrong.
    let left = plan.map_or_else(|_| Vec::new(), |plan| plan::removed(&plan));
    print_left("no file has these any more, and only --prune removes them", &left);
}

/// Names the jobs that have no file. The masters do not remember which jobs came from the folder, so these jobs may belong to
/// other users, and all of them stay.
async fn name_other_jobs(master: &MasterClient, jobs: &[SourcedDefinition]) {
    let own: BTreeSet<String> = jobs.iter().map(|job| text(job.json["id"].as_str())).collect();
    // Without an answer none is named, as above.
    let saved: Vec<JobInfo> = master.get("/v1/jobs").await.unwrap_or_default();
    let is_kept = |job: &JobInfo| job.labels.get(TEMPORARY_LABEL).is_none_or(|label| label != "true");
    let others = saved.into_iter().filter(is_kept).map(|job| job.id);
    let left: Vec<String> = others.filter(|id| !own.contains(id)).collect();
    print_left("these jobs have no file here and stay; `clusterctl jobs remove JOB` removes one", &left);
}

/// Prints what becomes of the apps, groups or jobs that have no file, if there are any.
fn print_left(message: &str, left: &[String]) {
    if !left.is_empty() {
        let more = if left.len() > LEFT_NAMED_MAX { ", ..." } else { "" };
        let named = left[..left.len().min(LEFT_NAMED_MAX)].join(", ");
        terminal::print_error(&format!("{message}: {named}{more}"));
    }
}

/// Returns the name of a folder of this machine. Folders of other machines often have the same path, in containers that
/// build something for example, and must not remove each other's apps.
fn default_name(folder: &Path) -> String {
    format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), folder.display())
}
