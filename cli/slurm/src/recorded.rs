//! What `sacct` still knows of a job after the masters have removed it. The short record of a run keeps only one label, so the facts
//! that matter are packed into that, and unpacked into the labels that rows read.

use api::RunSummary;
use spec::job::RECORDED_LABEL;

use crate::Variables;

/// In the order of the label. Those that may be long come last, since the masters cut it.
const FACTS: [&str; 8] = [
    "JOB_USER",
    "JOB_PARTITION",
    "JOB_QOS",
    "JOB_ACCOUNT",
    "JOB_NUM_NODES",
    "ARRAY_TASK_ID",
    "WORK_DIR",
    "COMMENT",
];

/// Returns the value of [`RECORDED_LABEL`] for a job with these labels.
pub(crate) fn packed(labels: &Variables) -> String {
    let value = |fact| labels.get(&format!("SLURM_{fact}")).map(|value| value.replace('\t', " "));
    FACTS.map(|fact| value(fact).unwrap_or_default()).join("\t")
}

/// Gives a run that only the history has the labels that its job had, as far as they are known.
pub fn unpack(summary: &mut RunSummary) {
    if summary.labels.contains_key("SLURM_JOB_NAME") {
        return;
    }
    let packed = summary.labels.remove(RECORDED_LABEL).unwrap_or_default();
    let mut facts = Vec::from_iter(FACTS.into_iter().zip(packed.split('\t').map(str::to_owned)));

    let nodes =
        facts.iter().find(|(name, _)| *name == "JOB_NUM_NODES").and_then(|(_, count)| count.parse().ok());
    let on_each = |all: u64| (all / nodes.unwrap_or(1_u64).max(1)).to_string();
    let run = &summary.run;
    facts.extend([
        ("JOB_NAME", summary.description.clone().unwrap_or_default()),
        ("CPUS_ON_NODE", on_each(summary.cpus as u64)),
        ("MEM_PER_NODE", on_each(summary.mem)),
        ("GPUS_ON_NODE", on_each(summary.gpus)),
        // A client of 0.6 has packed nothing.
        ("JOB_USER", run.unix_user.clone().or_else(|| run.submitter.clone()).unwrap_or_default()),
    ]);
    for (name, value) in facts.into_iter().filter(|(_, value)| !value.is_empty()) {
        summary.labels.entry(format!("SLURM_{name}")).or_insert(value);
    }
}
