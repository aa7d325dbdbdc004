//! Turns `--dependency` into the runs that a run waits for.

use anyhow::{Context, bail, ensure};
use api::{AwaitedRunInfo, RunParameters, RunSummary};
use spec::job::Job;

use crate::rows::rows_of;
use crate::values::SlurmId;

/// Returns the parameters of a job's run, given the runs that its submitter sees.
pub fn parameters(text: &str, job: &Job, runs: &[RunSummary]) -> anyhow::Result<RunParameters> {
    let after_any = text.contains('?');
    ensure!(
        !after_any || !text.contains(',') && !text.contains("singleton"),
        "--dependency: ? cannot be combined with a comma or singleton"
    );
    let mut after = Vec::new();
    let mut add = |RunSummary { run, .. }: &RunSummary, until: &'static str, index| {
        after.push(AwaitedRunInfo { run: format!("{}/{}", run.job_id, run.id), until: until.into(), index });
    };
    for item in text.split([',', '?']).filter(|item| !item.is_empty()) {
        if item == "singleton" {
            let is_namesake = |it: &&RunSummary| {
                ["SLURM_JOB_NAME", "SLURM_JOB_USER"]
                    .iter()
                    .all(|name| it.labels.get(*name) == job.labels.get(*name))
            };
            runs.iter()
                .filter(is_namesake)
                .filter(|it| it.run.completed_at.is_none())
                .for_each(|it| add(it, "END", None));
            continue;
        }
        let (until, ids) = match item.split_once(':').unwrap_or(("afterany", item)) {
            ("after", ids) => ("START", ids),
            ("afterany", ids) => ("END", ids),
            ("afterok", ids) => ("SUCCESS", ids),
            ("afternotok", ids) => ("FAILURE", ids),
            (kind, _) => {
                bail!("--dependency: {kind} is not one of after, afterany, afterok, afternotok and singleton")
            }
        };
        for text in ids.split(':') {
            let id: SlurmId = text
                .trim_end_matches("_*")
                .parse()
                .ok()
                .with_context(|| format!("--dependency: '{text}' is not the id of a job"))?;
            let run =
                runs.iter().filter(|it| it.run.number <= Some(id.number)).max_by_key(|it| it.run.number);
            let rows = Vec::from_iter(run.into_iter().flat_map(rows_of).filter(|row| row.has_id(&id)));
            let first = rows.first().with_context(|| {
                format!("--dependency: there is no job {text}, or it ended more than a day ago")
            })?;
            match id.indexes.is_none() && first.summary.run.number == Some(id.number) {
                true => add(first.summary, until, None),
                false => rows.iter().for_each(|row| add(row.summary, until, row.indexes.first().copied())),
            }
        }
    }
    Ok(RunParameters { after, after_any, ..RunParameters::default() })
}
