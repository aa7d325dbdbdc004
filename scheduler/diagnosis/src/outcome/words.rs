//! Puts a verdict into words. A project's are those of Compose: service, container and release.

use base::ids::{AppId, DeploymentId, GroupId};
use routes::Answers;

use super::{Case, Failure, FailureKind, Verdict};
use crate::reasons::with_override;

/// A verdict for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Words {
    /// What has happened, and unless all is well, what to do.
    pub message: String,
    /// Further sentences.
    pub notes: Vec<String>,
    /// The command that most likely helps next.
    pub next: Option<String>,
}

pub(super) fn of(case: &Case<'_>, verdict: &Verdict, deployment: Option<DeploymentId>) -> Words {
    let app = match verdict {
        Verdict::Failed(failure) => Some(&failure.app),
        Verdict::Canaries(app) | Verdict::Concluding(app) => Some(app),
        _ => case.change.all_apps().next(),
    };
    let app = app.map(ToString::to_string).unwrap_or_default();
    let speaker = Speaker { case, app: &app, deployment };

    let mut words = match (verdict, &case.change.project) {
        (Verdict::Failed(failure), Some(group)) => speaker.of_project(failure, group),
        (Verdict::Failed(failure), None) => speaker.of_app(failure),
        _ => speaker.without_failure(verdict),
    };

    if verdict.is_success() && case.patience.visitors_millis > 0 {
        words.notes.push(match super::bad_release::answers(case) {
            Answers { requests: 0, .. } => "no visitor has sent a request during the watch".to_owned(),
            Answers { requests, errors } => {
                format!("requests during the watch: {requests}, with an error: {errors}")
            }
        });
    }

    let protected = |text: String| with_override(case.state, &app, text);
    words.notes = words.notes.into_iter().map(protected).collect();
    words.next = words.next.map(protected);
    words
}

struct Speaker<'a> {
    case: &'a Case<'a>,
    /// The app that the verdict is about.
    app: &'a str,
    deployment: Option<DeploymentId>,
}

/// Returns a message that ends with the next command.
fn ending_with(text: impl AsRef<str>, command: String) -> Words {
    Words { message: format!("{}: {command}", text.as_ref()), notes: Vec::new(), next: Some(command) }
}

impl Speaker<'_> {
    fn deployment(&self) -> String {
        self.deployment.map_or_else(|| "the deployment".to_owned(), |id| format!("deployment {id}"))
    }

    fn cancel(&self) -> String {
        self.deployment.map_or_else(|| self.status(), |id| format!("clusterctl deployments cancel {id}"))
    }

    fn status(&self) -> String {
        format!("clusterctl status {}", self.app)
    }

    fn releases(&self) -> String {
        let subject = self.case.change.project.as_ref().map_or(self.app, GroupId::as_str);
        format!("clusterctl releases list {subject}")
    }

    /// Whether the running deployment is one, so that cancelling it would bring the failed release back.
    fn is_automatic_rollback(&self) -> bool {
        let Some(deployment) = self.case.deployment else { return false };
        deployment.actions().take(1).any(|action| {
            let releases = self.case.state.releases_of_group(&GroupId::of_app(&action.app));
            releases.last().is_some_and(|last| last.is_automatic() && last.version == deployment.version)
        })
    }

    fn has_worked_before(&self, app: &AppId) -> bool {
        let Case { state, now, .. } = *self.case;
        state.app(app).is_some_and(|entry| state.rollback_target(entry, now).is_some())
    }

    fn created_apps(&self) -> Vec<&AppId> {
        self.case.deployment.iter().flat_map(|deployment| deployment.created_apps()).collect()
    }

    /// Says which apps go when the deployment is cancelled.
    fn removed_by_cancel(&self) -> String {
        let kind = if self.case.is_project() { "service" } else { "app" };
        match self.created_apps()[..] {
            [] => String::new(),
            [new] => format!(", which removes the new {kind} {new}"),
            ref several => format!(", which removes the {} new {kind}s", several.len()),
        }
    }

    fn without_failure(&self, verdict: &Verdict) -> Words {
        let deployment = self.deployment();
        let plain = |message: String| Words { message, ..Words::default() };
        match verdict {
            Verdict::Deploying if self.is_automatic_rollback() => {
                ending_with("The masters are rolling a failed release back. To see why", self.releases())
            }
            Verdict::Deploying => {
                let subject = if self.case.is_project() { "release" } else { "deployment" };
                ending_with(
                    format!("The {subject} continues; to cancel it{}", self.removed_by_cancel()),
                    self.cancel(),
                )
            }
            Verdict::Watching => ending_with(
                format!(
                    "{deployment} has finished, but not every task has stayed up for `minHealthySeconds`. To see why"
                ),
                self.status(),
            ),
            Verdict::WatchingVisitors => ending_with(
                "The new tasks serve, and their visitors' requests are still watched. To see these",
                self.status(),
            ),
            Verdict::Concluding(app) => ending_with(
                format!("{app} has failed, and the masters are dealing with that. To see why"),
                self.status(),
            ),
            Verdict::Canaries(app) => Words {
                next: Some(format!("clusterctl promote {app}")),
                ..plain(format!(
                    "canaries are running alongside the old tasks. To promote them: clusterctl promote {app}; to roll back: {}",
                    self.cancel()
                ))
            },
            Verdict::Unchanged => {
                let one = if self.case.change.apps.len() == 1 { self.app } else { "APP" };
                plain(format!(
                    "the apps already have this definition, nothing to do. To start new tasks, for example to pull \
                     an image again: clusterctl restart {one}"
                ))
            }
            Verdict::Cancelled => {
                ending_with(format!("{deployment} was cancelled. To see the current state"), self.releases())
            }
            Verdict::Replaced => ending_with(
                format!("a newer change has replaced {deployment}. To see the current state"),
                self.releases(),
            ),
            Verdict::Unknown if self.case.change.is_unknown => ending_with(
                format!(
                    "the masters know no change with the version {}. To see the current state",
                    self.case.change.version
                ),
                self.releases(),
            ),
            Verdict::Unknown => ending_with(
                format!(
                    "a newer change has followed, and the masters no longer know how {deployment} ended. To see the current state"
                ),
                self.status(),
            ),
            Verdict::Followed => Words {
                notes: vec![format!(
                    "A newer change has followed; to see the current state: {}",
                    self.status()
                )],
                ..plain(format!("{deployment} is complete"))
            },
            Verdict::Complete | Verdict::Failed(_) => plain(format!("{deployment} is complete")),
        }
    }

    fn of_app(&self, failure: &Failure) -> Words {
        let Failure { app, cause, .. } = failure;
        let keeps_restarting = "until you deploy a corrected file";
        match failure.kind {
            FailureKind::Stopped => {
                let (cancel, id) =
                    (self.cancel(), self.deployment.map(|id| id.to_string()).unwrap_or_default());
                let message = format!(
                    "the release of {app} is stopped: {cause}. Old tasks keep running, and are restarted if they exit. To roll \
                     back: {cancel}; to try again: clusterctl deployments retry {id}; or deploy a corrected file"
                );
                Words { message, notes: Vec::new(), next: Some(cancel) }
            }
            FailureKind::Reverted => ending_with(
                format!(
                    "{app} has failed: {cause}. The definitions before the change are restored. Fix it and deploy again; to see the failure"
                ),
                self.status(),
            ),
            FailureKind::Failing(count) => {
                let told = format!("{app} has failed {count} times. It keeps restarting {keeps_restarting}");
                let is_new = self.created_apps().contains(&app);
                if !is_new && self.case.state.app(app).is_some_and(|entry| entry.has_only_failed()) {
                    ending_with(format!("{told}; to see the failures"), self.status())
                } else if !is_new {
                    ending_with(format!("{told}; to roll back"), self.cancel())
                } else if self.case.change.apps.len() == 1 {
                    ending_with(format!("{told}; to remove the new app"), format!("clusterctl remove {app}"))
                } else {
                    // The deployment holds all of them, so the removal of one would be refused.
                    ending_with(format!("{told}; to roll back{}", self.removed_by_cancel()), self.cancel())
                }
            }
            FailureKind::Blocked => ending_with(
                format!("{app} fits on no agent, and stays pending. Deploy a corrected file, or roll back"),
                self.cancel(),
            ),
            FailureKind::Unhealthy => ending_with(
                format!(
                    "{app} is unhealthy. The deployment continues if its health check passes after all. Deploy a corrected file, \
                     or roll back"
                ),
                self.cancel(),
            ),
            FailureKind::Exited => Words {
                message: format!(
                    "a task of {app} has failed, and its `restart` policy does not replace it. Deploying again runs it once more"
                ),
                notes: Vec::new(),
                next: Some(format!("clusterctl logs {app}")),
            },
            FailureKind::Unstable if self.has_worked_before(app) => ending_with(
                format!("tasks of {app} keep failing: {cause}. To roll back"),
                format!("clusterctl rollback {app}"),
            ),
            FailureKind::Unstable => ending_with(
                format!(
                    "tasks of {app} exit soon after starting. They keep restarting {keeps_restarting}; to see the failures"
                ),
                self.status(),
            ),
            FailureKind::Incomplete | FailureKind::Unreachable => ending_with(
                format!(
                    "{} has finished, but not every task is running (a command that exits is restarted). To see why",
                    self.deployment()
                ),
                self.status(),
            ),
            FailureKind::Errors if !self.has_worked_before(app) => {
                ending_with(format!("{app} runs, but {cause}. To see why"), format!("clusterctl logs {app}"))
            }
            FailureKind::Unserved | FailureKind::Errors => ending_with(
                format!("{app} runs, but {cause}. To roll back"),
                format!("clusterctl rollback {app}"),
            ),
        }
    }

    fn of_project(&self, failure: &Failure, group: &GroupId) -> Words {
        let Case { state, .. } = self.case;
        let name = state.app(&failure.app).map_or(self.app, |entry| entry.service_name());
        let cause = &failure.cause;
        let has_exited =
            state.app(&failure.app).is_some_and(|entry| super::failures::is_exit_of_service(entry, cause));
        let message = match failure.kind {
            FailureKind::Stopped | FailureKind::Failing(_) | FailureKind::Unstable if has_exited => {
                format!("service {name} exits with 0; {}", crate::reasons::Advice::LetServiceExit)
            }
            FailureKind::Stopped | FailureKind::Exited => {
                format!("service {name} has failed; the next `up` tries again")
            }
            FailureKind::Reverted => {
                format!("service {name} has failed, so the release is rolled back: {cause}")
            }
            FailureKind::Failing(_) | FailureKind::Unstable => format!(
                "service {name} keeps failing. The cluster keeps trying; with --max-failures 0, `up` waits until --timeout"
            ),
            FailureKind::Blocked => format!("no machine can run the service {name}"),
            FailureKind::Unhealthy => format!("service {name} is unhealthy"),
            FailureKind::Incomplete => format!("not every container of service {name} is running"),
            FailureKind::Unreachable => format!(
                "the project is deployed, but the machine of service {name} is not responding; `clusterctl status` shows how to recover"
            ),
            FailureKind::Unserved => {
                format!(
                    "the services run, but not all of their ports and domains are served: {name}: {cause}"
                )
            }
            FailureKind::Errors => format!("service {name} runs, but {cause}"),
        };

        let mut words = Words { message, notes: Vec::new(), next: Some(self.status()) };
        // Containers that are missing after the release had worked, as after `compose stop`, are no reason to go back.
        let had_worked = failure.kind == FailureKind::Incomplete
            && state.app(&failure.app).is_some_and(|entry| entry.has_stable_config());
        if !had_worked && !matches!(failure.kind, FailureKind::Reverted | FailureKind::Unreachable) {
            self.add_rollback(&mut words, group);
        }
        words
    }

    /// Says which services run which release, and how they all go back, if there is a release that has worked.
    fn add_rollback(&self, words: &mut Words, group: &GroupId) {
        let Case { state, now, change, deployment, .. } = *self.case;
        let changed =
            Vec::from_iter(self.case.current_apps().filter(|entry| entry.app.version == change.version));
        let is_repair = deployment.is_some_and(|deployment| !deployment.down_members.is_empty());
        let Some(previous) = state.previous_release(group, now) else { return };
        if changed.is_empty() || is_repair {
            return;
        }

        let (mut old, mut new) = (Vec::new(), Vec::new());
        for entry in changed {
            if entry.task_summary.outdated > 0 {
                old.push(entry.service_name());
            } else if state.is_proven(entry, now) {
                new.push(entry.service_name());
            }
        }
        if !old.is_empty() && !new.is_empty() {
            words.notes.push(format!(
                "the project is now a mixture: the new release has {}, and the old one still {}",
                new.join(", "),
                old.join(", ")
            ));
        }

        let command = format!("clusterctl rollback {group}");
        words.notes.push(format!("to return all of it to release {}: `{command}`", previous.number));
        words.next = Some(command);
    }
}
