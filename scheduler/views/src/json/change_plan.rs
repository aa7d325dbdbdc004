//! What a change of apps would do, for Gantry's own `POST /v1/plan` and for dry runs. The change is applied to a copy of
//! the state, so it is decided by the same code as a real one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{AppPlan, ChangePlan, DryRun, GroupPlan, PlannedEviction, RemovedApp};
use base::ids::{AppId, GroupId, Owner};
use diagnosis::waits::{conflict_with_master, end_first_advice, old_tasks_advice, unfit_agents};
use planner::placement::{
    AgentIndex, PlacementFailure, PlanOptions, TaskDemand, place, placement_failure_reason,
};
use planner::preemption::{Victims, evicted_by};
use serde_json::json;
use spec::app::App;
use spec::explain::field_change::document_changes;
use spec::primitives::resources::Resources;
use state::{
    AppEntry, Command, CommandEntry, Deployment, Event, Goal, Group, Outcome, RefusalReason, State, Task,
};

use super::deployment::steps;
use super::texts;
use crate::documents::field_change::field_changes;
use crate::limits::PLAN_BYTES_MAX;
use crate::request::embed::FieldSet;

/// Number of replaced tasks that are named of an app.
const TASKS_NAMED_MAX: usize = 10;
/// Maximum number of tasks for which room is searched. The last apps of a larger change are not checked.
const TASKS_PLACED_MAX: u32 = 10_000;

/// A change that was applied to a copy of the state.
#[derive(Debug)]
pub struct TriedChange {
    /// What it would do to apps.
    pub plan: ChangePlan,
    /// The state after the change.
    pub after: State,
    before: State,
    groups: Vec<GroupPlan>,
    deployment: Option<Arc<Deployment>>,
}

/// Why a change has no plan.
#[derive(Debug)]
pub enum PlanRefusal {
    /// The change would be refused.
    Refused(RefusalReason),
    /// The fields that would change have more than [`PLAN_BYTES_MAX`].
    TooLarge,
}

impl TriedChange {
    /// Returns what a command would do, or why it would be refused. Fails also if that is too much to say. The client sees `group`.
    pub fn of(
        state: &State,
        command: Command,
        options: PlanOptions<'_>,
        group: &GroupId,
    ) -> Result<Self, PlanRefusal> {
        let mut ids: Vec<AppId> = command.put_apps().iter().map(|put| put.app.0.id.clone()).collect();
        let mut after = state.clone();
        after.assume_uploads(&command);
        let batch = CommandEntry { at: options.now, seed: options.seed, commands: vec![command] };
        let (outcomes, applied) = after.apply(state.index + 1, batch);
        if let Some(Outcome::Refused(refusal)) = outcomes.into_iter().next() {
            return Err(PlanRefusal::Refused(refusal));
        }
        let (mut removed, mut deployment) = (Vec::new(), None);
        let known: BTreeSet<AppId> = ids.iter().cloned().collect();
        for event in applied.events {
            match event {
                Event::AppPut { id, .. } if !known.contains(&id) => ids.push(id),
                Event::AppRemoved { app } => {
                    let tasks = state.app(&app.id).map_or(0, |entry| entry.task_summary.total);
                    let deletes_data = state.volume_claims(&app.id).next().is_some();
                    removed.push(RemovedApp { app: app.id.to_string(), tasks, deletes_data });
                }
                // The deployment of the change comes last, after those that go on with what the change cancels.
                Event::DeploymentStarted { deployment: started } => deployment = Some(started),
                _ => {}
            }
        }
        let (mut apps, mut bytes) = (Vec::new(), 0);
        for plan in ids.iter().filter_map(|id| app_plan(state, &after, id)) {
            bytes += serde_json::to_vec(&plan.changes).map_or(0, |changes| changes.len());
            if bytes > PLAN_BYTES_MAX {
                return Err(PlanRefusal::TooLarge);
            }
            apps.push(plan);
        }
        let mut shortages = room_shortages(&after, &apps, options, group);
        let short: Vec<AppId> = shortages.keys().cloned().collect();
        let rooms = BTreeMap::from_iter(evicted_by(&after, &short, options));
        for plan in &mut apps {
            if let Some(RoomShortage { reason, mut placed }) = shortages.remove(plan.app.as_str()) {
                if let Some(room) = rooms.get(plan.app.as_str()) {
                    placed = placed.max(room.count);
                    plan.evictions =
                        room.evictions.iter().flat_map(|it| planned_evictions(it, group)).collect();
                }
                plan.without_room = plan.started.saturating_sub(placed);
                plan.no_room = (plan.without_room > 0 || plan.evictions.is_empty()).then_some(reason);
            }
            if let Some((over, full)) =
                over_maximum(&after, plan).filter(|(over, _)| *over > plan.without_room)
            {
                plan.without_room = over;
                plan.no_room =
                    Some(format!("they would exceed the maximum of the quota of {full}, and wait"));
            }
            if plan.no_room.is_none()
                && let Some(reason) = stall_at_maximum(&after, plan)
            {
                (plan.without_room, plan.no_room) = (plan.started, Some(reason));
            }
        }
        let running = deployment.as_ref().and_then(|deployment| after.deployments.get(&deployment.id));
        let steps = running.map_or(0, |running| running.steps.len());
        let groups = deployment.iter().flat_map(|deployment| &*deployment.groups);
        let groups = groups.filter_map(|(id, before)| group_plan(id, before.as_deref(), &after)).collect();
        Ok(Self {
            plan: ChangePlan { apps, removed, steps },
            after,
            before: state.clone(),
            groups,
            deployment,
        })
    }

    /// Returns the definitions that would be new or changed.
    pub fn changed_definitions(&self) -> Vec<Arc<App>> {
        let changed = self.plan.apps.iter().filter(|plan| plan.created || !plan.changes.is_empty());
        changed.filter_map(|plan| Some(entry_of(&self.after, plan)?.app.clone())).collect()
    }

    /// Returns the plan of a release or a rollback.
    pub fn into_release_plan(self) -> api::ReleasePlan {
        let effects = super::releases::effects(&self.before, &self.after, &self.plan);
        api::ReleasePlan { plan: self.plan, groups: self.groups, release: None, effects }
    }

    /// Returns Marathon's response to a dry run, with the plan if fields are asked for that Marathon does not have.
    pub fn into_dry_run(self, fields: FieldSet) -> DryRun {
        DryRun {
            steps: self.deployment.as_deref().map_or_else(Vec::new, |one| steps(one, fields)),
            apps: fields.extension(|| self.plan.apps),
            removed: fields.extension(|| self.plan.removed),
            groups: fields.extension(|| self.groups),
        }
    }
}

fn group_plan(id: &GroupId, before: Option<&Group>, after: &State) -> Option<GroupPlan> {
    let now = after.groups.get(id).map(|group| &**group);
    let fields = |group: Option<&Group>| {
        let dependencies = group.map_or(&[][..], |group| &group.dependencies[..]);
        let enforce_role = group.is_some_and(|group| group.enforce_role);
        json!({"dependencies": dependencies, "enforceRole": enforce_role})
    };
    // The root always exists, and is stored only for its properties.
    let (created, removed) = (before.is_none() && !id.is_root(), now.is_none() && !id.is_root());
    let changes = if removed { Vec::new() } else { document_changes(&fields(before), &fields(now)) };
    let comes_with_app = created && changes.is_empty() && after.apps_below(id.as_str()).next().is_some();
    (!comes_with_app).then(|| GroupPlan { group: id.to_string(), created, removed, changes })
}

fn app_plan(before: &State, after: &State, id: &AppId) -> Option<AppPlan> {
    let (old, new) = (before.app(id), after.app(id)?);
    let outdated = outdated_tasks(after, id);
    let wanted = after.tasks_of(id).filter(|task| task.goal == Goal::Running).count();
    let kept = u32::try_from(wanted - outdated.len()).unwrap_or(u32::MAX);
    Some(AppPlan {
        app: id.to_string(),
        created: old.is_none(),
        changes: old.map_or_else(Vec::new, |old| field_changes(&old.app, &new.app)),
        instances: new.app.instances,
        started: new.app.instances.saturating_sub(kept),
        replaced: outdated.len(),
        replaced_tasks: texts(outdated.iter().take(TASKS_NAMED_MAX).map(|task| &task.id)),
        without_room: 0,
        no_room: None,
        evictions: Vec::new(),
    })
}

/// Counts victims by their app or run. Those outside of `group` are counted together, without a name.
fn planned_evictions(victims: &Victims, group: &GroupId) -> Vec<PlannedEviction> {
    let mut counts = BTreeMap::<Option<&Owner>, u64>::new();
    for owner in victims.tasks.iter().map(|task| &task.instance.owner) {
        *counts.entry(Some(owner).filter(|owner| group.contains(&owner.path()))).or_default() += 1;
    }
    let planned = |(owner, tasks): (Option<&Owner>, u64)| PlannedEviction {
        name: owner.map(Owner::to_string),
        tasks,
        cause: victims.cause.name().into(),
    };
    counts.into_iter().map(planned).collect()
}

/// Returns how many new tasks of an app a quota's maximum leaves no room for, even in place of its old ones, and the group with
/// that quota.
fn over_maximum<'s>(state: &'s State, plan: &AppPlan) -> Option<(u32, &'s GroupId)> {
    let app = &entry_of(state, plan).filter(|_| !state.quotas().is_empty())?.app;
    let (owner, each) = (Owner::App(app.id.clone()), app.resources_with_volumes());
    let old = outdated_tasks(state, &app.id).into_iter().map(|task| task.app.resources_with_volumes());
    let freed = old.fold(Resources::default(), |sum, one| sum.plus(&one));
    let full_group = |count: u32| {
        let needed = each.zip(&each, |amount, _| amount.saturating_mul(count.into()));
        state.group_at_maximum(&owner, &needed.minus(&freed))
    };
    let first = (1..=plan.started.min(TASKS_PLACED_MAX)).find(|count| full_group(*count).is_some())?;
    Some((plan.started - first + 1, full_group(first)?))
}

/// Returns why an update cannot begin if no old task may stop first, and a quota's maximum leaves no room for a new one.
fn stall_at_maximum(state: &State, plan: &AppPlan) -> Option<String> {
    let entry = entry_of(state, plan).filter(|_| plan.started > 0 && plan.replaced > 0)?;
    let app = &entry.app;
    let full = state.group_at_maximum(&Owner::App(app.id.clone()), &app.resources_with_volumes())?;
    let tasks = plan.replaced + (plan.instances - plan.started) as usize;
    (tasks <= state.healthy_tasks_left_by_rollout(app) as usize).then(|| {
        format!(
            "the quota of {full} leaves no room beside the old tasks; to do: have an administrator raise it, or {}",
            end_first_advice(entry)
        )
    })
}

fn entry_of<'s>(state: &'s State, plan: &AppPlan) -> Option<&'s Arc<AppEntry>> {
    state.app_by_path(&plan.app)
}

/// Returns the wanted tasks that do not run the current configuration.
fn outdated_tasks<'s>(state: &'s State, id: &AppId) -> Vec<&'s Arc<Task>> {
    let Some(entry) = state.app(id) else { return Vec::new() };
    let tasks = state.tasks_of(id).filter(|task| task.goal == Goal::Running);
    tasks.filter(|task| task.is_outdated(&entry.app)).collect()
}

/// Why not all new tasks of an app would find room.
struct RoomShortage {
    reason: String,
    /// Number of tasks that would find room.
    placed: u32,
}

/// Returns the apps whose new tasks would not all find room: the first one beside the old tasks if none of these may end before
/// it runs, or all of them in place of the old ones. If only the old ones are in the way, the reason says how they end first.
fn room_shortages(
    state: &State,
    apps: &[AppPlan],
    options: PlanOptions<'_>,
    group: &GroupId,
) -> BTreeMap<AppId, RoomShortage> {
    let demands = |count: &dyn Fn(&AppPlan, u32) -> u32| -> Vec<TaskDemand> {
        let mut left = TASKS_PLACED_MAX;
        let entries = apps.iter().filter_map(|plan| Some((plan, entry_of(state, plan)?)));
        let demands = entries.map(|(plan, entry)| {
            let count = count(plan, state.healthy_tasks_left_by_rollout(&entry.app)).min(left);
            left -= count;
            TaskDemand { app: entry.app.clone(), count }
        });
        demands.filter(|demand| demand.count > 0).collect()
    };
    let first = demands(&|plan, min_left| {
        u32::from(plan.started > 0 && plan.replaced > 0 && min_left >= plan.instances)
    });
    let all = demands(&|plan, _| plan.started);
    let mut emptied = state.clone();
    for task in apps
        .iter()
        .filter_map(|plan| entry_of(state, plan))
        .flat_map(|entry| outdated_tasks(state, &entry.app.id))
    {
        emptied.remove_task(&task.id);
    }
    let mut index = AgentIndex::default();
    let beside = place(&mut index, state, &first, options).failures;
    let in_place = place(&mut index, &emptied, &all, options);
    // Instances with volumes are placed one by one, and each may fail.
    let (mut placed, mut conflicts) = (BTreeMap::<&AppId, u32>::new(), BTreeMap::new());
    for placement in &in_place.placements {
        match conflict_with_master(&emptied, placement) {
            Some(reason) => drop(conflicts.insert(&placement.app, reason)),
            None => *placed.entry(&placement.app).or_default() += 1,
        }
    }
    // Only these reasons name apps and runs that the change does not concern.
    let visible_reason = |state, failure: &PlacementFailure| {
        let mut reason = placement_failure_reason(state, failure);
        reason.hide_outside(group);
        reason.to_string()
    };
    let mut shortages = BTreeMap::new();
    for (app, reason) in conflicts {
        let placed = placed.get(app).copied().unwrap_or_default();
        shortages.insert(app.clone(), RoomShortage { reason, placed });
    }
    for (app, failure) in in_place.failures {
        // The agents that have got their one task are no part of the reason.
        let unfit = emptied.app(&app).and_then(|entry| unfit_agents(&emptied, &entry.app));
        let reason = unfit.map_or_else(|| visible_reason(&emptied, &failure), |wait| wait.reason.to_string());
        let placed = placed.get(&app).copied().unwrap_or_default();
        shortages.insert(app, RoomShortage { reason, placed });
    }
    for (app, failure) in beside {
        let mut reason = visible_reason(state, &failure);
        if !shortages.contains_key(&app)
            && let Some(entry) = state.app(&app)
        {
            reason = format!("{reason}; to do: {}", old_tasks_advice(entry, &failure.rejects));
        }
        shortages.insert(app, RoomShortage { reason, placed: 0 });
    }
    shortages
}
