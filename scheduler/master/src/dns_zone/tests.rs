//! Tests of the zone as states and events change it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use base::ids::{GroupId, TaskId};
use diagnosis::app_address::shared_names;
use dns::server::ZoneFreshness;
use dns::{SharedZone, Zone};
use serde_json::json;
use spec::job::InstanceIdentity;
use state::testing::fixture;
use state::{AppliedEntry, Command, CommandEntry, Condition, Event, KillReason, MasterInfo, Presence, State};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::context::options::MasterOptions;
use crate::context::{Leadership, MasterContext};
use crate::dns_zone::records::*;

/// A zone that is updated with every change of a state.
struct TestZone {
    state: State,
    zone: Zone,
}

impl TestZone {
    fn new() -> Self {
        Self::with_app(json!({}))
    }

    /// Creates the zone of an app whose two instances have numbers, and run on agents with different addresses.
    fn indexed() -> Self {
        let mut zone = Self::with_app(json!({"indexed": true, "unreachableStrategy": "disabled"}));
        for (index, task) in (0..).zip(zone.tasks()) {
            fixture::update_task(&mut zone.state, &task, |task| {
                task.identity = InstanceIdentity::of_app(&task.app, index, 1).map(Arc::new);
            });
        }
        zone.agent("b", |agent| Arc::make_mut(&mut agent.info).ip = ip(2));
        zone.zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &zone.state);
        zone
    }

    /// Creates the zone of an app with these properties and a task on each of two agents.
    fn with_app(properties: serde_json::Value) -> Self {
        let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
        let app = fixture::add_app(&mut state, fixture::app("/web", properties));
        for agent in ["a", "b"] {
            fixture::add_task(&mut state, &app, &base::ids::AgentId::new(agent), &[]);
        }
        let zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &state);
        Self { state, zone }
    }

    fn tasks(&self) -> Vec<TaskId> {
        self.state.tasks.keys().cloned().collect()
    }

    /// Applies `events` and checks that the updated zone equals a newly built one.
    fn follow(&mut self, events: Vec<Event>) -> bool {
        self.state.index += 1;
        let applied = AppliedEntry { index: self.state.index, previous_index: 0, at: self.state.now, events };
        let changed = update_zone(&mut self.zone, &self.state, &applied);
        if changed {
            assert_eq!(self.zone, build_zone(&Zone::new(dns::ZoneSettings::default()), &self.state));
        }
        changed
    }

    /// Applies a command, and its events to the zone.
    fn apply(&mut self, command: Command) {
        let entry = CommandEntry { at: self.state.now, seed: 1, commands: vec![command] };
        let (_, applied) = self.state.apply(self.state.index + 1, entry);
        assert!(self.follow(applied.events));
    }

    fn set(&mut self, task: &TaskId, condition: Condition) -> bool {
        fixture::update_task(&mut self.state, task, |task| task.condition = condition);
        let task = self.state.tasks[task].clone();
        self.follow(vec![Event::TaskChanged { task, message: String::new() }])
    }

    fn agent(&mut self, name: &str, change: impl FnOnce(&mut state::Agent)) -> Arc<state::Agent> {
        let agent = self.state.agents.get_mut(&base::ids::AgentId::new(name)).unwrap();
        change(Arc::make_mut(agent));
        agent.clone()
    }

    fn addresses(&self, name: &str) -> Vec<IpAddr> {
        let name = dns_name(name);
        let answer = self.zone.lookup(&name, hickory_proto::rr::RecordType::A, 1);
        let mut found: Vec<_> = answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
        found.sort();
        found
    }
}

fn dns_name(name: &str) -> hickory_proto::rr::Name {
    format!("{name}.mesos.").parse().unwrap()
}

fn ip(last: u8) -> IpAddr {
    [127, 0, 0, last].into()
}

/// Returns the ports of the SRV records that a name has, in order.
fn srv_ports(zone: &Zone, name: &str) -> Vec<u16> {
    let answer = zone.lookup(&dns_name(name), hickory_proto::rr::RecordType::SRV, 1);
    let ports = answer.answers.iter().filter_map(|record| match &record.data {
        hickory_proto::rr::RData::SRV(service) => Some(service.port),
        _ => None,
    });
    let mut ports: Vec<u16> = ports.collect();
    ports.sort_unstable();
    ports
}

#[test]
fn a_name_answers_while_its_task_runs() {
    let mut zone = TestZone::new();
    let tasks = zone.tasks();
    zone.agent("b", |agent| Arc::make_mut(&mut agent.info).ip = ip(2));
    zone.zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &zone.state);
    assert_eq!(zone.addresses("web.marathon"), [ip(1), ip(2)]);
    for (condition, found) in [
        (Condition::Killing, 1),
        (Condition::Running, 2),
        (Condition::Unreachable, 1),
        (Condition::UnreachableInactive, 1),
        (Condition::Running, 2),
        (Condition::Staging, 1),
    ] {
        assert!(zone.set(&tasks[0], condition));
        assert_eq!(zone.addresses("web.marathon").len(), found, "{condition:?}");
    }
    let ended = zone.state.tasks.remove(&tasks[1]).unwrap();
    zone.follow(vec![Event::TaskExpunged { task: ended }]);
    assert!(zone.zone.is_empty());
}

#[test]
fn a_shared_name_leaves_out_what_is_not_ready() {
    let check = json!({"protocol": "TCP", "delaySeconds": 15, "gracePeriodSeconds": 300, "timeoutSeconds": 20,
        "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 2});
    let mut zone = TestZone::with_app(json!({"healthChecks": [check]}));
    zone.agent("b", |agent| Arc::make_mut(&mut agent.info).ip = ip(2));
    zone.zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &zone.state);
    assert_eq!(zone.addresses("web.marathon"), [ip(1), ip(2)], "none is ready, so all are named");
    let tasks = zone.tasks();
    for (task, failures, named) in [(1, 0, vec![ip(2)]), (0, 0, vec![ip(1), ip(2)]), (1, 1, vec![ip(1)])] {
        let before = zone.state.tasks[&tasks[task]].clone();
        let health = [state::testing::histories::health(0, failures)];
        fixture::update_task(&mut zone.state, &tasks[task], |task| task.health = health.into());
        let task = zone.state.tasks[&tasks[task]].clone();
        assert!(zone.follow(vec![Event::TaskHealth { task, before }]));
        assert_eq!(zone.addresses("web.marathon"), named);
    }
}

#[test]
fn a_task_whose_agent_is_unknown_has_no_name() {
    let mut zone = TestZone::new();
    assert_eq!(zone.zone.len(), 2);
    zone.state.agents.remove(&base::ids::AgentId::new("b"));
    assert_eq!(build_zone(&Zone::new(dns::ZoneSettings::default()), &zone.state).len(), 1);
}

#[test]
fn names_are_as_old_as_the_last_time_that_the_master_has_caught_up() {
    use ZoneFreshness::{Current, Starting, Unconfirmed};
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let starting = |has_names| Starting { since: start, has_names };
    // The time, when the master has caught up, whether it has names and a leader, and what follows.
    let steps = [
        (1, None, false, false, starting(false)),
        (5, Some(0), true, true, starting(true)),
        (6, Some(6), true, true, Current),
        (7, Some(6), true, false, Unconfirmed(at(6))),
        // It has a leader again, and does not have yet what it has missed.
        (20, Some(6), true, true, Unconfirmed(at(6))),
        (21, Some(21), true, true, Current),
        // It still knows the leader, but its disk hangs.
        (24, Some(21), true, true, Unconfirmed(at(21))),
    ];
    let mut freshness = starting(false);
    for (now, confirmed, has_names, has_leader, expected) in steps {
        freshness = next_freshness(freshness, confirmed.map(at), has_names, has_leader, at(now));
        assert_eq!(freshness, expected, "after {now} s");
    }
}

#[tokio::test]
async fn a_master_that_knows_the_leader_has_old_names_while_it_cannot_catch_up() {
    let (cluster, _receivers) = MasterContext::new(MasterOptions::on_free_ports("m1"));
    let empty = Zone::new(dns::ZoneSettings::default());
    let starting = ZoneFreshness::Starting { since: Instant::now(), has_names: false };
    let (freshness, mut observed) = watch::channel(starting);
    let zone = SharedZone::new(empty.clone());
    let outputs = ZoneOutputs { zone, freshness, versions: watch::Sender::default() };
    // One permit for each time that the master catches up.
    let permits = Arc::new(tokio::sync::Semaphore::new(1));
    let allowed = permits.clone();
    let catch_up = move || {
        let allowed = allowed.clone();
        async move { allowed.acquire().await.unwrap().forget() }
    };
    cluster.set_leadership(Leadership { leader_http: Some("m2:80".to_owned()), ..Leadership::default() });
    tokio::spawn(run(cluster.clone(), outputs, empty, catch_up, CancellationToken::new()));
    assert!(observed.wait_for(|now| *now == ZoneFreshness::Current).await.is_ok());
    assert!(observed.wait_for(|now| matches!(now, ZoneFreshness::Unconfirmed(_))).await.is_ok());
    permits.add_permits(100);
    assert!(observed.wait_for(|now| *now == ZoneFreshness::Current).await.is_ok());
}

#[test]
fn entries_from_before_a_snapshot_bring_no_name_back() {
    let (cluster, _receivers) = MasterContext::new(MasterOptions::on_free_ports("m1"));
    let (mut entries, mut state) = (cluster.subscribe(), TestZone::new().state);
    let task = state.tasks.values().next().unwrap().clone();
    let events = vec![Event::TaskChanged { task: task.clone(), message: String::new() }];
    let applied = AppliedEntry { index: 7, previous_index: 6, at: state.now, events };
    cluster.publish(state.clone(), [applied]);
    // The entry that ends the task is part of the snapshot.
    state.tasks.remove(&task.id);
    state.index = 9;
    cluster.replace_state(state);
    let empty = Zone::new(dns::ZoneSettings::default());
    let mut built = BuiltZone { zone: SharedZone::new(empty.clone()), index: 0 };
    built.rebuild(&empty, &cluster);
    let first = entries.try_recv().ok();
    assert!(first.is_some() && !update_from_waiting(&mut built, &empty, &cluster, first, &mut entries));
    assert_eq!(built.zone.load().len(), 1);
}

#[test]
fn no_query_waits_for_the_names_of_many_tasks() {
    let state = TestZone::new().state;
    let task = state.tasks.values().next().unwrap().clone();
    let ended = |count| vec![Event::TaskExpunged { task: task.clone() }; count];
    assert!(!changes_many_names(&ended(EVENTS_IN_PLACE_MAX)));
    assert!(changes_many_names(&ended(EVENTS_IN_PLACE_MAX + 1)));
    let agent = state.agents.values().next().unwrap().clone();
    assert!(changes_many_names(&[Event::NamesChanged { agent }]));
}

#[test]
fn a_new_agent_address_applies_to_its_tasks() {
    let mut zone = TestZone::new();
    assert_eq!(zone.addresses("web.marathon"), [ip(1)]);
    let moved = zone.agent("b", |agent| Arc::make_mut(&mut agent.info).ip = ip(9));
    assert!(zone.follow(vec![Event::AgentJoined { agent: moved }]));
    assert_eq!(zone.addresses("web.marathon"), [ip(1), ip(9)]);
    assert_eq!(zone.addresses("slave"), [ip(1), ip(9)]);
    let lost = zone.agent("b", |agent| agent.presence = Presence::Lost);
    assert!(zone.follow(vec![Event::AgentLost { agent: lost }]));
    assert_eq!(zone.addresses("slave"), [ip(1)]);
}

#[test]
fn shared_names_leave_out_silent_agents_unless_all_are_silent() {
    let mut zone = TestZone::new();
    zone.agent("b", |agent| Arc::make_mut(&mut agent.info).ip = ip(2));
    zone.zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &zone.state);
    for (agent, withdrawn, named) in [
        ("a", true, vec![ip(2)]),
        ("b", true, vec![ip(1), ip(2)]),
        ("a", false, vec![ip(1)]),
        ("b", false, vec![ip(1), ip(2)]),
    ] {
        let agent = zone.agent(agent, |agent| agent.names_withdrawn = withdrawn);
        assert!(zone.follow(vec![Event::NamesChanged { agent }]));
        assert_eq!(zone.addresses("web.marathon"), named);
        assert_eq!(zone.addresses("slave"), named);
    }
}

#[test]
fn tasks_of_lost_agents_keep_their_names_and_are_in_shared_ones_while_none_is_ready() {
    let mut zone = TestZone::indexed();
    let tasks = zone.tasks();
    let lose = |agent: &str| Command::MarkAgentLost { id: base::ids::AgentId::new(agent) };
    let kill = |task: &TaskId| Command::KillTasks {
        tasks: vec![task.clone()],
        wipe: false,
        reason: KillReason::Requested,
    };
    // A command, and then the addresses of the app and of its instances.
    for (command, shared, instances) in [
        (lose("a"), vec![ip(2)], [vec![ip(1)], vec![ip(2)]]),
        (lose("b"), vec![ip(1), ip(2)], [vec![ip(1)], vec![ip(2)]]),
        (Command::MarkInactive { tasks: tasks.clone() }, vec![ip(1), ip(2)], [vec![ip(1)], vec![ip(2)]]),
        // The agent does not hear of it.
        (kill(&tasks[0]), vec![ip(1), ip(2)], [vec![ip(1)], vec![ip(2)]]),
        (Command::Expunge { tasks: tasks[1..].to_vec() }, vec![ip(1)], [vec![ip(1)], vec![]]),
    ] {
        let text = format!("{command:?}");
        zone.apply(command);
        assert_eq!(zone.addresses("web.marathon"), shared, "{text}");
        let found = [0, 1].map(|index| zone.addresses(&format!("{index}.web.marathon.instance")));
        assert_eq!(found, instances, "{text}");
    }
}

#[test]
fn an_instance_that_was_starting_when_its_agent_was_lost_keeps_its_name() {
    let mut zone = TestZone::indexed();
    let task = zone.tasks().remove(0);
    fixture::update_task(&mut zone.state, &task, |task| task.started_at = None);
    zone.set(&task, Condition::Starting);
    zone.apply(Command::MarkAgentLost { id: base::ids::AgentId::new("a") });
    assert_eq!(zone.addresses("0.web.marathon.instance"), [ip(1)]);
}

/// Agents of all versions give tasks with these ids the same numbers.
#[test]
fn a_container_port_that_the_app_leaves_open_has_an_srv_record() {
    let mapping = json!({"containerPort": 0, "protocol": "tcp", "servicePort": 0, "name": "http"});
    let docker = json!({"image": "x", "forcePullImage": false, "privileged": false});
    let container = json!({"type": "DOCKER", "volumes": [], "docker": docker, "portMappings": [mapping]});
    let networks = json!([{"mode": "container", "name": "n"}]);
    let test =
        TestZone::with_app(json!({"networks": networks, "portDefinitions": null, "container": container}));
    for name in ["_web._tcp.marathon", "_http._web._tcp.marathon"] {
        assert_eq!(srv_ports(&test.zone, name), [45_535, 47_481], "{name}");
    }
    let app = &test.state.apps[&fixture::app_id("/web")].app;
    let found = diagnosis::app_address::address_of(&test.state, app, &dns::ZoneSettings::default());
    let srv_record = Some("_web._tcp.marathon.mesos".to_owned());
    assert_eq!(found, Some(("web.marathon.mesos".to_owned(), srv_record)));
}

/// DNS servers have it, in two mappings or in one.
#[test]
fn one_port_for_tcp_and_udp_has_an_srv_record_for_each() {
    let mapping =
        |protocol: &str| json!({"containerPort": 53, "hostPort": 53, "protocol": protocol, "servicePort": 0});
    let docker = json!({"image": "x", "forcePullImage": false, "privileged": false});
    for (mappings, host_ports) in
        [(json!([mapping("tcp"), mapping("udp")]), &[53, 53][..]), (json!([mapping("udp,tcp")]), &[53])]
    {
        let container = json!({"type": "DOCKER", "volumes": [], "docker": docker, "portMappings": mappings});
        let networks = json!([{"mode": "container/bridge"}]);
        let properties = json!({"networks": networks, "portDefinitions": null, "container": container});
        let mut state = fixture::cluster(&[("a", "")]);
        let app = fixture::add_app(&mut state, fixture::app("/dns", properties));
        fixture::add_task(&mut state, &app, &base::ids::AgentId::new("a"), host_ports);
        let zone = build_zone(&Zone::new(dns::ZoneSettings::default()), &state);
        for name in ["_dns._tcp.marathon", "_dns._udp.marathon"] {
            assert_eq!(srv_ports(&zone, name), [53], "{name} {host_ports:?}");
        }
    }
}

#[test]
fn apps_that_share_a_name_are_found() {
    let mut state = State::default();
    for app in ["/shop/api", "/api-shop", "/api.shop", "/api/shop", "/web"] {
        fixture::add_app(&mut state, fixture::app(app, json!({})));
    }
    let shared_in = |state: &State, group: &str, app: &str| {
        shared_names(state, &[fixture::app_id(app)], &GroupId::parse(group).unwrap(), "mesos")
    };
    let shared = |app: &str| shared_in(&state, "/", app);
    let warning = |other: &str| {
        format!(
            "/shop/api shares the DNS name api-shop.marathon.mesos with {other}, and clients get the tasks of \
             both; api.shop.app.mesos has those of /shop/api alone"
        )
    };
    assert_eq!(shared("/shop/api"), ["/api-shop", "/api.shop"].map(warning));
    assert_eq!((shared("/web").len(), shared("/api/shop").len()), (0, 0));
    assert_eq!(
        shared_in(&state, "/shop", "/shop/api"),
        [warning("an app of another group")],
        "a client learns the id of no app outside of its group"
    );
    let with_dashes = format!("/shop/a{}pi", "-".repeat(70));
    assert_eq!(shared(&with_dashes).len(), 3, "the dashes disappear from its name");
    fixture::add_app(&mut state, fixture::app(&with_dashes, json!({})));
    assert_eq!(shared_in(&state, "/", "/shop/api").len(), 3);
}

#[test]
fn events_that_concern_no_name_do_not_change_the_zone() {
    let mut zone = TestZone::new();
    let before = zone.zone.clone();
    let task = zone.state.tasks.values().next().unwrap().clone();
    assert!(!zone.follow(vec![
        Event::TaskHealth { task: task.clone(), before: task.clone() },
        Event::TaskPlaced { task }
    ]));
    assert_eq!(zone.zone, before);
}

#[test]
fn the_dns_addresses_of_all_masters_are_listed() {
    let at = |text: &str| text.parse::<SocketAddr>().unwrap();
    let mut state = State::default();
    for (id, dns) in [(1, "10.0.0.1:53"), (2, "10.0.0.2:53"), (3, "0.0.0.0:53")] {
        let info = MasterInfo { dns: at(dns), ..state::testing::master_fixture::info("m") };
        let entry = state::MasterEntry { info, ..state::testing::master_fixture::entry(id, "") };
        state.masters.insert(base::ids::MasterId(id), Arc::new(entry));
    }
    let expected = ["0.0.0.0:53", "10.0.0.1:53", "10.0.0.2:53"].map(at);
    assert_eq!(master_dns_addresses(&state, at("0.0.0.0:53")), expected);
}

#[test]
fn the_name_of_the_name_servers_has_the_addresses_at_which_masters_answer_dns() {
    let (http, dns) = ("10.0.0.1:8080".to_owned(), "10.0.1.1:53".parse().unwrap());
    let own = MasterInfo { http, dns, ..state::testing::master_fixture::info("m1") };
    let mut zone = TestZone::new();
    set_masters(&mut zone.zone, &Leadership::default(), &own, &zone.state);
    let found = ["master", "ns1"].map(|name| zone.addresses(name));
    assert_eq!(found, [[10, 0, 0, 1], [10, 0, 1, 1]].map(|ip| vec![IpAddr::from(ip)]));
}

#[test]
fn masters_with_a_known_address_have_names() {
    let at = |name: &str, http: &str, ip: u8| MasterInfo {
        http: http.to_owned(),
        rpc: format!("10.0.0.{ip}:5050").parse().unwrap(),
        ..state::testing::master_fixture::info(name)
    };
    let nowhere = MasterInfo { rpc: "0.0.0.0:5050".parse().unwrap(), ..at("m1", "0.0.0.0:8080", 1) };
    let (one, two, three) =
        (at("m1", "10.0.0.1:8080", 1), at("m2", "m2.example:8080", 2), at("m3", "10.0.0.3:8080", 3));
    let all = vec![one.clone(), two.clone(), three];
    let leads = Leadership { leading: true, ..Leadership::default() };
    let follows =
        |leader: Option<u64>| Leadership { leader: leader.map(base::ids::MasterId), ..Leadership::default() };
    // The masters in the state, the leadership, and the addresses of the names `leader` and `master`. The former cannot be
    // answered while no leader is known.
    for (known, leadership, leaders, masters) in [
        (vec![], follows(None), None, vec![1]),
        (vec![], leads.clone(), Some(vec![1]), vec![1]),
        (vec![nowhere], follows(Some(1)), Some(vec![]), vec![]),
        (all.clone(), follows(None), None, vec![1, 2, 3]),
        (all.clone(), follows(Some(3)), Some(vec![3]), vec![1, 2, 3]),
        (all, follows(Some(2)), Some(vec![2]), vec![1, 2, 3]),
        // The master has just been elected, and its own record is not in the state yet.
        (vec![two], leads, Some(vec![1]), vec![1, 2]),
    ] {
        let mut zone = TestZone::new();
        for (id, info) in (1..).zip(known) {
            let entry = state::MasterEntry { info, ..state::testing::master_fixture::entry(id, "") };
            zone.state.masters.insert(base::ids::MasterId(id), Arc::new(entry));
        }
        set_masters(&mut zone.zone, &leadership, &one, &zone.state);
        let ips =
            |numbers: Vec<u8>| -> Vec<IpAddr> { numbers.into_iter().map(|n| [10, 0, 0, n].into()).collect() };
        let found = (!zone.zone.lacks_leader("leader.mesos")).then(|| zone.addresses("leader"));
        assert_eq!(found, leaders.map(ips), "{leadership:?}");
        assert_eq!(zone.addresses("master"), ips(masters), "{leadership:?}");
    }
}
