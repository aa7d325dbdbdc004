//! Batch scripts, and the options of `squeue` and `sacct`.

use clap::Parser;
use slurm::options::SubmitOptions;
use slurm::reports::{LocalClock, Sacct, Squeue};
use slurm::submission::{SubmitOrigin, job_of};

/// Nothing panics, and a job stays in the group of its token.
pub(crate) fn script_or_options(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let origin = SubmitOrigin { group: "/lab".to_owned(), ..SubmitOrigin::default() };
    let options = SubmitOptions::of_script(&text, &origin.variables, &[]);
    if let Ok(job) = options.and_then(|options| job_of(&options, Some(text.to_string()), &origin)) {
        assert!(job.id.as_str().starts_with("lab."));
    }
    _ = Squeue::try_parse_from(text.lines()).map(|squeue| squeue.lines(&[], LocalClock::default()));
    _ = Sacct::try_parse_from(text.lines()).map(|sacct| sacct.lines(&[], LocalClock::default()));
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let examples = [
        "#!/bin/sh\n#SBATCH -p lab.a -t 1-2:03 --mem=4G -a 0-9:3%2 --signal B:USR1@9 -o '%x %4j%%' --export ALL,A=b\ntrue",
        "squeue\n-o%.18i|%9T\n-j1,2_[3-4]",
        "sacct\n-oJobID%-3,state\n-Snow-2days",
    ];
    examples.map(Vec::from).into()
}
