//! Batch scripts, and the options of the other commands.

use clap::Parser;
use slurm::options::SubmitOptions;
use slurm::reports::{LocalClock, Sacct, Squeue};
use slurm::sinfo::Sinfo;
use slurm::site::Site;
use slurm::step::{JobNode, lay_out, tasks_of};
use slurm::submission::{SubmitOrigin, job_at};

/// Nothing panics, and a job stays in the group of its token.
pub(crate) fn script_or_options(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let origin = SubmitOrigin { group: "/lab".to_owned(), ..SubmitOrigin::default() };
    let options = SubmitOptions::of_script(&text, &origin.variables, &[]);
    let agents = serde_json::from_str(r#"[{"hostname": "n1", "capacity": {"cpus": 8, "mem": 9000}}]"#).ok();
    let site = Site { agents, ..Site::default() };
    if let Ok(options) = options
        && let Ok(job) = job_at(&site, &options, Some(text.to_string()), &origin, "", &mut Vec::new())
    {
        assert!(job.id.as_str().starts_with("lab."));
        _ = options.dependency.map(|text| slurm::dependency::parameters(&text, &job, &[]));
    }
    let (line, programs) = text.split_once("\n\n").unwrap_or((&text, ""));
    let nodes = [JobNode { name: "n1".to_owned(), cpus: 8, ..JobNode::default() }];
    if let Ok(options) = SubmitOptions::of_srun(&Vec::from_iter(line.lines().map(str::to_owned)))
        && options.check_srun(None).is_ok()
        && options.ntasks.max(options.ntasks_per_node) < Some(100)
        && let Ok(Some(shares)) = lay_out(&options, &origin.variables, &nodes, &[])
    {
        _ = tasks_of(&options, &origin.variables, &nodes, 0, &shares, Some(programs));
    }
    _ = Sinfo::try_parse_from(text.lines()).map(|sinfo| sinfo.lines(&site));
    _ = Squeue::try_parse_from(text.lines()).map(|squeue| squeue.lines(&[], LocalClock::default()));
    _ = Sacct::try_parse_from(text.lines()).map(|sacct| sacct.lines(&[], LocalClock::default()));
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let examples = [
        "#!/bin/sh\n#SBATCH -p lab.a -t 1-2:03 --mem=4G -a 0-9:3%2 --signal B:USR1@9 -o '%x %4j%%' --export ALL,A=b\ntrue",
        "#!/bin/sh\n#SBATCH -N1-2 -n4 -w n[1] -C (a|!b) -d afterok:1_2,singleton",
        "srun\n-n3\n-wn[1-1]\nfile\n\n0,2 a %t\n* b %o",
        "sinfo\n-o%9P %C",
        "squeue\n-o%.18i|%9T\n-j1,2_[3-4]",
        "squeue\n-OJobID:.6|,tres-alloc\n-wn[1-2]",
        "sinfo\n-R\n-tdown\n-nn1",
        "sacct\n-oJobID%-3,state\n-Snow-2days",
    ];
    examples.map(Vec::from).into()
}
