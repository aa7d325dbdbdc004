//! Turns a saved state into that of a rehearsal: a copy of a cluster that may still run, so nothing in it may act on the outside.
//!
//! Its apps are suspended and its runs stopped here. Schedules, notifications, ACME, the hook job, log shipping and
//! backups ask [`State::is_rehearsal`].

use std::sync::Arc;

use base::ids::DeploymentId;
use mutants::Mutant;
use spec::app::{App, Constraint, Operator};

use crate::model::{
    Command, CommandEntry, Deploy, JobCommand, Outcome, PutApp, RefusalReason, State, StopReason,
};

impl State {
    /// Whether the cluster was restored with `--rehearse`.
    pub fn is_rehearsal(&self) -> bool {
        self.backups.as_ref().is_some_and(|backups| backups.is_rehearsal)
            && !mutants::is_enabled(Mutant::RehearseLive)
    }

    /// Makes a rehearsal of a state that [`Self::begin_recovery`] has prepared. After an error it must not be used.
    pub fn begin_rehearsal(&mut self, deployment: DeploymentId) -> Result<(), RefusalReason> {
        let apps = self.apps.values().filter(|entry| !entry.is_removed);
        let put = Vec::from_iter(apps.map(|entry| PutApp::replacing_current(self, suspended(&entry.app))));
        let stops =
            self.runs.keys().map(|run| JobCommand::Stop { run: run.clone(), reason: StopReason::Requested });
        let mut commands = Vec::from_iter(stops.map(Command::Job));
        commands.push(Command::Deploy(Deploy { put, force: true, ..Deploy::new(deployment) }));
        let entry = CommandEntry { at: self.now, seed: self.index, commands };
        if let Some(Outcome::Refused(reason)) = self.apply(self.index + 1, entry).0.pop() {
            return Err(reason);
        }
        Arc::make_mut(self.backups.get_or_insert_default()).is_rehearsal = true;
        Ok(())
    }
}

fn suspended(app: &App) -> App {
    let mut app = app.clone();
    // Its instances follow from the machines that it may run on.
    if app.per_agent {
        let value = Some("rehearsal".to_owned());
        app.constraints.push(Constraint { field: "hostname".to_owned(), operator: Operator::Is, value });
    } else {
        app.instances = 0;
    }
    app
}
