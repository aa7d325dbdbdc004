//! Tests of feasibility and placement: a table of cases for each requirement. The tests in `properties` check
//! what every plan must meet.

mod busy_ports;
mod coarse_spread;
mod demands;
mod devices;
mod gangs;
mod large;
mod properties;
mod templates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use serde_json::json;
use spec::app::App;
use spec::wire::{AgentInfo, MachineConditions};
use state::agent_condition::{AgentCondition, AgentConditions, NO_CONDITIONS};
use state::feasibility::{AgentView, Allocated, Reason, Requirements};
use state::testing::fixture::*;
use state::{Agent, Placement, Presence, State};

use super::agent_index::AgentLoad;
use super::*;

const NOW: Timestamp = Timestamp::from_millis(5_000);

/// Returns options with the default limit of tasks for each agent, which only the test of the limit reaches.
fn plan_options(policy: PlacementPolicy, seed: u64) -> PlanOptions<'static> {
    PlanOptions {
        policy,
        tasks_per_agent: crate::limits::AGENT_TASKS_MAX,
        conditions: &NO_CONDITIONS,
        failed: &[],
        pre_pulled: &[],
        now: NOW,
        seed,
    }
}

fn planned(state: &State, demands: &[TaskDemand], seed: u64) -> PlacementPlan {
    place(&mut AgentIndex::default(), state, demands, plan_options(PlacementPolicy::default(), seed))
}

fn plan(state: &State, app: &Arc<App>, count: u32, seed: u64) -> PlacementPlan {
    planned(state, &[TaskDemand { app: app.clone(), count }], seed)
}

fn gang(roles: &[TaskDemand]) -> Demand<'_> {
    Demand { needs_all: true, ..Demand::new(DemandKind::Gang, Priority::RUN, roles) }
}

/// Checks a placement as `apply` does, with freshly counted tasks.
fn check(state: &State, app: &App, agent: &Agent, host_ports: &[u16]) -> Result<(), Reason> {
    let counts = state.task_counts_of(app);
    let allocated = Allocated::Given { ports: host_ports, devices: &[] };
    Requirements::of(app).check(agent.view(), &counts, allocated)
}

/// Returns the first reason against one more task of `app` with any ports on an agent that takes `tasks_max`
/// tasks, by checking this agent alone.
fn first_reason(state: &State, app: &App, agent: &Agent, tasks_max: u32) -> Option<Reason> {
    let (requirements, counts) = (Requirements::of(app), state.task_counts_of(app));
    let agent = AgentView { available: AgentLoad::of(agent, tasks_max).available, ..agent.view() };
    requirements.check(agent, &counts, Allocated::Any).err()
}

/// Applies placements one by one, and checks each before.
fn apply_checked(state: &mut State, apps: &BTreeMap<AppId, Arc<App>>, placements: &[Placement]) {
    for placement in placements {
        let app = &apps[&placement.app];
        let agent = state.agents.get(&placement.agent).unwrap().clone();
        assert_eq!(check(state, app, &agent, &placement.host_ports), Ok(()), "{placement:?}");
        add_task(state, app, &placement.agent, &placement.host_ports);
    }
}

/// Returns the number of tasks of a plan on each agent.
fn spread(plan: &PlacementPlan) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for placement in &plan.placements {
        *counts.entry(placement.agent.as_str()).or_default() += 1;
    }
    counts
}

#[test]
fn check_names_the_first_reason() {
    use Reason::*;
    let docker = json!({"type": "DOCKER", "docker":
        {"image": "x", "forcePullImage": false, "privileged": false}, "volumes": []});
    let rows = [
        (json!({}), Ok(())),
        (json!({"cpus": 4}), Ok(())),
        (json!({"cpus": 4.001}), Err(InsufficientCpus)),
        (json!({"mem": 1001}), Err(InsufficientMemory)),
        (json!({"cpus": 5, "mem": 1001}), Err(InsufficientCpus)),
        (json!({"disk": 10_001}), Err(InsufficientDisk)),
        (json!({"gpus": 1}), Err(InsufficientGpus)),
        (json!({"container": docker, "cpus": 5}), Err(UnfulfilledConstraint)),
        (json!({"acceptedResourceRoles": ["public"], "cpus": 5}), Err(UnfulfilledRole)),
        (json!({"acceptedResourceRoles": ["public", "*"]}), Ok(())),
        (json!({"portDefinitions": dynamic_ports(1)}), Err(InsufficientPorts)),
    ];
    let state = cluster(&[("a", "")]);
    let agent = state.agents.values().next().unwrap();
    for (changes, expected) in rows {
        assert_eq!(check(&state, &app("/x", changes.clone()), agent, &[]), expected, "{changes}");
    }
}

#[test]
fn an_agent_with_a_role_takes_only_apps_that_accept_it() {
    let mut state = cluster(&[("private", "")]);
    add_agent(&mut state, AgentInfo { role: "public".to_owned(), ..info("public", "") });
    for (accepted, hosts) in [
        (json!(null), &["private"][..]),
        (json!(["*"]), &["private"]),
        (json!(["public"]), &["public"]),
        (json!(["*", "public"]), &["private", "public"]),
        (json!(["other"]), &[]),
    ] {
        let changes = json!({"acceptedResourceRoles": accepted});
        let takes = |agent: &&Arc<Agent>| check(&state, &app("/x", changes.clone()), agent, &[]).is_ok();
        let takers: Vec<&str> = state.agents.values().filter(takes).map(|agent| agent.id.as_str()).collect();
        assert_eq!(takers, hosts, "{accepted}");
    }
}

#[test]
fn lost_agents_take_nothing_and_hollow_ones_run_everything() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let image = json!({"container": {"type": "DOCKER", "docker":
        {"image": "x", "forcePullImage": false, "privileged": false}, "volumes": []}});
    let mut agents: Vec<_> = state.agents.values().map(|agent| (**agent).clone()).collect();
    agents[0].presence = Presence::Lost;
    Arc::make_mut(&mut agents[1].info).runtimes.hollow = true;
    assert_eq!(check(&state, &app("/x", json!({})), &agents[0], &[]), Err(Reason::AgentMaintenance));
    assert_eq!(check(&state, &app("/x", image), &agents[1], &[]), Ok(()));
    let lost = agents.remove(0);
    state.agents.insert(lost.id.clone(), Arc::new(lost));
    let app = add_app(&mut state, app("/x", json!({})));
    assert_eq!(spread(&plan(&state, &app, 3, 1)), BTreeMap::from([("b", 3)]));
}

#[test]
fn host_ports_must_be_free_distinct_in_range_and_as_requested() {
    let mut state = cluster(&[("a", "")]);
    let other = add_app(&mut state, app("/other", json!({"portDefinitions": dynamic_ports(1)})));
    let id = state.agents.keys().next().unwrap().clone();
    add_task(&mut state, &other, &id, &[31_000]);
    let mixed = json!({"requirePorts": true,
        "portDefinitions": [{"port": 31_001, "protocol": "tcp"}, {"port": 0, "protocol": "tcp"}]});
    let rows: [(&[u16], bool); 8] = [
        (&[31_001, 31_014], true),
        (&[31_001], false),
        (&[31_001, 31_002, 31_003], false),
        (&[31_002, 31_001], false),
        (&[31_001, 31_001], false),
        (&[31_001, 31_000], false),
        (&[31_001, 31_005], false),
        (&[31_001, 80], false),
    ];
    for (ports, right) in rows {
        let expected = if right { Ok(()) } else { Err(Reason::InsufficientPorts) };
        let agent = state.agents.get(&id).unwrap();
        assert_eq!(check(&state, &app("/x", mixed.clone()), agent, ports), expected, "{ports:?}");
    }
}

#[test]
fn dynamic_ports_are_consecutive_from_a_seeded_start_and_wrap_round() {
    let mut state = cluster(&[("a", "")]);
    let app = add_app(&mut state, app("/x", json!({"portDefinitions": dynamic_ports(3), "cpus": 0.01})));
    let every: Vec<u16> = (31_000..=31_004).chain(31_010..=31_014).collect();
    let mut starts = BTreeSet::new();
    for seed in 0..50 {
        let ports = plan(&state, &app, 1, seed).placements.remove(0).host_ports;
        let start = every.iter().position(|port| *port == ports[0]).unwrap();
        let expected: Vec<u16> = every.iter().copied().cycle().skip(start).take(3).collect();
        assert_eq!(ports, expected);
        starts.insert(start);
    }
    assert!(starts.len() > 5, "starts differ by seed: {starts:?}");
    let full = plan(&state, &app, 5, 1);
    assert_eq!(full.placements.len(), 3, "ten ports are enough for three tasks of three");
    assert_eq!(full.failures[0].1.rejects.declined[Reason::InsufficientPorts as usize], 1);
    assert_eq!(full.failures[0].1.sample[0].detail.to_string(), "needs 3 ports, 1 free (--ports)");
}

#[test]
fn fixed_ports_go_once_to_each_agent() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let fixed = json!({"requirePorts": true, "portDefinitions": [{"port": 31_003, "protocol": "tcp"}]});
    let app = add_app(&mut state, app("/x", fixed));
    let plan = plan(&state, &app, 3, 1);
    assert_eq!(spread(&plan), BTreeMap::from([("a", 1), ("b", 1)]));
    assert!(plan.placements.iter().all(|placement| placement.host_ports == [31_003]));
    assert_eq!(plan.failures[0].1.sample[1].detail.to_string(), "port 31003 goes to another new task");
}

#[test]
fn a_port_by_number_may_lie_outside_of_the_range_where_the_agent_allows_it() {
    let mut state = cluster(&[("a", "")]);
    add_agent(&mut state, AgentInfo { fixed_ports: vec![(80, 89), (443, 443)], ..info("b", "") });
    let definitions = |ports: &[u16]| {
        let ports: Vec<_> = ports.iter().map(|port| json!({"port": port, "protocol": "tcp"})).collect();
        json!({"requirePorts": true, "portDefinitions": ports})
    };
    // 80 is not one of the ten ports of agent b, and 31000 is.
    let all_others = json!({"portDefinitions": dynamic_ports(9)});
    let web = add_app(&mut state, app("/web", definitions(&[80, 31_000])));
    let plan_of_two = plan(&state, &web, 2, 1);
    assert_eq!(spread(&plan_of_two), BTreeMap::from([("b", 1)]));
    assert_eq!(plan_of_two.placements[0].host_ports, [80, 31_000]);
    let reasons: Vec<_> = plan_of_two.failures[0].1.sample.iter().map(|it| it.detail.to_string()).collect();
    let outside =
        "port 80 is outside of the agent's ports 31000-31004,31010-31014 (allow it with --fixed-ports 80)";
    let taken = "port 80 goes to another new task, port 31000 goes to another new task";
    assert_eq!(reasons, [outside, taken]);

    add_task(&mut state, &web, &AgentId::new("b"), &[80, 31_000]);
    let others = add_app(&mut state, app("/others", all_others));
    assert_eq!(spread(&plan(&state, &others, 2, 1)), BTreeMap::from([("a", 1), ("b", 1)]));
    let again = plan(&state, &web, 1, 1).failures.remove(0).1;
    let taken = "port 80 is taken by a task of /web, port 31000 is taken by a task of /web";
    assert_eq!(again.sample[0].detail.to_string(), taken);
    let reason = placement_failure_reason(&state, &again).to_string();
    assert_eq!(reason, format!("ports not available on 2 of 2 agents (b: {taken})"), "it names what can end");
    let none = add_app(&mut state, app("/any", definitions(&[90])));
    let outside = plan(&state, &none, 1, 1).failures.remove(0).1;
    assert!(
        outside.sample[1].detail.to_string().contains("31000-31004,31010-31014,80-89,443 "),
        "{outside:?}"
    );
}

#[test]
fn one_port_for_tcp_and_udp_is_one_port() {
    let mut state = cluster(&[("a", "")]);
    let mapping = |port: u16, protocol: &str| json!({"containerPort": 53, "hostPort": port, "protocol": protocol, "servicePort": 0});
    let app_with = |id: &str, mappings: serde_json::Value| {
        let container = json!({"type": "MESOS", "volumes": [], "portMappings": mappings});
        app(id, json!({"networks": [{"mode": "container/bridge"}], "container": container}))
    };
    let both = json!([mapping(31_003, "tcp"), mapping(0, "tcp"), mapping(31_003, "udp")]);
    let dns = add_app(&mut state, app_with("/dns", both));
    let ports = plan(&state, &dns, 1, 1).placements.remove(0).host_ports;
    assert_eq!((ports[0], ports[2]), (31_003, 31_003));
    add_task(&mut state, &dns, &AgentId::new("a"), &ports);
    let others = add_app(&mut state, app("/others", json!({"portDefinitions": dynamic_ports(8)})));
    assert_eq!(plan(&state, &others, 1, 1).placements.len(), 1, "two of ten ports are taken");
    let twice =
        add_app(&mut state, app_with("/twice", json!([mapping(31_004, "udp"), mapping(31_004, "udp")])));
    let failure = plan(&state, &twice, 1, 1).failures.remove(0).1;
    assert_eq!(
        failure.sample[0].detail.to_string(),
        "the app asks for port 31004 twice with the same protocol"
    );
}

/// Compares the agents that accept the first task, for one constraint each.
#[test]
fn constraints_on_attributes_select_agents() {
    let state = cluster(&[("h1", "rack=r1 zone=z1 speed=1.50"), ("h2", "rack=r2 speed=2"), ("h3", "")]);
    let rows = [
        (json!(["rack", "CLUSTER", "r1"]), "h1"),
        (json!(["rack", "LIKE", "r[12]"]), "h1 h2"),
        (json!(["rack", "LIKE", "r"]), ""),
        (json!(["rack", "UNLIKE", "r1"]), "h2 h3"),
        (json!(["rack", "IS", "r2"]), "h2"),
        (json!(["speed", "IS", "1.5"]), "h1"),
        (json!(["speed", "IS", "2.0"]), "h2"),
        (json!(["speed", "LIKE", "1\\.5"]), "h1"),
        (json!(["hostname", "LIKE", "h[13]"]), "h1 h3"),
        (json!(["@hostname", "UNLIKE", "h1"]), "h2 h3"),
        (json!(["@zone", "IS", "z1"]), "h1"),
        (json!(["rack", "UNIQUE"]), "h1 h2"),
        (json!(["rack", "MAX_PER", "0"]), ""),
        (json!(["rack", "LIKE", "("]), ""),
        (json!(["rack", "UNLIKE", "("]), "h3"),
    ];
    for (constraint, expected) in rows {
        let app = app("/x", json!({"constraints": [constraint]}));
        let accepting = state.agents.values().filter(|agent| check(&state, &app, agent, &[]).is_ok());
        let names: Vec<_> = accepting.map(|agent| agent.id.as_str()).collect();
        assert_eq!(names.join(" "), expected, "{constraint}");
    }
}

/// Compares the number of tasks on each agent, for constraints that count tasks.
#[test]
fn constraints_on_task_counts_limit_each_agent() {
    let agents = [("h1", "rack=r1"), ("h2", "rack=r1"), ("h3", "rack=r2"), ("h4", "rack=r3"), ("h5", "")];
    let rows = [
        (json!([["hostname", "UNIQUE"]]), 12, [1, 1, 1, 1, 1]),
        (json!([["rack", "UNIQUE"]]), 12, [1, 0, 1, 1, 0]),
        (json!([["rack", "MAX_PER", "2"]]), 12, [1, 1, 2, 2, 0]),
        (json!([["rack", "GROUP_BY"]]), 12, [2, 2, 4, 4, 0]),
        (json!([["rack", "GROUP_BY", "2"], ["hostname", "LIKE", "h[123]"]]), 12, [3, 3, 6, 0, 0]),
        (json!([["rack", "GROUP_BY", "3"], ["hostname", "UNIQUE"]]), 12, [1, 1, 1, 1, 0]),
        (json!([["rack", "GROUP_BY"], ["hostname", "MAX_PER", "1"]]), 3, [1, 0, 1, 1, 0]),
    ];
    for (constraints, count, expected) in rows {
        for seed in 0..5 {
            let mut state = cluster(&agents);
            let app = add_app(&mut state, app("/x", json!({"constraints": constraints, "instances": count})));
            let plan = plan(&state, &app, count, seed);
            apply_checked(&mut state, &BTreeMap::from([(app.id.clone(), app.clone())]), &plan.placements);
            let spread = spread(&plan);
            let mut counts = agents.map(|(name, _)| spread.get(name).copied().unwrap_or(0));
            if counts[0] < counts[1] {
                counts.swap(0, 1); // the seed decides between the two agents of rack r1
            }
            assert_eq!(counts, expected, "{constraints}");
        }
    }
}

#[test]
fn a_constraint_that_counts_tasks_says_which_ones_are_in_the_way() {
    for (constraint, host, expected) in [
        (json!(["rack", "UNIQUE"]), "h1", "UNIQUE against r1, where the app has a task"),
        (json!(["rack", "MAX_PER", "1"]), "h2", "MAX_PER 1 against r2, where the app has that many tasks"),
        (
            json!(["rack", "GROUP_BY"]),
            "h1",
            "GROUP_BY against r1, where the app has more tasks than elsewhere",
        ),
        (
            json!(["rack", "GROUP_BY", "2"]),
            "h1",
            "GROUP_BY 2 against r1, where the app has its share of tasks",
        ),
        (json!(["rack", "CLUSTER"]), "h3", "CLUSTER against r3, while the app has its tasks elsewhere"),
    ] {
        let mut state = cluster(&[("h1", "rack=r1"), ("h2", "rack=r2"), ("h3", "rack=r3")]);
        let app = add_app(&mut state, app("/x", json!({"constraints": [constraint]})));
        for agent in ["h1", "h1", "h2"] {
            add_task(&mut state, &app, &AgentId::new(agent), &[]);
        }
        let (requirements, counts) = (Requirements::of(&app), state.task_counts_of(&app));
        let agent = &state.agents[&AgentId::new(host)];
        let unmet = requirements.unmet(agent.view(), &counts).map(|unmet| unmet.unmet_text(&agent.info));
        assert_eq!(unmet.collect::<Vec<_>>(), [format!("constraint rack {expected}")]);
    }
}

#[test]
fn group_by_a_number_leaves_the_remainder_to_the_first_groups() {
    let mut state = cluster(&[("h1", "rack=r1"), ("h2", "rack=r2"), ("h3", "rack=r3")]);
    let five = json!({"constraints": [["rack", "GROUP_BY", "2"]], "instances": 5});
    let app = add_app(&mut state, app("/x", five));
    let mut counts: Vec<_> = spread(&plan(&state, &app, 9, 3)).into_values().collect();
    counts.sort_unstable();
    assert_eq!(counts, [2, 3], "two groups of three and two, nothing beyond five, nothing in a third group");
}

#[test]
fn an_agent_of_a_full_group_is_considered_again_later() {
    let mut state = cluster(&[("a", "rack=r1 zone=z1"), ("b", "rack=r2 zone=z1"), ("c", "rack=r1 zone=z2")]);
    let both = json!({"constraints": [["rack", "GROUP_BY"], ["zone", "GROUP_BY"]]});
    let app = add_app(&mut state, app("/x", both));
    for agent in ["a", "a", "b"] {
        add_task(&mut state, &app, &AgentId::new(agent), &[]);
    }
    // Agent c has the fewest tasks in its groups, but rack r1 is ahead of r2 until b has one more.
    assert_eq!(spread(&plan(&state, &app, 2, 1)), BTreeMap::from([("b", 1), ("c", 1)]));
}

#[test]
fn cluster_without_a_value_follows_the_first_task() {
    let mut state = cluster(&[("h1", "rack=r1"), ("h2", "rack=r2"), ("h3", "rack=r2")]);
    let app = add_app(&mut state, app("/x", json!({"constraints": [["rack", "CLUSTER"]]})));
    for seed in 0..8 {
        let plan = plan(&state, &app, 10, seed);
        let racks: BTreeSet<_> = plan.placements.iter().map(|p| p.agent.as_str() == "h1").collect();
        assert_eq!((racks.len(), plan.placements.len()), (1, 10));
    }
    add_task(&mut state, &app, &AgentId::new("h3"), &[]);
    assert!(!spread(&plan(&state, &app, 10, 1)).contains_key("h1"));
}

#[test]
fn only_tasks_of_the_same_or_a_newer_configuration_constrain() {
    let mut state = cluster(&[("h1", "")]);
    let unique = json!({"constraints": [["hostname", "UNIQUE"]]});
    let old = add_app(&mut state, app("/x", unique.clone()));
    add_task(&mut state, &old, &AgentId::new("h1"), &[]);
    let agent = state.agents.values().next().unwrap().clone();
    assert_eq!(check(&state, &old, &agent, &[]), Err(Reason::UnfulfilledConstraint));
    let mut new = app("/x", unique);
    new.version = old.version.plus_seconds(1);
    assert_eq!(check(&state, &new, &agent, &[]), Ok(()));
}

#[test]
fn equal_tasks_spread_and_siblings_keep_apart() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let app = add_app(&mut state, app("/x", json!({})));
    assert_eq!(spread(&plan(&state, &app, 9, 7)), BTreeMap::from([("a", 3), ("b", 3), ("c", 3)]));
    let other = add_app(&mut state, state::testing::fixture::app("/heavy", json!({"cpus": 0.5})));
    add_task(&mut state, &other, &AgentId::new("a"), &[]);
    assert_eq!(spread(&plan(&state, &app, 3, 7)), BTreeMap::from([("a", 1), ("b", 1), ("c", 1)]));
}

/// After a drain, for example. The app has more tasks than are counted for a single new one.
#[test]
fn many_tasks_of_a_large_app_go_to_the_agent_that_has_none() {
    let mut state = State::default();
    for name in ["a", "b", "c"] {
        let mut info = info(name, "");
        (info.capacity.cpus_milli, info.capacity.mem_mib) = (1_000_000, 1_000_000);
        add_agent(&mut state, info);
    }
    let app = add_app(&mut state, app("/x", json!({"cpus": 0.01, "mem": 1, "instances": 2_400})));
    for agent in ["b", "c"].map(AgentId::new) {
        (0..1_050).for_each(|_| drop(add_task(&mut state, &app, &agent, &[])));
    }
    let options = PlanOptions { tasks_per_agent: 5_000, ..plan_options(PlacementPolicy::Spread, 1) };
    let plan = place(&mut AgentIndex::default(), &state, &[TaskDemand { app, count: 300 }], options);
    assert_eq!(spread(&plan), BTreeMap::from([("a", 300)]));
}

#[test]
fn scores_avoid_stranded_resources_and_wasted_gpus() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let mut with_gpu = info("g", "");
    with_gpu.capacity.gpus = 2;
    add_agent(&mut state, with_gpu);
    // On agent a CPU is at 50 % and memory at 10 %, on b it is the other way round.
    let cpus = add_app(&mut state, app("/cpus", json!({"cpus": 2, "mem": 100})));
    let mem = add_app(&mut state, app("/mem", json!({"cpus": 0.4, "mem": 500})));
    add_task(&mut state, &cpus, &AgentId::new("a"), &[]);
    add_task(&mut state, &mem, &AgentId::new("b"), &[]);
    let hungry = add_app(&mut state, app("/x", json!({"cpus": 1, "mem": 10})));
    assert_eq!(spread(&plan(&state, &hungry, 1, 1)), BTreeMap::from([("b", 1)]));
    let wants_gpu = add_app(&mut state, app("/y", json!({"gpus": 1})));
    assert_eq!(spread(&plan(&state, &wants_gpu, 3, 1)), BTreeMap::from([("g", 2)]));
}

#[test]
fn policies_choose_the_least_used_the_fullest_or_the_first_with_room() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 1, "mem": 250})));
    for agent in ["b", "b", "c"] {
        add_task(&mut state, &filler, &AgentId::new(agent), &[]);
    }
    let one = |app: &Arc<App>| [TaskDemand { app: app.clone(), count: 1 }];
    let small = Arc::new(app("/x", json!({"cpus": 1, "mem": 250})));
    let large = Arc::new(app("/y", json!({"cpus": 3, "mem": 750})));
    for (policy, for_small, for_large) in [
        (PlacementPolicy::Spread, "a", "a"),
        (PlacementPolicy::Pack, "b", "c"),
        (PlacementPolicy::First, "a", "a"),
    ] {
        for seed in 0..5 {
            let options = plan_options(policy, seed);
            let goes = |app| {
                place(&mut AgentIndex::default(), &state, &one(app), options).placements.remove(0).agent
            };
            assert_eq!(goes(&small).as_str(), for_small, "{policy:?}");
            assert_eq!(goes(&large).as_str(), for_large, "{policy:?}");
        }
    }
    assert_eq!("pack".parse(), Ok(PlacementPolicy::Pack));
    assert!("best".parse::<PlacementPolicy>().is_err());
}

#[test]
fn packing_puts_a_task_where_it_brings_processors_and_memory_into_balance() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    for (agent, cpus, mem) in [("a", 3.0, 250), ("b", 1.0, 750), ("c", 2.4, 600)] {
        let filler = add_app(&mut state, app(&format!("/on-{agent}"), json!({"cpus": cpus, "mem": mem})));
        add_task(&mut state, &filler, &AgentId::new(agent), &[]);
    }
    let options = plan_options(PlacementPolicy::Pack, 1);
    for (cpus, mem, agent) in [(1.0, 50, "b"), (0.1, 250, "a"), (0.4, 100, "c")] {
        let app = Arc::new(app("/x", json!({"cpus": cpus, "mem": mem})));
        let plan = place(&mut AgentIndex::default(), &state, &[TaskDemand { app, count: 1 }], options);
        assert_eq!(plan.placements[0].agent.as_str(), agent, "{cpus} cpus, {mem} MiB");
    }
}

#[test]
fn gpus_are_packed_with_either_policy_and_the_largest_agents_stay_whole() {
    let mut state = State::default();
    for (name, gpus, cpus) in [("a", 8, 96_000), ("b", 2, 96_000), ("c", 2, 32_000), ("d", 8, 96_000)] {
        let mut info = info(name, "");
        (info.capacity.gpus, info.capacity.cpus_milli) = (gpus, cpus);
        add_agent(&mut state, info);
    }
    let with_gpu = |count| Arc::new(app("/x", json!({"gpus": 1, "instances": count})));
    for policy in [PlacementPolicy::Spread, PlacementPolicy::Pack] {
        let options = plan_options(policy, 1);
        let plan =
            place(&mut AgentIndex::default(), &state, &[TaskDemand { app: with_gpu(9), count: 9 }], options);
        let order: String = plan.placements.iter().map(|placement| placement.agent.as_str()).collect();
        assert!(order.starts_with("ccbb"), "{policy:?}: {order}");
        let counts: BTreeSet<_> = spread(&plan).into_values().collect();
        assert_eq!(counts, BTreeSet::from([2, 5]), "one of the large ones stays whole: {order}");
    }
}

#[test]
fn a_placement_failure_counts_first_reasons_and_explains_all() {
    let mut state = cluster(&[("a", "rack=r1"), ("b", "rack=r2"), ("c", "rack=r1")]);
    let big = json!({"cpus": 3.5, "mem": 600, "constraints": [["rack", "IS", "r1"]]});
    let app = add_app(&mut state, app("/x", big));
    let failure = plan(&state, &app, 5, 1).failures.remove(0).1;
    assert_eq!((failure.placed, failure.rejects.processed, failure.at), (2, 3, NOW));
    assert_eq!(failure.rejects.declined, [0, 1, 0, 0, 2, 0, 0, 0, 0, 0]);
    assert_eq!(failure.sample[0].reasons, [Reason::InsufficientCpus, Reason::InsufficientMemory]);
    assert_eq!(
        failure.sample[0].detail.to_string(),
        "needs 3.5 cpus, 0.5 free; needs 600 MiB memory, 400 free"
    );
    assert_eq!(failure.sample[1].detail.to_string(), "constraint rack IS r1 against r2");

    let mut waiting = QueueReport::new(Timestamp::from_millis(1));
    waiting.add_failure(&failure);
    waiting.add_failure(&failure);
    assert_eq!((waiting.processed, waiting.unused, waiting.launch_attempt.declined[4]), (10, 6, 4));
    assert_eq!((waiting.last_used_at, waiting.last_agents), (Some(NOW), failure.rejects));
}

#[test]
fn tasks_without_resources_stop_at_the_maximum_per_agent() {
    let nothing = json!({"cpus": 0, "mem": 0, "instances": 2_147_483_647});
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let app = add_app(&mut state, app("/x", nothing));
    add_task(&mut state, &app, &AgentId::new("a"), &[]);
    let limited = PlanOptions { tasks_per_agent: 3, ..plan_options(PlacementPolicy::Spread, 1) };
    let demand = [TaskDemand { app: app.clone(), count: app.instances }];
    let plan = place(&mut AgentIndex::default(), &state, &demand, limited);
    assert_eq!(spread(&plan), BTreeMap::from([("a", 2), ("b", 3)]));
    let failure = &plan.failures[0].1;
    assert_eq!(failure.rejects.declined[Reason::AgentMaintenance as usize], 2);
    assert_eq!(
        failure.sample[0].detail.to_string(),
        "the agent has its maximum of 3 tasks (--max-tasks-per-agent)"
    );
    // Masters may be configured with different limits, so `apply` has none.
    let agent = state.agents.values().next().unwrap().clone();
    (0..9).for_each(|_| drop(add_task(&mut state, &app, &agent.id, &[])));
    assert_eq!(check(&state, &app, &state.agents[&agent.id], &[]), Ok(()));

    let mut simulated = info("b", "");
    simulated.runtimes.hollow = true;
    add_agent(&mut state, simulated);
    let demand = [TaskDemand { app, count: 20 }];
    let plan = place(&mut AgentIndex::default(), &state, &demand, limited);
    assert_eq!(spread(&plan), BTreeMap::from([("b", 20)]), "simulated agents have no limit");
}

/// An agent that sends nothing.
fn silent() -> AgentCondition {
    AgentCondition { silent_since: Some(Duration::from_secs(5)), ..AgentCondition::default() }
}

/// An agent whose Docker does not answer.
fn without_docker() -> AgentCondition {
    let docker = Some("Docker does not answer: connection refused".to_owned());
    AgentCondition { machine: MachineConditions { docker, ..Default::default() }, ..Default::default() }
}

fn conditions(of: &[(&str, AgentCondition)]) -> AgentConditions {
    of.iter().map(|(name, condition)| (AgentId::new(*name), Arc::new(condition.clone()))).collect()
}

#[test]
fn nothing_is_placed_where_it_could_not_start_and_the_reason_says_why() {
    let mut state = cluster(&[]);
    for name in ["a", "b", "c"] {
        let mut info = info(name, "");
        info.runtimes.docker = None;
        add_agent(&mut state, info);
    }
    let image = json!({"container": {"type": "DOCKER", "docker":
        {"image": "x", "forcePullImage": false, "privileged": false}, "volumes": []}});
    let apps = [("/x", json!({})), ("/y", image)];
    let apps = apps.map(|(id, document)| add_app(&mut state, app(id, document)));
    let disk = Some("the disk of /data is nearly full: 10 of 1000 MiB available".to_owned());
    let full = AgentCondition {
        machine: MachineConditions { disk, ..Default::default() },
        ..AgentCondition::default()
    };
    let mut index = AgentIndex::default();
    let mut planned = |app: &Arc<App>, of: &[(&str, AgentCondition)]| {
        let (demand, conditions) = ([TaskDemand { app: app.clone(), count: 6 }], conditions(of));
        let options = PlanOptions { conditions: &conditions, ..plan_options(PlacementPolicy::Spread, 1) };
        let plan = place(&mut index, &state, &demand, options);
        let agents: BTreeSet<String> = plan.placements.iter().map(|it| it.agent.to_string()).collect();
        let failure = plan.failures.into_iter().next().map(|(_, failure)| failure);
        (agents.into_iter().collect::<String>(), failure)
    };
    let [command, container] = &apps;
    // An agent that was forgotten meanwhile may still have a condition.
    assert_eq!(planned(command, &[("a", silent()), ("aa", silent()), ("c", full.clone())]).0, "b");
    assert_eq!(planned(container, &[("a", without_docker())]).0, "bc");
    assert_eq!(planned(command, &[("a", without_docker())]).0, "abc");
    let (agents, failure) = planned(container, &[("a", silent()), ("b", without_docker()), ("c", full)]);
    let failure = failure.expect("no agent takes it");
    assert_eq!((agents.as_str(), failure.rejects.declined[Reason::AgentMaintenance as usize]), ("", 3));
    let details: Vec<_> = failure.sample.iter().map(|unfit| unfit.detail.to_string()).collect();
    assert_eq!(
        details,
        [
            "the agent does not answer",
            r#"it reports "Docker does not answer: connection refused""#,
            r#"it reports "the disk of /data is nearly full: 10 of 1000 MiB available""#
        ]
    );
    assert_eq!(planned(container, &[]).0, "abc", "conditions hold for one plan");
}

#[test]
fn agents_that_only_lack_the_runtime_are_counted_beyond_the_sample() {
    let names: Vec<_> = (0..200).map(|n| format!("h{n:03}")).collect();
    let mut state = cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
    let image = json!({"type": "DOCKER", "docker":
        {"image": "x", "forcePullImage": false, "privileged": false}, "volumes": []});
    let constraints = json!([["hostname", "LIKE", "h.*5"]]);
    let app = add_app(&mut state, app("/x", json!({"container": image, "constraints": constraints})));
    let failure = plan(&state, &app, 1, 1).failures.remove(0).1;
    let declined = failure.rejects.declined[Reason::UnfulfilledConstraint as usize];
    assert_eq!((declined, failure.without_runtime), (200, 20));
}

/// Only the numbers of such an agent say what to change.
#[test]
fn each_reason_has_an_example_also_in_a_large_cluster() {
    let names: Vec<_> = (0..200).map(|n| format!("h{n:03}")).collect();
    let mut state = cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
    let large = json!({"cpus": 4.5, "constraints": [["hostname", "LIKE", "h15."]]});
    let app = add_app(&mut state, app("/x", large));
    let failure = plan(&state, &app, 1, 1).failures.remove(0).1;
    let expected = "constraint not met on 190 of 200 agents (h000: constraint hostname LIKE h15. against h000; needs \
                    4.5 cpus, the agent has 4.0), not enough cpus on 10 of 200 agents (h150: needs 4.5 cpus, the agent \
                    has 4.0)";
    assert_eq!(placement_failure_reason(&state, &failure).to_string(), expected);
}

#[test]
fn conditions_are_counted_beyond_the_sample() {
    let names: Vec<_> = (0..200).map(|n| format!("h{n:03}")).collect();
    let mut state = cluster(&names.iter().map(|name| (name.as_str(), "")).collect::<Vec<_>>());
    let app = add_app(&mut state, app("/x", json!({"cpus": 100})));
    let quiet: Vec<_> = names.iter().step_by(2).map(|name| (name.as_str(), silent())).collect();
    let conditions = conditions(&quiet);
    let options = PlanOptions { conditions: &conditions, ..plan_options(PlacementPolicy::Spread, 1) };
    let plan = place(&mut AgentIndex::default(), &state, &[TaskDemand { app, count: 1 }], options);
    let declined = plan.failures[0].1.rejects.declined;
    let count = |reason: Reason| declined[reason as usize];
    assert_eq!((count(Reason::AgentMaintenance), count(Reason::InsufficientCpus)), (100, 100));
}

#[test]
fn an_app_that_waits_for_one_cpu_is_told_what_the_default_is() {
    let mut state = cluster(&[("a", "")]);
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 3.5})));
    add_task(&mut state, &filler, &AgentId::new("a"), &[]);
    for (path, indexed) in [("/x", false), ("/y", true)] {
        let app = add_app(&mut state, app(path, json!({"cpus": 1, "indexed": indexed})));
        let failure = plan(&state, &app, 1, 1).failures.remove(0).1;
        assert_eq!(
            failure.sample[0].detail.to_string(),
            "asks for 1 CPU (which is also the default of `cpus`), 0.5 free"
        );
    }
    let runs = [TaskDemand { app: Arc::new(app("/run", json!({"cpus": 1}))), count: 1 }];
    let demands = [Demand::new(DemandKind::Run, Priority::RUN, &runs)];
    let options = plan_options(PlacementPolicy::default(), 1);
    let plans = place_all(&mut AgentIndex::default(), &state, &demands, &[], options);
    assert_eq!(
        plans[0].failures[0].1.sample[0].detail.to_string(),
        "needs 1.0 cpus, 0.5 free",
        "jobs always name it"
    );
}

#[test]
fn agents_on_which_the_app_has_failed_come_last() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let [x, y] = ["/x", "/y"].map(|id| add_app(&mut state, app(id, json!({"cpus": 3}))));
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 1})));
    add_task(&mut state, &filler, &AgentId::new("c"), &[]);
    let failed = [(x.id.clone(), ["a", "b", "gone"].map(|agent| (AgentId::new(agent), 1)).to_vec())];
    for policy in [PlacementPolicy::Spread, PlacementPolicy::Pack, PlacementPolicy::First] {
        let options = plan_options(policy, 1);
        let planned = |app: &Arc<App>, count, options| {
            let demand = [TaskDemand { app: app.clone(), count }];
            place(&mut AgentIndex::default(), &state, &demand, options)
        };
        let avoiding = PlanOptions { failed: &failed, ..options };
        assert_eq!(spread(&planned(&x, 1, avoiding)), BTreeMap::from([("c", 1)]), "{policy:?}");
        assert_eq!(spread(&planned(&x, 3, avoiding)).len(), 3, "{policy:?}: used when no other is left");
        assert_eq!(planned(&y, 1, avoiding), planned(&y, 1, options), "{policy:?}: not for other apps");
    }
}

#[test]
fn only_the_app_that_comes_back_gets_the_room_that_is_kept_for_it() {
    let mut state = cluster(&[("a", "")]);
    let [new, old] = ["/new", "/old"].map(|id| add_app(&mut state, app(id, json!({"cpus": 3}))));
    let [of_new, of_old] = [&new, &old].map(|app| TaskDemand { app: app.clone(), count: 1 });
    let (agent, amounts) = (AgentId::new("a"), Requirements::of(&old).amounts);
    let (holder, part) = (old.id.clone().into(), ReservedPart::Amounts(amounts));
    let kept = [Reservation { holder, agent, part, against: Priority::SERVICE }];
    let (mut index, options) = (AgentIndex::default(), plan_options(PlacementPolicy::default(), 1));
    for (apps, placed) in [(vec![of_new.clone(), of_old], Some(&old.id)), (vec![of_new.clone()], None)] {
        let demands = [Demand::new(DemandKind::Service, Priority::SERVICE, &apps)];
        let plan = place_all(&mut index, &state, &demands, &kept, options).remove(0);
        assert_eq!(plan.placements.first().map(|placement| &placement.app), placed);
        assert!(plan.failures[0].0 == new.id && plan.failures[0].1.leaves_resources, "{plan:?}");
    }
    let plan = place(&mut index, &state, &[of_new], options);
    assert_eq!(plan.placements.len(), 1, "it is kept for one plan");
}

#[test]
fn tasks_go_where_their_image_is_if_they_fit() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let unique = json!([["hostname", "UNIQUE"]]);
    let x = add_app(&mut state, app("/x", json!({"cpus": 3, "constraints": unique})));
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 1})));
    for agent in ["a", "a", "c"] {
        add_task(&mut state, &filler, &AgentId::new(agent), &[]);
    }
    let pre_pulled = [(x.id.clone(), ["a", "c", "gone"].map(AgentId::new).to_vec())];
    let options = PlanOptions { pre_pulled: &pre_pulled, ..plan_options(PlacementPolicy::Spread, 1) };
    for (count, agents, failures) in [(1, &["c"][..], 0), (2, &["b", "c"], 0), (3, &["b", "c"], 1)] {
        let demand = [TaskDemand { app: x.clone(), count }];
        let plan = place(&mut AgentIndex::default(), &state, &demand, options);
        assert!(spread(&plan).into_keys().eq(agents.iter().copied()), "{plan:?}");
        assert_eq!(plan.failures.len(), failures, "{plan:?}");
    }
}

#[test]
fn a_task_that_goes_where_its_image_is_counts_for_the_constraints_of_the_next_one() {
    let mut state = cluster(&[("a", "rack=r1"), ("b", "rack=r1"), ("c", "rack=r2")]);
    let x = add_app(&mut state, app("/x", json!({"constraints": [["rack", "UNIQUE"]]})));
    let pre_pulled = [(x.id.clone(), ["a", "b"].map(AgentId::new).to_vec())];
    let options = PlanOptions { pre_pulled: &pre_pulled, ..plan_options(PlacementPolicy::Spread, 1) };
    let demand = [TaskDemand { app: x, count: 3 }];
    let plan = place(&mut AgentIndex::default(), &state, &demand, options);
    assert_eq!((spread(&plan), plan.failures.len()), (BTreeMap::from([("a", 1), ("c", 1)]), 1));
}

#[test]
fn the_tasks_of_an_app_do_not_gather_on_the_agent_without_a_failure() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let app = add_app(&mut state, app("/x", json!({"instances": 6})));
    // Agents with recent failures, each with their number in a row; the fewest and the most tasks on an agent.
    let table = [
        (vec![("a", 1), ("b", 1), ("c", 1)], 2, 2),
        (vec![("a", 1)], 2, 2),
        (vec![("a", 1), ("b", 1)], 2, 2),
        (vec![("a", 2)], 1, 3),
        (vec![("a", 3)], 0, 3),
    ];
    for (failures, fewest, most) in table {
        let failures: Vec<_> = failures.iter().map(|(agent, count)| (AgentId::new(*agent), *count)).collect();
        let failed = [(app.id.clone(), failures)];
        for seed in 0..5 {
            let options = PlanOptions { failed: &failed, ..plan_options(PlacementPolicy::Spread, seed) };
            let demand = [TaskDemand { app: app.clone(), count: 6 }];
            let plan = place(&mut AgentIndex::default(), &state, &demand, options);
            let counts = spread(&plan);
            let counts = ["a", "b", "c"].map(|agent| counts.get(agent).copied().unwrap_or_default());
            let range = (counts.into_iter().min(), counts.into_iter().max());
            assert_eq!(range, (Some(fewest), Some(most)), "{failed:?}: {counts:?}");
        }
    }
}

#[test]
fn few_tasks_of_an_app_keep_apart_however_full_the_agents_are() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 3.2, "mem": 100})));
    ["a", "b"].into_iter().for_each(|agent| drop(add_task(&mut state, &filler, &AgentId::new(agent), &[])));
    for (policy, instances, most) in [
        (PlacementPolicy::Spread, 2, 1),
        (PlacementPolicy::Spread, 3, 1),
        (PlacementPolicy::Spread, 6, 2),
        (PlacementPolicy::Pack, 2, 1),
        (PlacementPolicy::Pack, 6, 3),
        (PlacementPolicy::First, 6, 6),
    ] {
        let app = add_app(&mut state, app("/x", json!({"instances": instances})));
        let demand = [TaskDemand { app, count: instances }];
        let plan = place(&mut AgentIndex::default(), &state, &demand, plan_options(policy, 1));
        assert_eq!(spread(&plan).into_values().max(), Some(most), "{policy:?}, {instances} tasks");
    }
}

#[test]
fn new_tasks_do_not_gather_where_the_first_old_ones_have_ended() {
    let mut state = cluster(&[("a", ""), ("b", "")]);
    let old = add_app(&mut state, app("/x", json!({"instances": 2})));
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 1})));
    add_task(&mut state, &filler, &AgentId::new("b"), &[]);
    add_task(&mut state, &old, &AgentId::new("b"), &[]);
    let mut new = app("/x", json!({"instances": 2}));
    new.version = old.version.plus_seconds(1);
    let new = Arc::new(new);
    let entry = Arc::make_mut(state.apps.get_mut(&new.id).unwrap());
    entry.app = new.clone();
    state.recount_app(&new.id);
    add_task(&mut state, &new, &AgentId::new("a"), &[]);
    // Both have one task of the app, and a is less used, but the task on b is about to end.
    assert_eq!(spread(&plan(&state, &new, 1, 1)), BTreeMap::from([("b", 1)]));
}

#[test]
fn apps_that_ask_for_nothing_spread_over_agents() {
    let mut state = cluster(&[("a", ""), ("b", ""), ("c", "")]);
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 0.1, "mem": 0})));
    ["b", "c"].into_iter().for_each(|agent| drop(add_task(&mut state, &filler, &AgentId::new(agent), &[])));
    for count in [90, 900] {
        let demands =
            (0..count).map(|n| add_app(&mut state, app(&format!("/x{n}"), json!({"cpus": 0, "mem": 0}))));
        let demands: Vec<_> = demands.map(|app| TaskDemand { app, count: 1 }).collect();
        let plan = planned(&state, &demands, 1);
        let counts = spread(&plan);
        assert!(counts.values().all(|tasks| *tasks > count / 5), "{counts:?}");
    }
}

#[test]
fn a_missing_runtime_says_so() {
    let mut state = cluster(&[("a", "")]);
    let image = json!({"container": {"type": "DOCKER", "docker":
        {"image": "x", "forcePullImage": false, "privileged": false}, "volumes": []}});
    let app = add_app(&mut state, app("/x", image));
    let failure = plan(&state, &app, 1, 1).failures.remove(0).1;
    assert_eq!(failure.sample[0].detail.to_string(), "no Docker on this agent: no daemon");
}

#[test]
fn a_small_app_in_a_large_cluster_still_finds_the_one_agent_with_room() {
    let names: Vec<_> = (0..1000).map(|n| format!("h{n:04}")).collect();
    let agents: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    let mut state = cluster(&agents);
    let filler = add_app(&mut state, app("/filler", json!({"cpus": 4})));
    for name in names.iter().filter(|name| *name != "h0777") {
        add_task(&mut state, &filler, &AgentId::new(name.as_str()), &[]);
    }
    let app = add_app(&mut state, app("/x", json!({})));
    for seed in 0..5 {
        assert_eq!(spread(&plan(&state, &app, 1, seed)), BTreeMap::from([("h0777", 1)]));
    }
}
