//! The verdict on changes that the control loop carries out.

use diagnosis::measured::visitor_errors::FailingRoutes;
use diagnosis::outcome::{self, Change, Ending, FailureKind, Observed, Patience, Verdict};
use serde_json::{Value, json};
use state::agent_condition::ObservedConditions;
use state::testing::cluster::id;
use state::testing::fixture::app;

use super::*;

/// A client that has made a change, and looks at it now and then.
struct Client {
    change: Change,
    patience: Patience,
    ending: Option<Ending>,
}

impl Client {
    fn deploy(cluster: &mut TestCluster, apps: Vec<App>) -> Self {
        let ids = Vec::from_iter(apps.iter().map(|app| app.id.clone()));
        cluster.events.clear();
        let Outcome::Deployed { version, .. } = cluster.change(apps, |change| change.force = true) else {
            panic!()
        };
        let project =
            cluster.state.project_name("/shop").map(|_| base::ids::GroupId::parse("/shop").unwrap());
        let change = Change { version, apps: ids, removed: Vec::new(), project, is_unknown: false };
        let mut client = Self { change, patience: Patience::default(), ending: None };
        client.look(cluster);
        client
    }

    fn look(&mut self, cluster: &TestCluster) -> outcome::Outcome {
        let entry =
            AppliedEntry { index: 0, previous_index: 0, at: cluster.now, events: cluster.events.clone() };
        self.ending = self.ending.take().or(Ending::find(&[Arc::new(entry)], &self.change));
        let observed = Observed {
            reports: &Default::default(),
            agents: &ObservedConditions::default(),
            failing_routes: &FailingRoutes::new(),
            trials: cluster.memory.visitors.reports(),
            ending: self.ending.as_ref(),
            starting: &BTreeSet::new(),
            unserved: &|_| None,
        };
        outcome::outcome(&cluster.state, &self.change, self.patience, observed, cluster.now)
    }

    /// Returns the final outcome, and the seconds until then.
    fn wait(&mut self, cluster: &mut TestCluster) -> (outcome::Outcome, u64) {
        let began = cluster.now;
        while cluster.now.millis_since(began) < 600_000 {
            cluster.run(500);
            let outcome = self.look(cluster);
            if !outcome.verdict.is_open() {
                return (outcome, cluster.now.millis_since(began) / 1000);
            }
        }
        panic!("it stays open: {:?}", self.look(cluster));
    }
}

fn blame(outcome: &outcome::Outcome) -> (FailureKind, &str) {
    let failure = outcome.verdict.failure().unwrap_or_else(|| panic!("{outcome:?}"));
    (failure.kind, failure.app.as_str())
}

fn running(apps: Vec<App>) -> TestCluster {
    let mut cluster = TestCluster::new(2, 1);
    cluster.failing_commands.insert("crash".to_owned());
    assert_eq!(Client::deploy(&mut cluster, apps).wait(&mut cluster).0.verdict, Verdict::Complete);
    cluster
}

fn with_cmd(path: &str, cmd: &str) -> App {
    app(path, json!({"cmd": cmd}))
}

fn service(name: &str, cmd: &str, strategy: Value) -> App {
    let labels = json!({"com.docker.compose.project": "shop", "com.docker.compose.service": name});
    let mut upgrade = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1});
    upgrade.as_object_mut().unwrap().extend(strategy.as_object().unwrap().clone());
    app(&format!("/shop/{name}"), json!({"cmd": cmd, "labels": labels, "upgradeStrategy": upgrade}))
}

#[test]
fn a_new_app_has_succeeded_only_after_its_watch_and_the_same_definition_again_is_unchanged() {
    let mut cluster = TestCluster::new(1, 1);
    let mut client = Client::deploy(&mut cluster, vec![with_cmd("/a", "good")]);
    assert_eq!(client.look(&cluster).verdict, Verdict::Deploying);
    cluster.run(1000);
    assert_eq!(client.look(&cluster).verdict, Verdict::Watching);

    let (outcome, seconds) = client.wait(&mut cluster);
    assert_eq!((outcome.verdict, seconds), (Verdict::Complete, 4));
    assert_eq!(
        Client::deploy(&mut cluster, vec![with_cmd("/a", "good")]).look(&cluster).verdict,
        Verdict::Unchanged
    );
}

#[test]
fn a_change_right_after_the_end_of_a_deployment_has_not_waited_for_that() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.deploy(vec![with_cmd("/a", "good")]);
    cluster.run(10_000);
    let (at, events) = (cluster.now, cluster.events.clone());
    let last = [Arc::new(AppliedEntry { index: 0, previous_index: 0, at, events })];
    let has_waited = |version| {
        Ending::find(&last, &Change { version, apps: vec![id("/a")], ..Change::default() }).is_some()
    };
    assert_eq!([Timestamp::from_millis(at.millis() - 1), at].map(has_waited), [true, false]);
}

#[test]
fn a_new_app_that_crashes_fails_at_the_limit_or_else_after_ten_seconds() {
    for (failures_max, latest) in [(3, 4), (0, 12)] {
        let mut cluster = running(vec![with_cmd("/a", "good")]);
        let mut client = Client::deploy(&mut cluster, vec![with_cmd("/a", "good"), with_cmd("/b", "crash")]);
        client.patience.failures_max = failures_max;

        let (outcome, seconds) = client.wait(&mut cluster);
        assert_eq!(blame(&outcome), (FailureKind::Unstable, "/b"));
        assert!((latest - 3..=latest).contains(&seconds), "{seconds}");
    }
}

#[test]
fn no_advice_leads_back_to_a_version_that_has_never_worked() {
    let mut cluster = running(vec![with_cmd("/a", "good")]);
    cluster.failing_commands.insert("crash again".to_owned());
    let checked = |cmd| app("/b", json!({"cmd": cmd, "healthChecks": super::convergence::check("TCP")}));
    Client::deploy(&mut cluster, vec![checked("crash")]).wait(&mut cluster);

    let (outcome, _) = Client::deploy(&mut cluster, vec![checked("crash again")]).wait(&mut cluster);
    cluster.run(60_000);
    assert_eq!(outcome.words.next.as_deref(), Some("clusterctl status /b"));
    let problems = super::problems::found(&cluster, false);
    assert!(
        !problems.is_empty() && problems.iter().all(|it| !it.reason.to_string().contains("cancel")),
        "{problems:?}"
    );
}

#[test]
fn the_problem_of_a_crashing_service_names_its_failed_release() {
    let mut cluster = running(vec![with_cmd("/a", "good")]);
    let put = vec![state::PutApp::replacing_current(&cluster.state, service("web", "crash", json!({})))];
    let change = state::GroupDeploy {
        deploy: state::Deploy { put, ..state::Deploy::new(base::ids::DeploymentId(Default::default())) },
        request: state::GroupRequest::Apps,
        address: base::ids::GroupId::root(),
        if_match: None,
        release: Some(Default::default()),
        parts: Default::default(),
    };
    cluster.apply(vec![Command::Group(state::GroupCommand::Deploy(change.into()))]);
    cluster.run(30_000);

    let (app, symptom) = (id("/shop/web"), state::Symptom::Crashes);
    let version = cluster.state.app(&app).unwrap().app.version;
    let failure = state::ReleaseFailure { version, app, symptom, cause: "it exits".into(), at: cluster.now };
    cluster.apply(vec![Command::RecordFailure(failure.into())]);
    let reason = super::problems::found(&cluster, false)[0].reason.to_string();
    assert!(reason.starts_with("release 1 has failed: 0/1 ready"), "{reason}");
}

#[test]
fn a_service_that_only_sets_something_up_is_told_how_it_may_exit() {
    let mut cluster = TestCluster::new(1, 1);
    let (outcome, _) =
        Client::deploy(&mut cluster, vec![service("init", "set up", json!({}))]).wait(&mut cluster);
    let cure = "service init exits with 0; if the service is meant to exit, give it `restart: on-failure`";
    assert_eq!(outcome.words.message, cure);
}

#[test]
fn a_stopped_release_names_the_way_back_and_is_cancelled_by_that() {
    let mut cluster = running(vec![with_cmd("/a", "good"), with_cmd("/b", "good")]);
    let mut client = Client::deploy(&mut cluster, vec![with_cmd("/a", "better"), with_cmd("/b", "crash")]);

    let (outcome, _) = client.wait(&mut cluster);
    assert_eq!(blame(&outcome), (FailureKind::Stopped, "/b"));
    let id = outcome.deployment.unwrap();
    assert_eq!(outcome.words.next, Some(format!("clusterctl deployments cancel {id}")));

    cluster.apply(vec![Command::CancelDeployment { id }]);
    assert_eq!(client.look(&cluster).verdict, Verdict::Cancelled);
}

#[test]
fn an_automatic_rollback_blames_the_same_service_during_it_and_on_a_master_without_its_events() {
    let project = |db: &str, web: &str| {
        vec![service("db", db, json!({})), service("web", web, json!({"autoRevert": true}))]
    };
    let mut cluster = running(project("good", "good"));
    let mut client = Client::deploy(&mut cluster, project("better", "crash"));

    let (outcome, _) = client.wait(&mut cluster);
    assert_eq!(blame(&outcome), (FailureKind::Reverted, "/shop/web"));
    assert!(
        outcome.words.message.starts_with("service web has failed, so the release is rolled back"),
        "{outcome:?}"
    );

    cluster.run(60_000);
    cluster.run(1000);
    client.ending = None;
    assert_eq!(client.look(&cluster).verdict, outcome.verdict);
}

#[test]
fn a_late_question_and_a_groups_token_get_the_rolled_back_change_too() {
    let reverting = |name: &str, cmd: &str| service(name, cmd, json!({"autoRevert": true}));
    let shop = base::ids::GroupId::parse("/shop").unwrap();
    let mut cluster = running(vec![reverting("web", "good")]);
    let mut client = Client::deploy(&mut cluster, vec![reverting("web", "crash")]);
    // So the rollback stays under way for a while.
    cluster.ignoring_kills.insert(id("/shop/web"));

    let mut has_seen_rollback = false;
    for _ in 0..2_000 {
        cluster.run(10);
        if cluster.state.standing_rollbacks().is_empty() {
            continue;
        }
        has_seen_rollback = true;
        let visible = cluster.state.visible_in(&shop);
        let whole = std::mem::replace(&mut cluster.state, visible);
        for path in ["/shop", "/shop/web"] {
            assert_eq!(
                Change::at(&cluster.state, path, None).unwrap().version,
                client.change.version,
                "{path}"
            );
        }
        assert_eq!(blame(&client.look(&cluster)), (FailureKind::Reverted, "/shop/web"));
        cluster.state = whole;
    }
    assert!(has_seen_rollback);

    let next = Client::deploy(&mut cluster, vec![reverting("web", "better")]);
    assert_eq!(Change::at(&cluster.state, "/shop", None).unwrap().version, next.change.version);
}

#[test]
fn a_later_change_leaves_a_complete_one_complete_and_replaces_one_that_runs() {
    let mut cluster = running(vec![with_cmd("/a", "first")]);
    let mut complete = Client::deploy(&mut cluster, vec![with_cmd("/a", "second")]);
    complete.wait(&mut cluster);
    let mut replaced = Client::deploy(&mut cluster, vec![with_cmd("/a", "third")]);
    Client::deploy(&mut cluster, vec![with_cmd("/a", "fourth")]);

    assert_eq!(
        [complete.look(&cluster).verdict, replaced.look(&cluster).verdict],
        [Verdict::Followed, Verdict::Replaced]
    );
    cluster.run(1000);
    cluster.run(1000);
    (complete.ending, replaced.ending) = (None, None);
    assert_eq!(
        [complete.look(&cluster).verdict, replaced.look(&cluster).verdict],
        [Verdict::Followed, Verdict::Replaced]
    );
}

#[test]
fn an_unchanged_app_shares_the_fate_of_the_deployment_that_still_changes_it() {
    for (cmd, is_success) in [("better", true), ("crash", false)] {
        let web = |cmd: &str| vec![service("web", cmd, json!({"autoRevert": true}))];
        let mut cluster = running(web("good"));
        Client::deploy(&mut cluster, web(cmd));
        cluster.now = cluster.now.plus_millis(10);

        let (outcome, _) = Client::deploy(&mut cluster, web(cmd)).wait(&mut cluster);
        assert_eq!(outcome.verdict.is_success(), is_success, "{outcome:?}");
    }
}

#[test]
fn canaries_pause_a_change() {
    let web = |cmd: &str| vec![service("web", cmd, json!({"canary": 1}))];
    let mut cluster = running(web("good"));
    let (outcome, _) = Client::deploy(&mut cluster, web("better")).wait(&mut cluster);
    assert_eq!(outcome.verdict, Verdict::Canaries(id("/shop/web")));
    assert_eq!(outcome.words.next.as_deref(), Some("clusterctl promote /shop/web"));
}

fn routed(cmd: &str, ports: &[&str], to: &str) -> Vec<App> {
    let ports = Value::from_iter(
        ports.iter().map(|name| json!({"port": 0, "protocol": "tcp", "name": name, "labels": {}})),
    );
    vec![app(
        "/web",
        json!({"cmd": cmd, "portDefinitions": ports, "routes": [{"host": "a.example", "port": to}]}),
    )]
}

fn backends(cluster: &TestCluster) -> Vec<std::net::SocketAddr> {
    let table = cluster.state.routing_table(RoutingScope::Declared, &|_| false);
    table.routes[0].backends.iter().map(|backend| backend.address).collect()
}

#[test]
fn a_route_stays_with_its_old_port_while_the_new_one_is_closed() {
    for (new_ports, kind) in
        [(&["http", "wrong"][..], FailureKind::Unserved), (&["wrong"], FailureKind::Stopped)]
    {
        let mut cluster = TestCluster::new(2, 1);
        cluster.closed_ports.insert("wrong".to_owned());
        Client::deploy(&mut cluster, routed("good", &["http", "wrong"], "http")).wait(&mut cluster);
        let before = backends(&cluster);

        let mut client = Client::deploy(&mut cluster, routed("good", new_ports, "wrong"));
        cluster.run(10_000);
        assert_eq!(backends(&cluster), before);
        let (outcome, _) = client.wait(&mut cluster);
        assert_eq!(blame(&outcome), (kind, "/web"));
        assert!(outcome.words.message.contains("nothing listens on the port `wrong`"), "{outcome:?}");
        assert_eq!(backends(&cluster), before);
    }
}

#[test]
fn a_task_that_listens_late_takes_over_then_and_one_that_never_did_is_not_waited_for() {
    let mut cluster = running(routed("good", &["http"], "http"));
    let before = backends(&cluster);
    cluster.closed_ports.insert("http".to_owned());
    let mut client = Client::deploy(&mut cluster, routed("slow", &["http"], "http"));
    cluster.run(120_000);
    assert_eq!((client.look(&cluster).verdict, backends(&cluster)), (Verdict::Deploying, before.clone()));

    cluster.closed_ports.clear();
    let late = cluster.state.tasks.values().find(|task| task.awaited_port().is_some()).unwrap().clone();
    let reports = vec![cluster.report_of(&late, TaskState::Running, true)];
    cluster.apply(vec![Command::Report { agent: late.agent.clone(), complete: false, reports }]);
    assert_eq!(client.wait(&mut cluster).0.verdict, Verdict::Complete);
    assert_ne!(backends(&cluster), before);

    let mut cluster = TestCluster::new(2, 1);
    cluster.closed_ports.insert("http".to_owned());
    for cmd in ["deaf", "still deaf"] {
        let (outcome, _) = Client::deploy(&mut cluster, routed(cmd, &["http"], "http")).wait(&mut cluster);
        assert_eq!(outcome.verdict, Verdict::Complete);
    }
    assert!(cluster.state.unopened_route(cluster.state.app(&id("/web")).unwrap()).is_some());
}

#[test]
fn a_first_deployment_is_no_success_if_a_healthy_app_never_opens_the_port_of_its_route() {
    let mut cluster = TestCluster::new(2, 1);
    cluster.closed_ports.insert("wrong".to_owned());
    let mut apps = routed("good", &["http", "wrong"], "wrong");
    apps[0].health_checks = app("/web", json!({"healthChecks": convergence::check("HTTP")})).health_checks;

    for _ in ["the first time", "unchanged"] {
        let (outcome, _) = Client::deploy(&mut cluster, apps.clone()).wait(&mut cluster);
        assert_eq!(blame(&outcome), (FailureKind::Unserved, "/web"));
        assert!(outcome.words.message.contains("nothing listens on the port `wrong`"), "{outcome:?}");
    }
}
