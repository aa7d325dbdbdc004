//! I87: failed indexes are never repeated with a definition that a colleague has put in place of the one that they failed with.
//!
//! Simulated clients have jobs of their own, so these histories have two people use one name, on one state.

use std::collections::BTreeMap;

use base::ids::GroupId;
use identity::TokenHash;
use serde_json::json;
use state::testing::cluster::TestState;
use state::testing::fixture::job;
use state::testing::runs::job_id;
use state::{
    AccessCommand, AccessRole, AccessTokenRecord, Command, JobCommand, Outcome, Requester, RunRequest, State,
    StopReason,
};

const JOB: &str = "sweep";
const PEOPLE: [&str; 2] = ["ann", "bob"];
const STEPS: usize = 20;
/// More runs than a job keeps in a row.
const MANY_RUNS: usize = 25;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = TestState::with_jobs([job(JOB, json!({}), json!({}))]);
    PEOPLE.into_iter().for_each(|name| add_token(&mut cluster, name));

    // Each definition has its step as its command.
    let mut saved = None;
    let mut last_runs = BTreeMap::new();
    for step in 0..STEPS {
        cluster.advance(1_000);
        let person = PEOPLE[rng.usize(..PEOPLE.len())];
        if saved.is_none() || rng.bool() {
            let job = job(JOB, json!({"array": {"indexes": "0-3"}}), json!({"cmd": step.to_string()}));
            request(&mut cluster, person, JobCommand::Update { job, keeps_schedules: true });
            saved = Some((person, step));
        }
        let Some((author, version)) = saved else { continue };

        let last = last_runs.get(person).copied();
        let only_failed = last.is_some() && rng.u32(..4) > 0;
        let is_replaced = only_failed && author != person && last != Some(version);
        match request(&mut cluster, person, RunRequest { only_failed, ..RunRequest::of(job_id(JOB)) }.into())
        {
            Outcome::RunStarted { id } if !is_replaced => {
                cluster.run_job(JobCommand::Stop { run: id, reason: StopReason::Requested });
                last_runs.insert(person, version);
                if rng.u32(..5) == 0 {
                    run_many_times(&mut cluster, person)?;
                }
            }
            Outcome::Refused(_) if is_replaced => {}
            outcome => {
                return Err(format!(
                    "{person} has last run version {last:?}, and {author} has saved version {version}: {outcome:?}"
                ));
            }
        }
    }
    crate::replay::check(State::default(), &mut cluster)
}

fn run_many_times(cluster: &mut TestState, person: &str) -> Result<(), String> {
    for _ in 0..MANY_RUNS {
        cluster.advance(1_000);
        let outcome = request(cluster, person, RunRequest::of(job_id(JOB)).into());
        let Outcome::RunStarted { id } = outcome else {
            return Err(format!("{person} cannot run the job: {outcome:?}"));
        };
        cluster.run_job(JobCommand::Stop { run: id, reason: StopReason::Requested });
    }
    Ok(())
}

fn add_token(cluster: &mut TestState, name: &str) {
    let token = AccessTokenRecord {
        hash: TokenHash([name.as_bytes()[0]; 32]),
        role: AccessRole::Deploy,
        group: GroupId::root(),
        created_at: cluster.state.now,
        expires_at: None,
        unix_user: None,
    };
    cluster.run(Command::Access(AccessCommand::AddToken { name: name.into(), token }));
}

fn request(cluster: &mut TestState, person: &str, command: JobCommand) -> Outcome {
    cluster.run(Command::Job(command).requested_by(Requester {
        name: person.into(),
        group: GroupId::root(),
        address: None,
        request: String::new(),
        wipes: false,
        overrides_protection: false,
        codes_refusal: false,
    }))
}
