//! Finds what the cluster would reject of a set of definitions, by applying them to a copy of the state. `clusterctl apply`
//! asks first, to name all files that are in the way.

use api::{RejectedDefinition, Rejections};
use bytes::Bytes;
use serde_json::Value;
use spec::Violations;
use spec::app::App;
use spec::app::group::GroupTree;
use spec::job::{self, Job};
use state::{Command, CommandEntry, JobCommand, JobRefusal, Outcome, PutApp, RefusalReason, State};
use system::clock::now;

use crate::context::ApiContext;
use crate::handlers::apply_set::{self, ApplySet};
use crate::handlers::changes::{self, AppChanges};
use crate::handlers::jobs;
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Number of rejections after which the search ends.
const REJECTIONS_MAX: usize = 20;

/// `POST /v1/plan/apply`: takes the query and the apps and groups of `PUT /v1/apply`, followed by jobs in the order in which
/// they would be saved. A deployment in the way is not reported, since it may end or be replaced.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let set = ApplySet::of(request)?;
    let json = request::parse_json(&request.headers, body)?;
    let documents = json.as_array().ok_or_else(|| ApiError::malformed("/", "error.expected.jsarray"))?;
    let first_job =
        documents.iter().position(|document| document["run"].is_object()).unwrap_or(documents.len());
    let state = State::clone(&api.cluster.unrestricted().state());
    let mut trial = TrialApply { api, request, state, found: Vec::new() };
    trial.deploy(set, &documents[..first_job])?;
    for (index, document) in documents.iter().enumerate().skip(first_job) {
        if trial.found.len() < REJECTIONS_MAX
            && let Err(error) = trial.save_job(document, set.is_strict)
        {
            trial.found.push(RejectedDefinition { index: Some(index), errors: error.lines(document) });
        }
    }
    trial.found.sort_by_key(|rejected| rejected.index);
    Ok(response::ok(&Rejections { rejections: trial.found }))
}

/// Fails if a job would be rejected whatever else changes first. Other changes may create its dependencies, or make room for
/// it under the limits of its group.
pub(crate) fn check_job_alone(api: &ApiContext, job: &Job) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    match applied(&state, job_command(api, &state, job.clone())) {
        Err(RefusalReason::Invalid(mut violations)) => {
            violations.list.retain(|violation| violation.path != "/");
            Ok(Violations::check(violations.list)?)
        }
        Ok(_) | Err(RefusalReason::Job(JobRefusal::UnknownDependencies(_) | JobRefusal::Cycle)) => Ok(()),
        Err(refusal) => Err(refusal.into()),
    }
}

/// A copy of the state with the definitions that were accepted so far.
struct TrialApply<'a> {
    api: &'a ApiContext,
    request: &'a ApiRequest,
    state: State,
    found: Vec<RejectedDefinition>,
}

impl TrialApply<'_> {
    /// Deploys the apps and groups, leaving out those that are rejected.
    fn deploy(&mut self, mut set: ApplySet<'_>, documents: &[Value]) -> ApiResult<()> {
        let (api, visible) = (self.api, self.api.cluster.state());
        let context = api.state_context(&visible).with_query(&self.request.query);
        let (mut groups, mut apps) = (Vec::new(), Vec::new());
        for (index, tree) in apply_set::read_each(documents, context, REJECTIONS_MAX)?.into_iter().enumerate()
        {
            let document = &documents[index];
            let unknown = if set.is_strict { apply_set::unknown_fields(document) } else { Vec::new() };
            match Violations::check(unknown).and(tree) {
                Ok(tree) => {
                    groups.extend(tree.groups);
                    apps.extend(tree.apps.into_iter().map(|app| (index, app)));
                }
                Err(violations) => {
                    let errors = ApiError::from(violations).lines(document);
                    self.found.push(RejectedDefinition { index: Some(index), errors });
                }
            }
        }
        while self.found.len() < REJECTIONS_MAX {
            // What is left out here still has its file.
            set.prunes &= self.found.is_empty();
            let tree =
                GroupTree { groups: groups.clone(), apps: apps.iter().map(|(_, app)| app.clone()).collect() };
            let errors = match set.changes(&visible, tree).and_then(|changes| self.after(changes)) {
                Ok(state) => {
                    self.state = state;
                    break;
                }
                Err(error) => error.lines(&Value::Null),
            };
            // The state does not say which app it rejects. It is one that gets the same error on its own.
            let count = apps.len();
            apps.retain(|(index, app)| {
                let own = self.errors_alone(&visible, app, &errors);
                let is_kept = own.is_empty();
                if !is_kept && self.found.len() < REJECTIONS_MAX {
                    self.found.push(RejectedDefinition { index: Some(*index), errors: own });
                }
                is_kept
            });
            if apps.len() == count {
                // Without the apps that these errors name, those that they hide come to light.
                apps.retain(|(_, app)| !errors.iter().any(|error| error.contains(&format!("'{}'", app.id))));
                self.found.push(RejectedDefinition { index: None, errors });
            }
            if apps.len() == count {
                break;
            }
        }
        Ok(())
    }

    /// Returns those of `errors` that an app gets without the others, each after its id.
    fn errors_alone(&self, visible: &State, app: &App, errors: &[String]) -> Vec<String> {
        let put = vec![PutApp::replacing_current(visible, app.clone())];
        let Err(error) = self.after(AppChanges { put, ..AppChanges::default() }) else { return Vec::new() };
        let own = error.lines(&Value::Null).into_iter().filter(|line| errors.contains(line));
        own.map(|line| format!("{}{}{line}", app.id, if line.starts_with('/') { "" } else { ": " })).collect()
    }

    fn after(&self, changes: AppChanges) -> ApiResult<State> {
        let command = self.api.cluster.requested(changes.into_command(true));
        changes::check_step_count(&self.state, &command)?;
        Ok(applied(&self.state, command)?)
    }

    fn save_job(&mut self, document: &Value, is_strict: bool) -> ApiResult<()> {
        let job = job::create(document)?.with_stop_time();
        Violations::check(if is_strict { job::unknown_fields(document) } else { Vec::new() })?;
        jobs::check_dependents(self.api, &job)?;
        self.state = applied(&self.state, job_command(self.api, &self.state, job))?;
        Ok(())
    }
}

fn job_command(api: &ApiContext, state: &State, job: Job) -> Command {
    api.cluster.requested(Command::Job(match state.job(&job.id).is_some() {
        true => JobCommand::Update { job: job.into(), keeps_schedules: false },
        false => JobCommand::Create { job: job.into() },
    }))
}

/// Returns the state after a command.
fn applied(state: &State, command: Command) -> Result<State, RefusalReason> {
    let mut after = state.clone();
    after.assume_uploads(&command);
    let entry = CommandEntry { at: now(), seed: 0, commands: vec![command] };
    match after.apply(state.index + 1, entry).0.pop() {
        Some(Outcome::Refused(refusal)) => Err(refusal),
        _ => Ok(after),
    }
}
