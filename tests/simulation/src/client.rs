//! Simulated clients. Each owns a few apps and sends one change after another, and knows whether each was
//! acknowledged, refused or has an unknown outcome.

use std::ops::Range;
use std::sync::Arc;

use base::ids::{AppId, GroupId, JobId};
use serde_json::{Value, json};
use spec::app::App;
use spec::job::Job;
use spec::quota::Quota;
use spec::validation::features::Features;
use state::SchedulingChange;

use crate::agent::INIT;
use crate::event_bus::{EventBus, SimEvent};
use crate::network::Endpoint;
use crate::queue::Millis;
use crate::tenants;

/// Time after which a client gives up a request.
const RESPONSE_TIMEOUT_MILLIS: Millis = 6_000;

/// What a client requests.
#[derive(Clone, Debug)]
pub enum ClientAction {
    /// Create an app or replace its definition.
    Put(Arc<App>),
    /// Create or replace several apps in one change.
    PutMany(Vec<Arc<App>>),
    /// Change the number of instances.
    Scale(AppId, u32),
    /// Restart every task.
    Restart(AppId),
    /// Remove an app.
    Remove(AppId),
    /// Change a group, with the apps in it.
    Group(GroupId, GroupAction),
    /// Kill one task.
    Kill {
        /// The app.
        app: AppId,
        /// Position of the task, modulo the number of tasks.
        nth: usize,
        /// Whether the next task gets a new instance id.
        wipe: bool,
    },
    /// Kill one task and reduce the number of instances by one.
    KillAndScale {
        /// The app.
        app: AppId,
        /// Position of the task, modulo the number of tasks.
        nth: usize,
    },
    /// Cancel a deployment without undoing it.
    Cancel,
    /// Revert a deployment.
    Revert,
    /// Continue a deployment that a failure has stopped.
    Retry,
    /// Promote the canaries of an app.
    Promote(AppId),
    /// Reset an app's launch delay.
    ResetDelay(AppId),
    /// Cordon, drain or resume an agent.
    Schedule {
        /// Position of the agent, modulo the number of agents.
        nth: usize,
        /// What to do with it.
        change: SchedulingChange,
    },
    /// Create a job or replace its definition.
    PutJob(Arc<Job>),
    /// Start a run of a job.
    StartRun(JobId),
    /// Stop a run of a job.
    StopRun {
        /// The job.
        job: JobId,
        /// Position of the run, modulo the number of active runs.
        nth: usize,
    },
    /// Remove a job. With `force`, a job of the client that has active runs is removed instead, if there is one.
    RemoveJob(JobId),
    /// Change the CA, the join tokens or the key of a master. The number says how.
    ChangeTrust(usize),
    /// Change access tokens, policies or secrets. The number says how.
    ChangeAccess(usize),
    /// Set the quota of a group, or remove it.
    SetQuota(GroupId, Option<Quota>),
    /// A consistent read, which must see everything that was acknowledged before.
    Read,
}

/// What a client requests of a group.
#[derive(Clone, Debug)]
pub enum GroupAction {
    /// Make these the apps that are directly in the group, and let all apps in it depend on these groups.
    Put {
        /// The apps.
        apps: Vec<Arc<App>>,
        /// The groups.
        dependencies: Vec<GroupId>,
    },
    /// Multiply the instances of all apps.
    Scale(f64),
    /// Return to an earlier version: its position among those that are kept, modulo their number.
    RollBack(usize),
    /// Set whether its apps must have its name as their role.
    EnforceRole(bool),
    /// Remove the group with everything in it.
    Remove,
}

/// A request of a client.
#[derive(Clone, Debug)]
pub struct SimRequest {
    /// Number of the client.
    pub client: usize,
    /// Number of the request, unique for one client.
    pub number: u64,
    /// The requested action.
    pub what: ClientAction,
    /// Whether to override running deployments, and to stop the runs of a removed job.
    pub force: bool,
    /// Highest index that was acknowledged or read before the request was first sent. A read must see at
    /// least this.
    pub floor: u64,
}

/// The response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimReply {
    /// The change is committed.
    Acknowledged,
    /// The state that was read has this index.
    StateAt(u64),
    /// The change was refused and not made.
    Refused,
    /// The change was not made; another master may accept it.
    NotLeader,
    /// The outcome is unknown.
    Unknown,
}

/// A simulated client.
#[derive(Debug)]
pub struct SimClient {
    number: usize,
    masters: Vec<u64>,
    /// What half of its requests are about.
    focus: Range<u32>,
    turn: usize,
    asked: u64,
    waiting: Option<SimRequest>,
    tries: u32,
    /// Whether its requests are those of [`tenants`].
    pub is_tenant: bool,
    /// Whether the client sends no more requests.
    pub done: bool,
}

/// Maximum number of instances of an app: the number of agents in the smallest cluster, so that UNIQUE apps
/// fit.
const INSTANCES_MAX: u32 = 3;
/// Ports that apps ask for by number, outside of the range from which agents choose.
pub const FIXED_PORTS: (u16, u16) = (100, 999);
/// The role of one agent. Apps of the first client may have it, since it is the name of their group.
pub const ROLE: &str = "c0";
/// Some apps and jobs need a device of this kind, of which each machine has enough.
pub const DEVICE_KIND: &str = "fpga";
/// Number of apps of each client, besides [`POD`] and [`PER_AGENT`].
const APPS: usize = 4;
/// Number of jobs of each client.
const JOBS: usize = 3;
/// The name of the app that has persistent volumes, and of the job that has some.
const RESIDENT: &str = "data";
/// The name of the pod of each client.
const POD: &str = "pod";
/// The name of what runs on every agent: an app of some clients, and a pod of the others.
const PER_AGENT: &str = "node";
/// The rack that such an app leaves out, if it has a constraint.
pub const AVOIDED_RACK: &str = "r1";

/// A port that workers of all clients ask for. Each agent has one, so two runs of which each needs most of the agents
/// follow one another.
const WORKER_PORT: u16 = 7_000;

/// Returns a small persistent volume.
fn persistent_volume() -> Value {
    json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}})
}

/// Adds a server and some workers to a job. With `has_volumes` each instance has a persistent volume, and none asks for
/// the port: two workers may have their data on one agent, where the port is free only once.
fn add_roles(document: &mut Value, has_volumes: bool, rng: &mut fastrand::Rng) {
    document["run"]["restart"]["attempts"] = json!(rng.u32(0..2));
    document["run"]["restart"]["scope"] = json!(if rng.bool() { "JOB" } else { "INSTANCE" });
    document["run"]["notice"] = json!({"signal": "SIGUSR1", "seconds": rng.u32(1..3)});
    let instances = rng.u32(2..=INSTANCES_MAX);
    if instances.is_multiple_of(2) {
        document["run"]["restart"]["stopAfterSeconds"] = json!(10);
    }
    let mut workers = json!({"name": "worker", "instances": instances, "completes": rng.bool()});
    workers["devices"] = json!({DEVICE_KIND: 1});
    if has_volumes {
        document["run"]["volumes"] = json!([persistent_volume()]);
    } else if rng.bool() {
        workers["portDefinitions"] = json!([{"port": WORKER_PORT}]);
    }
    if rng.u32(0..4) == 0 {
        let scope = if rng.bool() { "JOB" } else { "INSTANCE" };
        workers["restart"] = json!({"policy": document["run"]["restart"]["policy"], "attempts": rng.u32(0..3), "scope": scope});
    }
    document["roles"] = json!([{"name": "server"}, workers]);
    if instances == 2 && !has_volumes {
        document["framework"] = json!("pytorch");
    }
}

/// The numbers of the actions in `choose_action`. How many an action has is its share.
const ALL_ACTIONS: Range<u32> = 0..172;
/// What half of a client's requests may be about: everything, apps, jobs, or groups. A bug that needs several requests of
/// one kind in a row shows sooner than if every client requested everything alike.
const FOCUSES: [Range<u32>; 4] = [ALL_ACTIONS, 0..106, 106..137, 137..147];

impl SimClient {
    /// Returns a client that knows these masters. `rng` chooses what most of its requests are about.
    pub fn new(number: usize, masters: Vec<u64>, rng: &mut fastrand::Rng) -> Self {
        let focus = FOCUSES[rng.usize(0..FOCUSES.len())].clone();
        Self {
            number,
            masters,
            focus,
            turn: number,
            asked: 0,
            waiting: None,
            tries: 0,
            is_tenant: false,
            done: false,
        }
    }

    /// Returns whether the client waits for a response.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Replaces the list of masters.
    pub fn set_masters(&mut self, masters: Vec<u64>) {
        self.masters = masters;
    }

    /// Sends the next request.
    pub fn send_next(&mut self, bus: &mut EventBus) {
        if self.waiting.is_some() || self.done {
            return;
        }
        self.asked += 1;
        let (what, force) = self.choose_action(bus);
        bus.record(
            Endpoint::Client(self.number),
            format_args!("sends request {} {}", self.asked, ActionText(&what)),
        );
        let floor = bus.checks.min_read_index();
        self.waiting = Some(SimRequest { client: self.number, number: self.asked, what, force, floor });
        self.tries = 0;
        self.send(bus);
    }

    fn send(&mut self, bus: &mut EventBus) {
        let Some(request) = self.waiting.clone() else { return };
        let master = self.masters[self.turn % self.masters.len()];
        if bus.network.passes(Endpoint::Client(self.number), Endpoint::Master(master)) {
            let millis = bus.latency();
            bus.after(millis, SimEvent::Request { master, request: Box::new(request) });
        }
        bus.after(
            RESPONSE_TIMEOUT_MILLIS,
            SimEvent::ClientTimeout { client: self.number, mark: self.asked * 100 + u64::from(self.tries) },
        );
    }

    /// Handles a response. A request that was surely not carried out is sent to the next master.
    pub fn on_reply(&mut self, number: u64, reply: SimReply, bus: &mut EventBus) {
        let Some(floor) =
            self.waiting.as_ref().filter(|request| request.number == number).map(|request| request.floor)
        else {
            return;
        };
        match reply {
            SimReply::NotLeader if self.tries < 20 && !self.done => {
                self.tries += 1;
                self.turn += 1;
                return self.send(bus);
            }
            SimReply::StateAt(index) => {
                bus.stats.reads += 1;
                bus.checks.check_read(bus.now, self.number, floor, index);
            }
            SimReply::Acknowledged => bus.stats.acknowledged += 1,
            SimReply::Refused | SimReply::NotLeader => bus.stats.refused += 1,
            SimReply::Unknown => bus.stats.unknown += 1,
        }
        bus.record(Endpoint::Client(self.number), format_args!("gets reply to {number}: {reply:?}"));
        self.schedule_next(bus);
    }

    /// Gives up a request that has timed out; its outcome is unknown.
    pub fn on_timeout(&mut self, timeout_id: u64, bus: &mut EventBus) {
        if self.waiting.is_none() || timeout_id != self.asked * 100 + u64::from(self.tries) {
            return;
        }
        bus.record(Endpoint::Client(self.number), format_args!("gets no reply to {}", self.asked));
        bus.stats.unknown += 1;
        self.turn += 1;
        self.schedule_next(bus);
    }

    fn schedule_next(&mut self, bus: &mut EventBus) {
        self.waiting = None;
        let millis = if bus.chance(300) { bus.between(1, 50) } else { bus.between(200, 3_000) };
        bus.after(millis, SimEvent::ClientAct(self.number));
    }

    fn app(&self, bus: &mut EventBus) -> AppId {
        let name = match bus.rng.u32(0..8) {
            0 => POD,
            1 => PER_AGENT,
            _ => ["web", "db", "jobs/batch", RESIDENT][bus.rng.usize(0..APPS)],
        };
        AppId::parse(&format!("/c{}/{name}", self.number)).expect("a path")
    }

    fn job(&self, bus: &mut EventBus) -> JobId {
        self.job_id(["train", "backup", RESIDENT][bus.rng.usize(0..JOBS)])
    }

    fn job_id(&self, name: &str) -> JobId {
        JobId::parse(&format!("c{}.{name}", self.number)).expect("a job id")
    }

    fn choose_action(&self, bus: &mut EventBus) -> (ClientAction, bool) {
        let (id, force) = (self.app(bus), bus.chance(600));
        if self.is_tenant {
            return (tenants::choose_action(self.number, &mut bus.rng), force);
        }
        let nth = bus.rng.usize(0..16);
        let focused = if bus.rng.bool() { self.focus.clone() } else { ALL_ACTIONS };
        let what = match bus.rng.u32(focused) {
            0..40 => ClientAction::Put(self.definition(&id, bus)),
            40..46 => {
                let other = self.app(bus);
                let mut apps = vec![self.definition(&id, bus)];
                if other != id {
                    apps.push(self.definition(&other, bus));
                }
                ClientAction::PutMany(apps)
            }
            46..60 => ClientAction::Scale(id, bus.rng.u32(0..=INSTANCES_MAX)),
            60..68 => ClientAction::Restart(id),
            68..76 => ClientAction::Remove(id),
            76..86 => ClientAction::Kill { app: id, nth, wipe: bus.chance(300) },
            86..91 => ClientAction::KillAndScale { app: id, nth },
            91..93 => ClientAction::Cancel,
            93..95 => ClientAction::Revert,
            95..98 => ClientAction::ResetDelay(id),
            98..102 => ClientAction::Retry,
            102..106 => ClientAction::Promote(id),
            106..116 => ClientAction::PutJob(self.job_definition(bus)),
            116..128 => ClientAction::StartRun(self.job(bus)),
            128..131 => ClientAction::StopRun { job: self.job(bus), nth },
            131..137 => ClientAction::RemoveJob(self.job(bus)),
            137..145 => self.group_action(nth, bus),
            145..147 => ClientAction::Group(self.group("c"), GroupAction::Remove),
            147..153 => ClientAction::Schedule { nth, change: scheduling_change(bus) },
            153..156 => ClientAction::ChangeTrust(nth),
            156..160 => ClientAction::ChangeAccess(nth),
            _ => ClientAction::Read,
        };
        (what, force)
    }

    /// Returns the group of the client (`c`), or one in it.
    fn group(&self, name: &str) -> GroupId {
        let own = GroupId::parse(&format!("/c{}", self.number)).expect("a path");
        if name == "c" { own } else { own.join(name).expect("a path") }
    }

    fn group_action(&self, nth: usize, bus: &mut EventBus) -> ClientAction {
        let (group, names): (GroupId, &[&str]) = match bus.rng.u32(0..3) {
            0 => (self.group("jobs"), &["batch"]),
            _ => (self.group("c"), &["web", "db", RESIDENT]),
        };
        let action = match bus.rng.u32(0..8) {
            0..4 => {
                let mut apps = Vec::new();
                for name in names.iter().filter(|_| bus.rng.bool()).collect::<Vec<_>>() {
                    let id = AppId::parse(&format!("{group}/{name}")).expect("a path");
                    apps.push(self.definition(&id, bus));
                }
                // The other group never depends on this one, so there is no cycle.
                let depends = group == self.group("jobs") && bus.rng.bool();
                let dependencies = if depends { vec![self.group("other")] } else { Vec::new() };
                GroupAction::Put { apps, dependencies }
            }
            4 => GroupAction::Scale(f64::from(bus.rng.u32(0..3)) / 2.0),
            5 | 6 => GroupAction::RollBack(nth),
            _ => GroupAction::EnforceRole(bus.rng.bool()),
        };
        ClientAction::Group(group, action)
    }

    /// Returns a random job. One has a schedule, and the others sometimes follow it.
    fn job_definition(&self, bus: &mut EventBus) -> Arc<Job> {
        let (id, backup) = (self.job(bus), self.job_id("backup"));
        let has_volumes = id == self.job_id(RESIDENT);
        let rng = &mut bus.rng;
        let mut document = json!({"id": id, "run": {
            "cpus": f64::from(rng.u32(1..5)) / 10.0,
            "mem": 32 * rng.u32(1..4),
            "disk": 0,
            "cmd": format!("run {}", rng.u32(0..1000)),
            "maxLaunchDelay": rng.u32(1..4),
            "taskKillGracePeriodSeconds": rng.u32(1..4),
            // With NEVER the task of a lost agent may come back for five minutes, longer than a cluster may take to
            // recover.
            "restart": {"policy": "ON_FAILURE", "attempts": rng.u32(0..3)},
        }});
        if rng.u32(0..4) == 0 {
            document["run"]["maxRunSeconds"] = json!(rng.u32(1..5));
        }
        if rng.bool() {
            document["run"]["docker"] = json!({"image": "registry/job:1"});
        }
        if id == backup {
            let policy = if rng.bool() { "ALLOW" } else { "FORBID" };
            let schedule = json!({"id": "minutely", "cron": "* * * * *", "concurrencyPolicy": policy});
            document["schedules"] = json!([schedule]);
        } else if rng.u32(0..3) == 0 {
            document["dependencies"] = json!([{"id": backup}]);
        }
        // Only jobs with roles may have persistent volumes.
        if has_volumes || rng.bool() {
            add_roles(&mut document, has_volumes, rng);
        } else if rng.u32(0..3) == 0 {
            document["array"] = json!({"indexes": format!("1-{}:2", rng.u32(1..6)), "maxParallel": 2});
        }
        Arc::new(spec::job::create(&document).expect("a valid job"))
    }

    /// Returns a random definition of the app with a persistent volume. What is reserved for an instance never changes, nor
    /// whether it has a number.
    fn resident_definition(&self, id: &AppId, bus: &mut EventBus) -> Arc<App> {
        let rng = &mut bus.rng;
        let healthy = f64::from(rng.u32(0..3)) / 2.0;
        let document = json!({
            "id": id.as_str(), "role": format!("c{}", self.number), "cmd": format!("run {}", rng.u32(0..1000)),
            "cpus": 0.1, "mem": 32, "instances": rng.u32(0..=INSTANCES_MAX), "portDefinitions": [],
            "indexed": self.number == 1,
            "backoffSeconds": 1, "maxLaunchDelaySeconds": 4, "taskKillGracePeriodSeconds": rng.u32(1..4),
            "container": {"type": "MESOS", "volumes": [persistent_volume()]},
            "upgradeStrategy": {"minimumHealthCapacity": healthy, "maximumOverCapacity": 0},
        });
        Arc::new(spec::app::create(&document, &Features::default()).expect("a valid definition"))
    }

    /// Returns a random definition that the cluster can always run, whatever else it runs.
    fn definition(&self, id: &AppId, bus: &mut EventBus) -> Arc<App> {
        if id.as_str().ends_with(RESIDENT) {
            return self.resident_definition(id, bus);
        }
        let is_per_agent = id.as_str().ends_with(PER_AGENT);
        if id.as_str().ends_with(POD) || is_per_agent && self.number % 2 == 1 {
            return pod_definition(id, is_per_agent, &mut bus.rng);
        }
        if is_per_agent {
            return per_agent_definition(id, &mut bus.rng);
        }
        let rng = &mut bus.rng;
        let number = rng.u32(0..1000);
        let mut document = json!({
            "id": id.as_str(),
            "cmd": format!("run {number}"),
            "cpus": f64::from(rng.u32(1..5)) / 10.0,
            "mem": 32 * rng.u32(1..4),
            "instances": rng.u32(0..=INSTANCES_MAX),
            "backoffSeconds": 1,
            "maxLaunchDelaySeconds": 4,
            "taskKillGracePeriodSeconds": rng.u32(1..4),
            "portDefinitions": vec![json!({"port": 0, "protocol": "tcp", "name": "p0"}); usize::from(rng.bool())],
        });
        if rng.u32(0..3) == 0 {
            document["upgradeStrategy"] = json!({"minimumHealthCapacity": f64::from(rng.u32(0..3)) / 2.0,
                       "maximumOverCapacity": f64::from(rng.u32(0..3)) / 2.0});
        }
        // Masters of earlier versions refuse these options.
        let has_options = rng.bool();
        let mut release = json!({"minHealthySeconds": rng.u32(0..5), "autoRevert": rng.bool(),
            "canary": rng.u32(0..4).saturating_sub(2), "canarySeconds": rng.u32(1..10)});
        match rng.u32(0..6) {
            0 => {
                document["constraints"] = json!([["hostname", "UNIQUE"]]);
                document["upgradeStrategy"] = json!({"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0});
                if rng.bool() {
                    // Each app has another port, so that it never waits for one of another app.
                    let port = FIXED_PORTS.0 + 100 * self.number as u16 + id.as_str().len() as u16;
                    document["portDefinitions"] = json!([{"port": port, "protocol": "tcp"}]);
                    document["requirePorts"] = json!(true);
                    // Old tasks may have the port on all machines, and canaries start beside them.
                    release["canary"] = json!(0);
                }
            }
            1 => document["constraints"] = json!([["hostname", "MAX_PER", "3"]]),
            2 => document["constraints"] = json!([["rack", "GROUP_BY"]]),
            _ => {}
        }
        if rng.bool() {
            document["taskKillDelaySeconds"] = json!(rng.u32(0..4));
        }
        if rng.u32(0..3) == 0 {
            document["healthChecks"] = json!([{
                "protocol": "COMMAND", "command": {"value": "true"}, "gracePeriodSeconds": 3,
                "intervalSeconds": 2, "timeoutSeconds": 2, "maxConsecutiveFailures": 2
            }]);
        }
        match rng.u32(0..4) {
            0 => {
                document["unreachableStrategy"] =
                    json!({"inactiveAfterSeconds": 5, "expungeAfterSeconds": 12})
            }
            1 => {
                document["unreachableStrategy"] =
                    json!({"inactiveAfterSeconds": 1, "expungeAfterSeconds": 30})
            }
            _ => {}
        }
        if self.number == 0 && rng.bool() {
            document["role"] = json!(ROLE);
            document["acceptedResourceRoles"] = json!(["*", ROLE]);
        }
        if rng.u32(0..4) == 0 {
            document["fetch"] = json!([{"uri": "http://artifacts/app.tar"}]);
        }
        if rng.bool() {
            image(&mut document);
            if document["requirePorts"] == json!(true) {
                share_port(&mut document);
            }
        }
        if number.is_multiple_of(7) {
            // Apps of all groups compete for this host. Masters of any version accept labels.
            document["labels"] = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "shop.example.com"});
        }
        if has_options && number.is_multiple_of(2) {
            document["devices"] = json!({DEVICE_KIND: 1});
        }
        if has_options && number.is_multiple_of(5) {
            document["unreachableStrategy"]["stopAfterSeconds"] = json!(10 + number % 3 * 10);
        }
        if has_options && number % 4 == 1 {
            document["restartTogether"] = json!(true);
        } else if has_options && !document["container"].is_null() {
            document["restartInPlace"] = json!(true);
        }
        let is_indexed = has_options && number.is_multiple_of(3);
        if is_indexed {
            document["indexed"] = json!(true);
            document["upgradeStrategy"] = json!({"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0});
            // Without a strategy the tasks of a machine that was replaced would wait for a person.
            if document["unreachableStrategy"].is_null() {
                document["unreachableStrategy"] =
                    json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0});
            }
        }
        for (option, value) in release.as_object().into_iter().filter(|_| has_options).flatten() {
            document["upgradeStrategy"][option] = value.clone();
        }
        if is_indexed {
            document["upgradeStrategy"]["canary"] = json!(0);
        }
        Arc::new(spec::app::create(&document, &Features::default()).expect("a valid definition"))
    }
}

/// Returns a random `upgradeStrategy` without canaries.
fn upgrade_strategy(rng: &mut fastrand::Rng) -> Value {
    json!({"minimumHealthCapacity": f64::from(rng.u32(0..3)) / 2.0, "maximumOverCapacity": 1,
        "minHealthySeconds": rng.u32(0..5), "autoRevert": rng.bool()})
}

/// Returns a random app that runs on every agent outside of one rack.
fn per_agent_definition(id: &AppId, rng: &mut fastrand::Rng) -> Arc<App> {
    let mut document = json!({
        "id": id.as_str(), "perAgent": true, "cmd": format!("run {}", rng.u32(0..1000)), "cpus": 0.05, "mem": 32,
        "portDefinitions": [], "constraints": [["rack", "UNLIKE", AVOIDED_RACK]], "upgradeStrategy": upgrade_strategy(rng),
        "backoffSeconds": 1, "maxLaunchDelaySeconds": 4, "taskKillGracePeriodSeconds": rng.u32(1..4),
    });
    if rng.bool() {
        image(&mut document);
    }
    Arc::new(spec::app::create(&document, &Features::default()).expect("a valid definition"))
}

/// Returns a random pod of two containers, after up to two init containers.
fn pod_definition(id: &AppId, is_per_agent: bool, rng: &mut fastrand::Rng) -> Arc<App> {
    let (command, init_count) = (format!("run {}", rng.u32(0..1000)), rng.usize(0..3));
    let mut container = |name: &str, command: &str| {
        let mut container = json!({"name": name, "exec": {"command": {"shell": command}},
            "resources": {"cpus": 0.02, "mem": 16}, "lifecycle": {"killGracePeriodSeconds": rng.u32(1..4)}});
        if rng.bool() {
            container["image"] = json!({"kind": "DOCKER", "id": "registry/app:1"});
        }
        container
    };
    let init: Vec<Value> =
        ["migrate", "download"][..init_count].iter().map(|name| container(name, INIT)).collect();
    let containers = [container("web", &command), container("proxy", "run")];
    let mut document = json!({
        "id": id.as_str(), "perAgent": is_per_agent, "initContainers": init, "containers": containers,
        "executorResources": {"cpus": 0.01},
        "scaling": {"kind": "fixed", "instances": rng.u32(0..=INSTANCES_MAX)},
        "scheduling": {
            "upgrade": upgrade_strategy(rng),
            "backoff": {"backoff": 1, "backoffFactor": 1.15, "maxLaunchDelay": 4},
            "unreachableStrategy": {"inactiveAfterSeconds": 5, "expungeAfterSeconds": 12},
        },
    });
    if rng.u32(0..3) == 0 {
        document["containers"][0]["healthCheck"] = json!({
            "exec": {"command": {"shell": "true"}}, "gracePeriodSeconds": 3, "intervalSeconds": 3, "timeoutSeconds": 2,
            "maxConsecutiveFailures": 2, "delaySeconds": 1,
        });
    }
    Arc::new(spec::app::pod::create(&document, &Features::default()).expect("a valid pod"))
}

fn scheduling_change(bus: &mut EventBus) -> SchedulingChange {
    match bus.rng.u32(0..5) {
        0 => SchedulingChange::Cordon,
        1 => SchedulingChange::Drain { timeout_millis: None },
        2 => SchedulingChange::Drain { timeout_millis: Some(bus.between(100, 15_000)) },
        _ => SchedulingChange::Resume,
    }
}

/// Makes the app a Docker container.
fn image(document: &mut Value) {
    document["container"] = json!({"type": "DOCKER", "docker": {"image": "registry/app:1"}});
}

/// Maps the port that the app asks for by number to its container, once for TCP and once for UDP.
fn share_port(document: &mut Value) {
    let port = document["portDefinitions"][0]["port"].take();
    let fields = document.as_object_mut().expect("an object");
    fields.retain(|name, _| !["portDefinitions", "requirePorts"].contains(&name.as_str()));
    let mapping = |protocol: &str| json!({"containerPort": 53, "hostPort": port, "protocol": protocol});
    document["container"]["portMappings"] = json!([mapping("tcp"), mapping("udp")]);
    document["networks"] = json!([{"mode": "container/bridge"}]);
}

struct ActionText<'a>(&'a ClientAction);

impl std::fmt::Display for ActionText<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            ClientAction::Put(app) => write!(f, "put {} x{}", app.id.as_str(), app.instances),
            ClientAction::PutMany(apps) => {
                write!(
                    f,
                    "put {:?}",
                    apps.iter().map(|app| (app.id.as_str(), app.instances)).collect::<Vec<_>>()
                )
            }
            ClientAction::PutJob(job) => write!(f, "put job {}", job.id),
            ClientAction::Group(group, GroupAction::Put { apps, dependencies }) => {
                let apps: Vec<_> = apps.iter().map(|app| (app.id.as_str(), app.instances)).collect();
                write!(f, "put group {group} {apps:?} after {dependencies:?}")
            }
            other => write!(f, "{other:?}"),
        }
    }
}
