//! The task inventory: ids and start times of all tasks, compared before and after a failover to find lost
//! and restarted tasks.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use api::TaskList;
use client::RestConnection;

use super::app_clients::app_id;
use super::{MillionArgs, check_interrupted};

/// Marathon's state of a running task.
const RUNNING: &str = "TASK_RUNNING";

/// The start time and state of each task by id. The id contains the incarnation of its instance.
pub(super) struct TaskInventory(HashMap<String, String>);

impl TaskInventory {
    /// Requests the tasks of every app from the leader.
    pub(super) async fn fetch(leader: SocketAddr, options: &MillionArgs) -> anyhow::Result<Self> {
        let (mut rest, mut tasks) = (RestConnection::open(leader).await?, HashMap::new());
        for number in 0..options.apps {
            for task in rest.get::<TaskList>(&format!("/v2/apps{}/tasks", app_id(number))).await?.tasks {
                tasks.insert(task.id, format!("{:?} {}", task.started_at, task.state));
            }
            check_interrupted()?;
        }
        Ok(Self(tasks))
    }

    /// Returns the ids of all instances; an instance keeps its id when its task is replaced.
    pub(super) fn instances(&self) -> BTreeSet<String> {
        self.0.keys().map(|task| instance(task).to_owned()).collect()
    }

    /// Returns the ids of the instances whose task runs.
    pub(super) fn running(&self) -> BTreeSet<String> {
        let running = self.0.iter().filter(|(_, what)| what.ends_with(RUNNING));
        running.map(|(task, _)| instance(task).to_owned()).collect()
    }

    /// Summarises the differences to `after` in one line.
    pub(super) fn compare(&self, after: &Self) -> String {
        let lost = self.0.keys().filter(|task| !after.0.contains_key(*task)).count();
        let new = after.0.keys().filter(|task| !self.0.contains_key(*task)).count();
        let differs = |(task, was): &(&String, &String)| after.0.get(*task).is_some_and(|is| is != *was);
        let changed = self.0.iter().filter(differs).count();
        format!(
            "{} tasks before, {} after: {lost} lost, {new} new, {changed} with another start or state",
            self.0.len(),
            after.0.len()
        )
    }
}

/// Returns the instance id of a task: the task id without the incarnation.
fn instance(task: &str) -> &str {
    task.rsplit_once('.').map_or(task, |(instance, _)| instance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_read_from_task_ids() {
        let tasks = [("a.instance-1._app.1", "t TASK_RUNNING"), ("a.instance-2._app.7", " TASK_STAGING")];
        let inventory = TaskInventory(tasks.map(|(id, what)| (id.to_owned(), what.to_owned())).into());
        assert_eq!(inventory.running(), BTreeSet::from(["a.instance-1._app".to_owned()]));
        assert_eq!(inventory.instances().len(), 2);
    }

    #[test]
    fn lost_new_and_changed_tasks_are_counted() {
        let inventory = |tasks: &[(&str, &str)]| {
            TaskInventory(tasks.iter().map(|(id, at)| ((*id).to_owned(), (*at).to_owned())).collect())
        };
        let (before, after) = (
            inventory(&[("a", "1"), ("b", "1"), ("c", "1")]),
            inventory(&[("a", "1"), ("b", "2"), ("d", "1")]),
        );
        assert_eq!(
            before.compare(&after),
            "3 tasks before, 3 after: 1 lost, 1 new, 1 with another start or state"
        );
    }
}
