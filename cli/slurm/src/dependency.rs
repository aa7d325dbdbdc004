//! Turns `--dependency` into the runs that a run waits for.

use anyhow::{Context, bail, ensure};
use api::{AwaitedRunInfo, RunParameters, RunSummary};
use spec::job::Job;

use crate::rows::rows_of;
use crate::values::SlurmId;

/// Returns the ids that a `--dependency` names.
pub fn named_ids(text: &str) -> Vec<SlurmId> {
    text.split([',', '?', ':']).filter_map(|part| part.trim_end_matches("_*").parse().ok()).collect()
}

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
            let mut arrays = runs.iter().filter(|it| it.run.array.is_some() && id.indexes.is_none());
            if let Some(whole) = arrays.find(|it| it.run.number == Some(id.number)) {
                add(whole, until, None);
                continue;
            }
            let rows = Vec::from_iter(runs.iter().flat_map(rows_of).filter(|row| row.has_id(&id)));
            ensure!(!rows.is_empty(), "--dependency: there is no job {text}");
            for row in rows {
                let index = row.summary.run.array.as_ref().and(row.indexes.first().copied());
                add(row.summary, until, index);
            }
        }
    }
    Ok(RunParameters { after, after_any, ..RunParameters::default() })
}
