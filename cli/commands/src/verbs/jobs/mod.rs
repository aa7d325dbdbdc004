//! `clusterctl jobs`, `runs` and `stop`, and how jobs are read and saved. [`run`] has `clusterctl run`.

pub mod accounting;
mod array;
mod command_job;
mod dependents;
mod interactive;
mod passed_input;
mod repeated_output;
pub mod results;
pub mod run;
pub mod run_output;
mod run_watch;
pub mod slurm;
pub mod waiting;
mod waiting_input;

use anyhow::{Context, bail, ensure};
use api::{CallerInfo, JobInfo, RunDetails, RunTaskInfo, UsedInfo};
use base::ids::{GroupId, RunId, TaskId};
use base::time::Timestamp;
use client::{MasterClient, Method};
use serde_json::Value;

use self::waiting::wait_text;
use crate::args::nouns::JobsVerb;
use crate::args::{GREEN, JobsArgs, Output, RED, YELLOW};
use crate::changing::definition::SourcedDefinition;
use crate::changing::uploads::files::LocalFiles;
use crate::lookups::apps::{has_persistent, require_wipe, wipe_parameter};
use crate::lookups::ids::{find_app_or_task, is_short, short_task};
use crate::lookups::jobs::{
    active_run, complete_job, ended_runs, find_job, find_own_job, is_enabled, job_id, put_job, run_id,
    run_named, run_path, runs_left, waiting_runs,
};
use crate::output::listing::{Listing, parse, show};
use crate::output::table::{age, in_one_unit, number, paint, print_json, table, text, time_until};
use crate::output::terminal;

/// Number of runs in a list that say what they have not saved. Each takes a request.
const SAVE_FAILURES_MAX: usize = 20;

/// Returns the run that an id stands for: its own, its name, or the full or short id of one of its tasks.
async fn find_run(master: &MasterClient, id: &str) -> anyhow::Result<Option<RunId>> {
    if let Some(run) = run_id(id) {
        return Ok(Some(run));
    }
    if let Some(run) = run_named(master, id).await? {
        return Ok(Some(run));
    }
    // A job may have a name such as `feed`, which also looks like a short id.
    if is_short(id) && find_job(master, id).await.is_ok_and(|job| job.is_some()) {
        return Ok(None);
    }
    let task: Option<TaskId> = find_app_or_task(master, id).await?.parse().ok();
    Ok(task.and_then(|task| task.run().cloned()))
}

/// Fails if the id of a job lacks the group that the token needs. The masters would advise another token.
async fn require_own_group(master: &MasterClient, job: &str) -> anyhow::Result<()> {
    let CallerInfo { group, .. } = master.get_optional::<CallerInfo>("/v1/whoami").await?.unwrap_or_default();
    let is_outside =
        GroupId::parse_pattern(&group).is_ok_and(|own| !own.is_root() && !own.contains(&format!("/{job}")));
    ensure!(
        !is_outside || job.contains(['.', '/']),
        "your token is for the group {group}, so call the job {}.{job}",
        group.trim_matches('/').replace('/', ".")
    );
    Ok(())
}

/// Returns the run to stop: the one with this id, or the active one of the job with this id.
async fn run_to_stop(master: &MasterClient, id: &str) -> anyhow::Result<RunId> {
    if let Some(run) = find_run(master, id).await? {
        return Ok(run);
    }
    let job = find_own_job(master, id).await?.with_context(|| {
        format!(
            "{id} is not a run: `clusterctl runs JOB` lists them. To stop an app: clusterctl scale {id} 0"
        )
    })?;
    if let Some(active) = active_run(id, &job)? {
        return Ok(active.parse()?);
    }

    let with_colleagues = find_job(master, id).await?;
    if let Some(other) = with_colleagues.iter().flat_map(|job| runs_left(job, false)).next() {
        let (run, submitter) = (format!("{id}/{}", other.id), text(other.submitter.as_ref()));
        bail!(
            "no run of yours is active in job {id}. {submitter} or an operator can stop theirs: clusterctl stop {run}"
        );
    }
    bail!("no run of job {id} is active: `clusterctl runs {id}` shows how the last ones ended")
}

/// Reads a job from a file, or from standard input if that is `-`. Refuses misspelt fields unless unknown ones are allowed.
fn read_job(file: &str, allows_unknown: bool) -> anyhow::Result<SourcedDefinition> {
    let mut job = SourcedDefinition::read(file)?;
    job.json = complete_job(job.json, file)?;
    if !allows_unknown {
        job.refuse_misspelt()?;
    }
    Ok(job)
}

/// Prints the answer of a master for programs, or a line for people.
fn print_answer(output: Output, answer: &Value, line: &str) -> anyhow::Result<()> {
    match output {
        Output::Json => print_json(answer)?,
        Output::Table => terminal::print(line),
    }
    Ok(())
}

/// Lists jobs, or starts, saves or removes one.
pub async fn jobs(master: &MasterClient, output: Output, args: JobsArgs) -> anyhow::Result<()> {
    let options = match args.verb {
        Some(JobsVerb::Start { job }) => return start(master, output, job).await,
        Some(JobsVerb::Save { file, allow_unknown }) => {
            return save(master, output, file, allow_unknown).await;
        }
        Some(JobsVerb::Remove { job, wipe }) => return remove(master, output, job, wipe).await,
        Some(JobsVerb::List(options)) => options,
        None => args.list,
    };
    show(output, options.watch, async || list(master, output).await).await
}

async fn start(master: &MasterClient, output: Output, job: String) -> anyhow::Result<()> {
    ensure!(
        !job.trim_matches('/').contains('/'),
        "{job} is not the id of a job. To run a scheduled service now: clusterctl restart {job}"
    );
    let run = master.call(Method::POST, &format!("/v1/jobs/{job}/runs"), None).await?;
    print_answer(output, &run, &format!("{job}/{}", parse::<RunDetails>(&run)?.id))
}

async fn save(
    master: &MasterClient,
    output: Output,
    file: String,
    allow_unknown: bool,
) -> anyhow::Result<()> {
    let (mut job, mut files) = (read_job(&file, allow_unknown)?, LocalFiles::default());
    files.add(&mut job.json, &file).await?;
    files.upload(master).await?;
    let saved = put_job(master, &job.json, true).await.map_err(|error| job.locate(error))?;
    print_answer(output, &saved, &format!("job {} is saved", job_id(&job.json)?))
}

async fn remove(master: &MasterClient, output: Output, job: String, wipe: bool) -> anyhow::Result<()> {
    if let Some(JobInfo { definition: found, .. }) = master.get_optional(&format!("/v1/jobs/{job}")).await? {
        let roles = found["roles"].as_array().into_iter().flatten();
        let mut parts = std::iter::once(&found["run"]).chain(roles);
        let has_data = parts.any(|part| has_persistent(&part["volumes"]));
        require_wipe(has_data.then(|| job.clone()).as_slice(), wipe)?;
    }
    let path = format!("/v1/jobs/{job}?stopCurrentJobRuns=true{}", wipe_parameter(wipe));
    let removed = master.call(Method::DELETE, &path, None).await?;
    print_answer(output, &removed, &format!("job {job} is removed"))
}

async fn list(master: &MasterClient, output: Output) -> anyhow::Result<Listing> {
    let answer = master.get("/v1/jobs?embed=activeRuns,historySummary").await?;
    let now = master.now();
    Listing::of(output, answer, |jobs| job_lines(jobs, now))
}

fn job_lines(jobs: Vec<JobInfo>, now: Timestamp) -> Vec<String> {
    let mut rows = table(&["JOB", "SCHEDULE", "NEXT RUN", "ACTIVE", "SUCCESS", "FAILED", "LAST SUCCESS"]);
    for job in jobs {
        let schedule = job.schedules.into_iter().next().unwrap_or_default();
        let next = match is_enabled(&schedule) {
            true => time_until(schedule.next_run_at.map(|at| at.0), now),
            false => "disabled".to_owned(),
        };
        let history = job.history_summary.unwrap_or_default();
        rows.add_row([
            job.id,
            text(schedule.schedule["cron"].as_str()),
            next,
            job.active_runs.map_or(0, |runs| runs.len()).to_string(),
            history.success_count.to_string(),
            history.failure_count.to_string(),
            age(history.last_success_at.map(|at| at.0), now),
        ]);
    }
    rows.lines(
        &[3, 4, 5, 6],
        "there are no jobs; `clusterctl compose ps` shows the scheduled services of a project",
    )
}

/// Lists the runs of a job, the active ones first, or the tasks of a run.
pub async fn runs(master: &MasterClient, output: Output, job: &str) -> anyhow::Result<Listing> {
    if let Some(run) = find_run(master, job).await? {
        let answer = master.get(&run_path(&run)).await?;
        if output == Output::Json {
            return Ok(Listing::Json(answer));
        }
        let now = master.now();
        let wait = waiting_runs(master).await?.get(&run.to_string()).map(|run| wait_text(run, now));
        let failure = results::save_failure(master, &run).await;
        let run: RunDetails = parse(&answer)?;
        let mut lines = task_lines(&run.tasks, wait.as_deref(), now);
        lines.extend(run.array.as_ref().map(array::summary));
        lines.extend(failure);
        return Ok(Listing::Lines(lines));
    }
    let answer = master.get_optional(&format!("/v1/jobs/{job}?embed=activeRuns,history")).await?;
    let answer: Value =
        answer.with_context(|| format!("there is no job {job}; `clusterctl jobs` lists them"))?;
    let found: JobInfo = parse(&answer)?;
    let runs: Vec<RunDetails> = runs_left(&found, false).cloned().chain(ended_runs(&found)).collect();
    if output == Output::Json {
        let lists = ["/activeRuns", "/history/successfulFinishedRuns", "/history/failedFinishedRuns"];
        let sent = || lists.iter().filter_map(|list| answer.pointer(list)?.as_array()).flatten();
        let as_sent = runs.iter().filter_map(|run| sent().find(|sent| sent["id"] == run.id).cloned());
        return Ok(Listing::Json(as_sent.collect()));
    }
    let (now, waits) = (master.now(), waiting_runs(master).await?);
    let mut rows = table(&["RUN", "STATUS", "CREATED", "ENDED", "TASKS", "CPU TIME", "MAX MEM"]);
    let is_shared = runs.iter().any(|run| run.submitter != runs[0].submitter);
    for (position, run) in runs.into_iter().enumerate() {
        let id = format!("{job}/{}", run.id);
        let wait = waits.get(&id).map(|run| wait_text(run, now));
        let saving = run_id(&id).filter(|_| position < SAVE_FAILURES_MAX && results::saves_files(&answer));
        rows.add_row([
            id,
            painted_status(&run.status),
            age(run.created_at.0, now),
            age(run.completed_at.map(|at| at.0), now),
            run.instances
                .map_or_else(|| run.tasks.len().to_string(), |all| format!("{}/{}", all.running, all.total)),
            cpu_time(run.used),
            peak_memory(run.used),
        ]);
        if is_shared && let Some(submitter) = &run.submitter {
            rows.add_note(&format!("submitted by {submitter}"));
        }
        if let Some(indexes) = &run.array {
            rows.add_note(&array::summary(indexes));
        }
        rows.add_note(&sizes_note(&run.sizes));
        rows.add_note(&wait.or(run.reason).unwrap_or_default());
        if let Some(id) = saving {
            rows.add_note(&results::save_failure(master, &id).await.unwrap_or_default());
        }
        // The sizes of an elastic run tell what its evictions have led to.
        let last_eviction = run.tasks.iter().filter_map(|task| task.eviction.as_ref()).next_back();
        if run.sizes.is_empty()
            && let Some(eviction) = last_eviction
        {
            rows.add_note(&eviction.to_string());
        }
    }
    let (mut lines, history) =
        (rows.lines(&[2, 3, 4, 5, 6], "the job has not run yet"), found.history.unwrap_or_default());
    if let Some(reason) = history.skip_reason {
        let (count, last) = (number(history.skipped_count), age(history.last_skipped_at.map(|at| at.0), now));
        lines.extend([format!("skipped starts: {count}, the last one {last} ago"), format!("  {reason}")]);
    }
    Ok(Listing::Lines(lines))
}

/// Names the latest sizes of an elastic run.
fn sizes_note(sizes: &[api::RunSize]) -> String {
    const SHOWN: usize = 12;
    if sizes.is_empty() {
        return String::new();
    }
    let skipped = sizes.len().saturating_sub(SHOWN);
    let shown = Vec::from_iter(sizes[skipped..].iter().map(|size| size.instances.to_string()));
    format!("sizes so far: {}{}", if skipped > 0 { "..., " } else { "" }, shown.join(", "))
}

fn cpu_time(used: Option<UsedInfo>) -> String {
    text(used.map(|used| in_one_unit((used.cpu_seconds * 1000.0) as u64)))
}

/// In MiB, like the memory that a run asks for.
fn peak_memory(used: Option<UsedInfo>) -> String {
    text(used.map(|used| used.peak_mem_bytes.div_ceil(1 << 20).to_string()))
}

fn painted_status(status: &str) -> String {
    let colour = match status {
        "SUCCESS" | "ACTIVE" => GREEN,
        "STARTING" | "STOPPED" => YELLOW,
        _ => RED,
    };
    paint(colour, status)
}

/// Lists the tasks of a run, and below them what the run waits for.
fn task_lines(tasks: &[RunTaskInfo], wait: Option<&str>, now: Timestamp) -> Vec<String> {
    let mut rows =
        table(&["INSTANCE", "TASK", "STATUS", "AGENT", "STARTED", "ENDED", "EXIT", "CPU TIME", "MAX MEM"]);
    for task in tasks {
        rows.add_row([
            text(task.instance.as_ref()),
            short_task(&task.id),
            task.status.trim_start_matches("TASK_").to_owned(),
            text(task.host.as_ref()),
            age(task.started_at.0, now),
            age(task.completed_at.map(|at| at.0), now),
            number(task.exit_code),
            cpu_time(task.used),
            peak_memory(task.used),
        ]);
        if let Some(eviction) = &task.eviction {
            rows.add_note(&eviction.to_string());
        }
    }
    rows.add_note(wait.unwrap_or_default());
    rows.lines(&[4, 5, 6, 7, 8], "the run has no task yet")
}

/// Stops a run, or the active run of a job.
pub async fn stop(master: &MasterClient, output: Output, id: &str) -> anyhow::Result<()> {
    let run = run_to_stop(master, id).await?;
    let answer = master.call(Method::POST, &format!("{}/actions/stop", run_path(&run)), None).await?;
    match output {
        Output::Json => print_json(&answer)?,
        Output::Table if parse::<RunDetails>(&answer)?.completed_at.is_some() => {
            terminal::print(&format!("{run} has ended"))
        }
        Output::Table => {
            let (id, waits) = (run.to_string(), waiting_runs(master).await.unwrap_or_default());
            let wait = waits.get(&id).and_then(|run| run.reason.as_ref());
            let reason = wait.map_or_else(String::new, |reason| format!(": {reason}"));
            terminal::print(&format!("{id} is being stopped{reason}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::lookups::jobs::not_run_text;
    use crate::testing::typed;

    #[test]
    fn a_job_has_the_resources_of_an_app_unless_it_names_others() {
        let complete = |job: Value| complete_job(job, "f").map_err(|error| error.to_string());
        let named = json!({"id": "a", "run": {"cpus": 2, "mem": 64, "disk": 10}});
        assert_eq!(complete(named.clone()), Ok(named));
        let least = complete(json!({"id": "a", "run": {"cmd": "date"}}));
        assert_eq!(least, Ok(json!({"id": "a", "run": {"cmd": "date", "cpus": 1.0, "mem": 128, "disk": 0}})));
        let app = complete(json!({"id": "/a", "cmd": "date"})).unwrap_err();
        assert!(app.contains("clusterctl deploy f"), "{app}");
    }

    #[test]
    fn a_job_stands_for_its_only_active_run() {
        let active =
            |runs: Value| active_run("a.b", &typed!({"activeRuns": runs})).map_err(|error| error.to_string());
        assert_eq!(active(json!([])), Ok(None));
        assert_eq!(active(json!([{"id": "2020"}])), Ok(Some("a.b/2020".to_owned())));
        let left = json!([{"id": "2020", "completedAt": "2020-01-01T12:00:00.000+0000"}, {"id": "2021"}]);
        assert_eq!(active(left), Ok(Some("a.b/2021".to_owned())), "the other one has its result");
        let several = active(json!([{"id": "2020"}, {"id": "2021"}])).unwrap_err();
        assert!(several.contains("a.b/2020, a.b/2021"), "{several}");
    }

    #[test]
    fn a_job_that_has_not_run_yet_says_when_it_does() {
        let told = |schedules: Value| {
            not_run_text(
                &typed!({"id": "report", "schedules": schedules}),
                "2020-01-01T00:00:00Z".parse().unwrap(),
            )
        };
        let (at, start) = ("2020-01-01T03:00:00.000+0000", "To start it now: clusterctl jobs start report");
        let scheduled = format!("the job has not run yet; its next run begins in 3h. {start}");
        assert_eq!(told(json!([{"enabled": true, "nextRunAt": at}])), scheduled);
        for schedules in [json!([]), json!([{"enabled": false, "nextRunAt": at}])] {
            assert_eq!(told(schedules), format!("the job has not run yet. {start}"));
        }
    }

    #[test]
    fn the_tasks_of_a_run_name_the_machine_that_is_lost() {
        let task = typed!({"instance": "worker-0", "id": "a", "status": "TASK_UNREACHABLE", "host": "node1",
            "agentId": "0f4a3c5e-S0"});
        let lines = task_lines(&[task], Some("agent node1 is lost"), Timestamp::default());
        assert!(lines[1].contains("UNREACHABLE  node1"), "{lines:?}");
        assert_eq!((lines.len(), lines[2].trim()), (3, "agent node1 is lost"), "{lines:?}");
    }

    #[test]
    fn the_id_of_a_run_is_not_taken_for_that_of_an_app() {
        assert!(run_id("prod.report/20200101120000ab1c2").is_some());
        for app in ["shop/web", "/shop/web", "shop/20200101", "shop/20200101120000/web"] {
            assert!(run_id(app).is_none(), "{app}");
        }
    }
}
