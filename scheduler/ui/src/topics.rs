//! Says what a change of the state concerns, so that each page is asked for again only when it shows something else.

use std::collections::BTreeSet;
use std::fmt;

use state::{AppliedEntry, Event, Task};

/// Maximum number of names in one message. Beyond, only their kinds are sent, which concerns every page of that kind.
const NAMES_MAX: usize = 100;

/// What has changed: `app:/shop/web`, `job:report`, `agent:<id>`, `master:`. A kind without a name stands for all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics(BTreeSet<String>);

impl Topics {
    /// Everything may have changed.
    pub fn all() -> Self {
        Self(["app:", "job:", "agent:", "master:"].map(str::to_owned).into())
    }

    /// The masters, or who of them leads, have changed.
    pub fn masters() -> Self {
        Self(["master:".to_owned()].into())
    }

    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what the events of an entry concern.
    pub fn add(&mut self, entry: &AppliedEntry) {
        entry.events.iter().for_each(|event| self.add_event(event));
        if self.0.len() > NAMES_MAX {
            self.0 =
                self.0.iter().filter_map(|topic| Some(format!("{}:", topic.split(':').next()?))).collect();
        }
    }

    /// Adds other topics.
    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    fn add_event(&mut self, event: &Event) {
        match event {
            Event::AppRemoved { app } => self.add_name("app", &app.id),
            Event::AppPut { id, .. }
            | Event::Autoscaled { id, .. }
            | Event::AppGone { id }
            | Event::DelayChanged { id } => {
                self.add_name("app", id);
            }
            // The changed apps have events of their own, but a group may be empty.
            Event::GroupChanged { id: group, .. } if !group.is_root() => self.add_name("app", group),
            Event::GroupChanged { .. } | Event::PlacementDropped { .. } => {}
            // The kills, changes and placements that go with these have events of their own.
            Event::Evicted { .. } | Event::AppRequested { .. } | Event::PortsReleased => {}
            Event::TaskPlaced { task }
            | Event::TaskStartable { task }
            | Event::TaskKill { task, .. }
            | Event::TaskChanged { task, .. }
            | Event::TaskHealth { task, .. }
            | Event::TaskEnded { task, .. }
            | Event::TaskExpunged { task } => self.add_task(task),
            Event::AgentJoined { agent }
            | Event::AgentLost { agent }
            | Event::NamesChanged { agent }
            | Event::SchedulingChanged { agent } => self.add_name("agent", &agent.id),
            Event::AgentForgotten { id } => self.add_name("agent", id),
            Event::MastersChanged => self.extend(Self::masters()),
            Event::DeploymentStarted { deployment }
            | Event::StepStarted { deployment }
            | Event::DeploymentStopped { deployment }
            | Event::StepDone { deployment }
            | Event::DeploymentDone { deployment }
            | Event::DeploymentCancelled { deployment, .. } => {
                deployment.actions().for_each(|action| self.add_name("app", &action.app));
            }
            Event::JobChanged { id } => self.add_name("job", id),
            Event::RunChanged { run } => self.add_name("job", &run.info.id.job),
            Event::RunEnded { run } => self.add_name("job", &run.info.id.job),
            // What is not known here may concern every page.
            _ => self.extend(Self::all()),
        }
    }

    fn add_task(&mut self, task: &Task) {
        self.add_name("agent", &task.agent);
        if let Some(app) = task.id.app() {
            self.add_name("app", app);
        }
        if let Some(run) = task.id.run() {
            self.add_name("job", &run.job);
        }
    }

    fn add_name(&mut self, kind: &str, name: &impl fmt::Display) {
        self.0.insert(format!("{kind}:{name}"));
    }
}

/// Writes the topics with spaces between them. Ids contain none.
impl fmt::Display for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, topic) in self.0.iter().enumerate() {
            write!(f, "{}{topic}", if number == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use base::time::Timestamp;

    use super::*;

    fn entry(events: Vec<Event>) -> AppliedEntry {
        AppliedEntry { index: 1, previous_index: 0, at: Timestamp::default(), events }
    }

    #[test]
    fn a_change_names_the_apps_that_it_concerns_unless_they_are_many() {
        let gone = |number: usize| Event::AppGone { id: format!("/a{number}").parse().unwrap() };
        let mut topics = Topics::default();
        topics.add(&entry(vec![gone(1), gone(2), gone(1), Event::MastersChanged]));
        assert_eq!(topics.to_string(), "app:/a1 app:/a2 master:");
        topics.add(&entry((0..=NAMES_MAX).map(gone).collect()));
        assert_eq!(topics.to_string(), "app: master:");
        assert!(Topics::default().is_empty() && !Topics::all().is_empty());
    }
}
