//! What is on the agents and could leave. Each agent is a site, and what leaves as a whole is an occupant: a task, or all
//! instances of a run with roles.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, Owner, RunId, TaskId};
use base::time::Timestamp;
use imbl::OrdMap;
use spec::app::App;
use spec::app::devices::DeviceId;
use spec::primitives::resources::Resources;
use state::agent_condition::AgentCondition;
use state::feasibility::{AgentView, Allocated, Amounts, AppTaskCounts, Requirements};
use state::{Agent, Condition, Goal, Run, State, Task, healthy_tasks_min, task_id_range};

use crate::placement::PlanOptions;

/// Sizes are parts of the cluster's capacity; this is all of one resource.
const WHOLE_SIZE: f64 = 1e12;

/// The agents and their occupants. The tasks of services that keep running are only read on demand, since most searches
/// wait for runs.
pub(super) struct Occupancy<'a> {
    state: &'a State,
    pub(super) now: Timestamp,
    pub(super) sites: Vec<AgentSite<'a>>,
    positions: HashMap<&'a AgentId, usize>,
    pub(super) occupants: Vec<Occupant>,
    pub(super) tenants: Vec<Tenant<'a>>,
    /// The share groups of the tenants, each with its number. Only the root unless a quota is set.
    pub(super) groups: BTreeMap<GroupId, usize>,
    /// The tasks of all occupants, each with its site.
    tasks: Vec<(&'a Task, usize)>,
    has_services: bool,
}

/// An app or a run that has occupants.
pub(super) struct Tenant<'a> {
    pub(super) owner: &'a Owner,
    pub(super) priority: i32,
    /// The number of its share group.
    pub(super) group: usize,
    /// For a service: the fewest healthy tasks that it should keep.
    pub(super) healthy_min: Option<u32>,
    /// For members: how many healthy tasks must stay, so that a majority serves.
    pub(super) needed: u32,
    /// For an elastic run: its instances above the minimum.
    pub(super) surplus: u32,
}

/// Tasks that leave together.
pub(super) struct Occupant {
    pub(super) tenant: usize,
    pub(super) tasks: Range<usize>,
    /// What it adds to the share of its group.
    pub(super) share: Resources,
    /// What counts towards the maxima of its groups: the same, and best-effort tasks.
    pub(super) held: Resources,
    pub(super) is_stopping: bool,
    /// Whether it is a task of a service that stops for a successor, which needs the room.
    pub(super) is_replaced: bool,
    pub(super) is_healthy: bool,
    pub(super) has_volumes: bool,
    /// Whether it is an instance of a role with a range.
    pub(super) is_elastic: bool,
    pub(super) placed_at: Timestamp,
    /// The time by which it will be gone without an eviction, if it has a limit.
    pub(super) ends_at: Option<Timestamp>,
}

/// An agent with its occupants.
pub(super) struct AgentSite<'a> {
    pub(super) agent: &'a Agent,
    condition: Option<&'a AgentCondition>,
    capacity: Amounts,
    used: Amounts,
    pub(super) shares: Vec<SiteShare<'a>>,
    /// What this pass has placed or holds here.
    pub(super) claim: SiteClaim,
}

/// The tasks that an occupant has on a site.
pub(super) struct SiteShare<'a> {
    pub(super) occupant: usize,
    /// What becomes free with them.
    amounts: Amounts,
    /// Those of them that have host ports or devices.
    holders: Vec<&'a Task>,
}

/// What tasks take on a site that are not in the state.
#[derive(Clone, Debug, Default)]
pub(super) struct SiteClaim {
    pub(super) amounts: Amounts,
    pub(super) ports: BTreeSet<u16>,
    pub(super) devices: BTreeSet<u16>,
    pub(super) per_agent: Vec<AppId>,
}

impl<'a> Occupancy<'a> {
    /// Reads the agents, the tasks of runs, and the tasks of services that are stopping.
    pub(super) fn of(state: &'a State, options: &PlanOptions<'a>) -> Self {
        let mut occupancy = Self {
            state,
            now: options.now,
            sites: state.agents.values().map(|agent| AgentSite::of(agent, options)).collect(),
            positions: state.agents.keys().zip(0..).collect(),
            occupants: Vec::new(),
            tenants: Vec::new(),
            groups: BTreeMap::from([(GroupId::root(), 0)]),
            tasks: Vec::new(),
            has_services: false,
        };
        if let Some((first, _)) = state.runs.get_min() {
            let first = task_id_range(RunId::lowest(first.job.clone())).start().clone();
            occupancy.add_tasks(state.tasks.range(first..).map(|(_, task)| task));
        }
        if state.condition_counts.count(Condition::Killing) > 0 {
            let unsettled = state.apps.iter().filter(|(_, entry)| !entry.unsettled.is_empty());
            let tasks = unsettled.flat_map(|(app, _)| state.unsettled_tasks(app));
            occupancy.add_tasks(tasks.filter(|task| is_stopping(task)));
        }
        occupancy
    }

    /// Reads the other tasks of services, unless it has already.
    pub(super) fn add_services(&mut self) {
        if !std::mem::replace(&mut self.has_services, true) {
            let missing = self.state.tasks.len().saturating_sub(self.tasks.len());
            self.occupants.reserve_exact(missing);
            self.tasks.reserve_exact(missing);
            for site in &mut self.sites {
                site.shares.reserve_exact(site.agent.tasks.len().saturating_sub(site.shares.len()));
            }
            let tasks = self.state.tasks.values().take_while(|task| task.id.app().is_some());
            self.add_tasks(tasks.filter(|task| !is_stopping(task)));
        }
    }

    /// Adds tasks in the order of their ids. Nobody can end those on lost agents.
    fn add_tasks(&mut self, tasks: impl Iterator<Item = &'a Arc<Task>>) {
        let mut tasks = tasks.map(Arc::as_ref).filter(|task| !task.is_unreachable()).peekable();
        // One owner at a time, so that its tasks are still in the processor's cache when they are read again.
        let mut of_owner: Vec<&'a Task> = Vec::new();
        while let Some(first) = tasks.next() {
            let is_sibling = |task: &&Task| task.id.instance.owner == first.id.instance.owner;
            of_owner.clear();
            of_owner.push(first);
            of_owner.extend(std::iter::from_fn(|| tasks.next_if(is_sibling)));
            let run = first.id.run().and_then(|run| self.state.runs.get(run)).map(Arc::as_ref);
            self.add_tenant(&first.id.instance.owner);
            let elastic = run.and_then(Run::elastic_role);
            if let Some((role, tenant)) = elastic.as_ref().zip(self.tenants.last_mut()) {
                let staying = of_owner.iter().filter(|task| role.has(task) && !is_stopping(task)).count();
                tenant.surplus = (staying as u32).saturating_sub(*role.range.start());
            }
            // The instances of a gang that are not stopping already leave together.
            let is_gang = run.is_some_and(|run| run.gang.is_some()) && elastic.is_none();
            if is_gang {
                of_owner.sort_by_key(|task| is_stopping(task));
            }
            for tasks in of_owner.chunk_by(|_, next| is_gang && !is_stopping(next)) {
                self.occupants.push(Occupant {
                    tenant: self.tenants.len() - 1,
                    tasks: self.tasks.len()..self.tasks.len(),
                    share: Resources::default(),
                    held: Resources::default(),
                    is_stopping: is_stopping(tasks[0]),
                    is_replaced: is_stopping(tasks[0]) && is_replaced(self.state, tasks[0]),
                    is_healthy: tasks[0].is_healthy(),
                    has_volumes: false,
                    is_elastic: elastic.as_ref().is_some_and(|role| role.has(tasks[0])),
                    placed_at: tasks[0].staged_at,
                    ends_at: Some(self.now),
                });
                tasks.iter().copied().for_each(|task| self.add_to_last(task, run));
            }
        }
    }

    fn add_tenant(&mut self, owner: &'a Owner) {
        let state = self.state;
        let sibling = self.tenants.last().filter(|last| match (last.owner, owner) {
            (Owner::Run(last), Owner::Run(run)) => last.job == run.job,
            _ => false,
        });
        if let Some(sibling) = sibling {
            return self.tenants.push(Tenant {
                owner,
                priority: state.priority_of_owner(owner),
                surplus: 0,
                ..*sibling
            });
        }
        let next = self.groups.len();
        let group = match state.quotas().is_empty() {
            true => 0,
            false => *self.groups.entry(state.share_group_of(owner)).or_insert(next),
        };
        let healthy_min = match owner {
            Owner::App(app) => Some(state.app(app).map_or(0, |entry| healthy_tasks_min(&entry.app))),
            Owner::Run(_) => None,
        };
        let needed = match owner {
            Owner::App(app) => state.majority_of(app, |task| self.is_silent(task)).map_or(0, |majority| {
                (state.tasks_of(app).filter(|task| task.is_healthy()).count() as u32)
                    .saturating_sub(majority.spare())
            }),
            Owner::Run(_) => 0,
        };
        self.tenants.push(Tenant {
            owner,
            priority: state.priority_of_owner(owner),
            group,
            healthy_min,
            needed,
            surplus: 0,
        });
    }

    fn is_silent(&self, task: &Task) -> bool {
        let condition = self.site_of(&task.agent).and_then(|site| self.sites[site].condition);
        condition.is_some_and(AgentCondition::is_silent_or_disconnected)
    }

    /// Adds a task to the latest occupant.
    fn add_to_last(&mut self, task: &'a Task, run: Option<&Run>) {
        let Some(site) = self.site_of(&task.agent) else { return };
        let number = self.occupants.len() - 1;
        let (occupant, app) = (&mut self.occupants[number], &task.app);
        let stop_begins = match occupant.is_stopping {
            true => Some(task.condition_since),
            false => run.and_then(|run| {
                let started_at = if run.info.array.is_some() { task.started_at } else { run.info.started_at };
                Some(started_at.unwrap_or(self.now).plus_seconds(run.job.run.max_run_seconds?.into()))
            }),
        };
        let ends_at = stop_begins.map(|at| at.plus_millis(stop_millis(task, run)));
        occupant.ends_at = occupant.ends_at.zip(ends_at).map(|(one, other)| one.max(other));
        occupant.tasks.end += 1;
        occupant.has_volumes |= app.has_persistent_volumes();
        occupant.held = occupant.held.plus(&app.resources_with_volumes());
        if !app.best_effort {
            occupant.share = occupant.share.plus(&app.resources_with_volumes());
        }
        // The claim of its volumes keeps the resources of a service's task, unless the task is evicted.
        let stays_claimed =
            occupant.is_stopping && occupant.has_volumes && run.is_none() && task.evicted.is_none();
        self.tasks.push((task, site));
        let site = &mut self.sites[site];
        let amounts = Amounts {
            tasks: 1,
            resources: if app.best_effort || stays_claimed { Resources::default() } else { app.resources() },
            ports: site.own_ports_among(&task.host_ports),
        };
        if site.shares.last().is_none_or(|share| share.occupant != number) {
            site.shares.push(SiteShare {
                occupant: number,
                amounts: Amounts::default(),
                holders: Vec::new(),
            });
        }
        if let Some(share) = site.shares.last_mut() {
            share.amounts = share.amounts.zip(&amounts, u64::saturating_add);
            share.holders.extend((!task.host_ports.is_empty() || !task.devices.is_empty()).then_some(task));
        }
    }

    /// Whether an occupant is stopping and leaves its room to an app or a run with this priority.
    pub(super) fn gives_way(&self, occupant: &Occupant, owner: &Owner, priority: i32) -> bool {
        let tenant = &self.tenants[occupant.tenant];
        occupant.is_stopping && (!occupant.is_replaced || tenant.priority < priority || tenant.owner == owner)
    }

    /// Returns the site of an agent.
    pub(super) fn site_of(&self, agent: &AgentId) -> Option<usize> {
        self.positions.get(agent).copied()
    }

    /// Returns the tasks of an occupant.
    pub(super) fn tasks_of(&self, occupant: usize) -> impl Iterator<Item = &'a Task> {
        self.tasks[self.occupants[occupant].tasks.clone()].iter().map(|(task, _)| *task)
    }

    /// Returns the site of each task of an occupant.
    pub(super) fn sites_of(&self, occupant: usize) -> impl Iterator<Item = usize> {
        self.tasks[self.occupants[occupant].tasks.clone()].iter().map(|(_, site)| *site)
    }

    /// Records that an occupant begins to stop now.
    pub(super) fn stop(&mut self, occupant: usize) {
        let run_of = |task: &Task| self.state.runs.get(task.id.run()?).map(Arc::as_ref);
        let millis = self.tasks_of(occupant).map(|task| stop_millis(task, run_of(task))).max();
        let occupant = &mut self.occupants[occupant];
        (occupant.is_stopping, occupant.ends_at) = (true, millis.map(|millis| self.now.plus_millis(millis)));
    }

    /// Records that the tasks of an app stop that do not run this definition.
    pub(super) fn stop_outdated(&mut self, app: &App) {
        self.add_services();
        let is_outdated = |task: &Task| task.id.app() == Some(&app.id) && task.is_outdated(app);
        for occupant in 0..self.occupants.len() {
            if self.tasks_of(occupant).any(is_outdated) {
                self.stop(occupant);
            }
        }
    }

    /// Returns one number for amounts of different resources, so that they can be compared.
    pub(super) fn size_of(&self, resources: &Resources) -> u64 {
        let part = |amount: u64, all: u64| (amount as f64 / all.max(1) as f64 * WHOLE_SIZE) as u64;
        let Resources { cpus_milli, mem_mib, disk_mib, gpus } = resources.zip(&self.state.capacity(), part);
        [cpus_milli, mem_mib, disk_mib, gpus].into_iter().fold(0, u64::saturating_add)
    }
}

/// Whether a task is about to leave its place. An instance of a gang that is started again keeps it.
fn is_stopping(task: &Task) -> bool {
    let keeps_place = task.goal == Goal::Restarting && task.id.run().is_some() && task.identity.is_some();
    task.condition == Condition::Killing && !keeps_place
}

/// Whether a task of a service was told to stop so that another one starts.
fn is_replaced(state: &State, task: &Task) -> bool {
    let is_followed = |app| task.goal == Goal::Restarting || state.is_restarting(app);
    task.evicted.is_none() && task.id.app().is_some_and(is_followed)
}

/// Returns the longest time that a task takes to stop.
fn stop_millis(task: &Task, run: Option<&Run>) -> u64 {
    let notice = run.and_then(|run| run.job.notice(task.identity.as_ref().map_or(0, |it| it.rank)));
    let seconds = notice.map(|notice| notice.seconds).or(task.app.task_kill_delay_seconds);
    u64::from(seconds.unwrap_or(0)) * 1000 + task.app.kill_grace_millis()
}

impl<'a> AgentSite<'a> {
    fn of(agent: &'a Agent, options: &PlanOptions<'a>) -> Self {
        let info = &agent.info;
        let tasks = if info.runtimes.hollow { u64::MAX } else { options.tasks_per_agent.into() };
        let ports = info.ports.iter().map(|(first, last)| (*first..=*last).len() as u64).sum();
        let used_ports =
            info.ports.iter().map(|(first, last)| agent.ports.range(*first..=*last).count() as u64);
        Self {
            agent,
            condition: options.conditions.get(&agent.id).map(Arc::as_ref),
            capacity: Amounts { tasks, resources: info.capacity, ports },
            used: Amounts {
                tasks: agent.tasks.len() as u64,
                resources: agent.reserved,
                ports: used_ports.sum(),
            },
            shares: Vec::new(),
            claim: SiteClaim::default(),
        }
    }

    /// Returns how many of these ports are among those that the agent counts.
    pub(super) fn own_ports_among(&self, ports: &[u16]) -> u64 {
        let ranges = &self.agent.info.ports;
        ports.iter().filter(|port| ranges.iter().any(|(first, last)| (first..=last).contains(port))).count()
            as u64
    }

    /// Whether the agent could take such a task if it had no others, apart from constraints that count tasks.
    pub(super) fn admits(&self, required: &Requirements, counts: &AppTaskCounts) -> bool {
        let view = AgentView { condition: self.condition, ..self.agent.view() };
        required.amounts.fit(&self.capacity)
            && view.reason_against(required.runtime).is_none()
            && required.unmet(view, counts).all(|requirement| requirement.counted().is_some())
    }

    /// Returns what is free beside a claim, without the occupants that are gone.
    pub(super) fn available(&self, claim: &SiteClaim, is_gone: &[bool]) -> Amounts {
        let gone = self.shares.iter().filter(|share| is_gone[share.occupant]);
        let used = gone.fold(self.used, |used, share| used.zip(&share.amounts, u64::saturating_sub));
        self.capacity.zip(&used.zip(&claim.amounts, u64::saturating_add), u64::saturating_sub)
    }

    /// Whether one more task fits beside a claim, without the occupants that are gone. [`Self::admits`] checks the rest.
    pub(super) fn fits(&self, claim: &SiteClaim, required: &Requirements, is_gone: &[bool]) -> bool {
        self.with_view(claim, required, is_gone, |view| {
            required.reasons(view, std::iter::empty(), Allocated::Any).next().is_none()
        })
    }

    /// Adds a task that fits to a claim.
    pub(super) fn add_to_claim(&self, claim: &mut SiteClaim, required: &Requirements, is_gone: &[bool]) {
        let (ports, devices) = self.with_view(claim, required, is_gone, |view| {
            let devices =
                required.devices.by_kind().flat_map(|(kind, count)| view.free_devices(kind).take(count));
            (view.ports_used(&required.ports), devices.collect::<Vec<_>>())
        });
        claim.amounts = claim.amounts.zip(&Amounts { ports, ..required.amounts }, u64::saturating_add);
        claim.ports.extend(&required.ports.fixed);
        claim.devices.extend(devices);
        claim.per_agent.extend(required.per_agent.clone());
    }

    /// Shows the agent as a task with these requirements would find it.
    fn with_view<T>(
        &self,
        claim: &SiteClaim,
        required: &Requirements,
        is_gone: &[bool],
        read: impl FnOnce(AgentView<'_>) -> T,
    ) -> T {
        let view = AgentView {
            available: self.available(claim, is_gone),
            planned_per_agent: &claim.per_agent,
            planned_ports: Some(&claim.ports),
            planned_devices: Some(&claim.devices),
            ..self.agent.view()
        };
        // Single ports and devices take long to look at, and seldom matter.
        if required.ports.fixed.is_empty() && required.devices.is_empty()
            || !required.amounts.fit(&view.available)
        {
            return read(view);
        }
        let mut ports: OrdMap<u16, TaskId> = self.agent.ports.clone();
        let mut devices: OrdMap<DeviceId, TaskId> = self.agent.devices.clone();
        for task in
            self.shares.iter().filter(|share| is_gone[share.occupant]).flat_map(|share| &share.holders)
        {
            for port in task.host_ports.iter().filter(|port| required.ports.fixed.contains(port)) {
                ports.remove(port);
            }
            for device in task.devices.iter() {
                devices.remove(device);
            }
        }
        read(AgentView { ports: &ports, devices: &devices, ..view })
    }
}

impl SiteShare<'_> {
    /// Whether it has something that a task may lack where only `available` is free.
    pub(super) fn helps(&self, required: &Requirements, available: &Amounts) -> bool {
        let lacking = required.amounts.zip(available, u64::saturating_sub);
        let is_in_the_way = |task: &&Task| {
            !required.devices.is_empty() && !task.devices.is_empty()
                || task.host_ports.iter().any(|port| required.ports.fixed.contains(port))
        };
        lacking.zip(&self.amounts, u64::min) != Amounts::default() || self.holders.iter().any(is_in_the_way)
    }
}
