//! Where other tasks reach an app, as people are told: its name in DNS, the port, and the SRV record. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use spec::app::cluster_network::{SERVICE_DOMAIN, top_level_group};
use spec::app::{App, HostPort, Protocol};
use spec::dns::names::MARATHON;
use spec::dns::{self, ZonePort};
use spec::task::task_ports::task_ports;
use state::{AddressName, Condition, State, Task};

/// Returns the tasks to which the name of an app leads: those that run or, if there is none, those that may run on lost agents.
fn named_tasks<'s>(state: &'s State, app: &App) -> impl Iterator<Item = &'s Arc<Task>> {
    let is_any_running = state.tasks_of(&app.id).any(|task| task.condition == Condition::Running);
    state.tasks_of(&app.id).filter(move |task| match is_any_running {
        true => task.condition == Condition::Running,
        false => task.is_unreachable() && task.started_at.is_some(),
    })
}

/// Returns where other tasks reach an app: `web.marathon.mesos:31005`, without the port if its tasks have different ones. If new
/// tasks get other ports, also the SRV record that has these. While another app has the same name, both are those that only this
/// app has: `web.app.mesos:31005`. So `state` has to contain all apps, also those that the client may not see. `None` if DNS has
/// no task with a port, or if no program seems to listen there ([`App::has_unused_port`]).
pub fn address_of(
    state: &State,
    app: &App,
    settings: &dns::ZoneSettings,
) -> Option<(String, Option<String>)> {
    if app.has_unused_port() {
        return None;
    }
    let first_port = |task: &Arc<Task>| zone_ports(task).into_iter().next();
    let mut ports = named_tasks(state, app).filter_map(first_port);
    let ZonePort { number, protocol, .. } = ports.next()?;
    let domain = &settings.domain;
    let is_shared = !state.apps_with_one_name(std::slice::from_ref(&app.id)).is_empty();
    let (host, below) = match unique_host(&app.id, domain).filter(|_| is_shared) {
        Some(unique) => (unique, format!("app.{domain}")),
        None => (dns::names::host_names(&app.id).next()?, format!("{MARATHON}.{domain}")),
    };
    let is_same = ports.all(|port| port.number == number);
    let address = if is_same { format!("{host}.{below}:{number}") } else { format!("{host}.{below}") };
    let is_dynamic = app.ports().first().is_some_and(|port| match port.host {
        HostPort::None => port.container_port == Some(0),
        HostPort::Dynamic => true,
        HostPort::Fixed(_) => false,
    });
    let srv_record = is_dynamic.then(|| {
        let protocol = if protocol == dns::SrvProtocol::Tcp { "_tcp" } else { "_udp" };
        format!("{}.{protocol}.{below}", dns::names::service_label(&host))
    });
    Some((address, srv_record))
}

/// Returns where the program of an app has to listen so that [`address_of`] leads to it: `$PORT0`, a pod's `$ENDPOINT_NAME`, or a
/// port by number. `None` if a health check has shown that the program listens there. While the app changes, the port is that of a
/// task that DNS has, like the address.
pub fn assumed_port(state: &State, app: &App) -> Option<String> {
    let app = named_tasks(state, app).next().map_or(app, |task| &*task.app);
    let is_checked = app.health_checks.iter().any(|check| check.port_index == Some(0));
    if is_checked && state.tasks_of(&app.id).any(|task| task.health_verdict() == Some(true)) {
        return None;
    }
    let port = app.ports().into_iter().next()?;
    Some(match (port.container_port, port.host) {
        (Some(number @ 1..), _) | (_, HostPort::Fixed(number @ 1..)) => format!("port {number}"),
        _ => match port.name.filter(|_| app.is_pod()) {
            Some(name) => format!("$ENDPOINT_{}", spec::app::pod::endpoint_in_variables(name)),
            None => "$PORT0".to_owned(),
        },
    })
}

/// Says how other tasks reach an app, in one or two short sentences for `clusterctl` and the web UI. The last arguments are what
/// [`address_of`] and [`assumed_port`] have returned. Parts between backticks are code or pages of the documentation.
pub fn address_notes(
    app: &App,
    address: &str,
    srv_record: Option<&str>,
    assumed_port: Option<&str>,
) -> Vec<String> {
    let callers = match app.cluster_network() {
        Some(_) => {
            format!("Tasks of {}, and of the groups that its policy admits,", top_level_group(&app.id))
        }
        None => "Other tasks".to_owned(),
    };
    let ports = if address.contains(':') { "" } else { ", each task at its own port" };
    let condition = assumed_port.map_or_else(String::new, |port| format!(" if it listens on `{port}`"));
    let reached = format!("{callers} reach it at `{address}`{ports}{condition}.");
    let changes = srv_record
        .map(|record| format!("Ports change: see `{record}` (SRV) and `/docs/networking#which-port`."));
    std::iter::once(reached).chain(changes).collect()
}

/// Says how other tasks reach an app on the cluster network and at its service addresses, like [`address_notes`].
pub fn network_notes(state: &State, app: &App) -> Vec<String> {
    let has =
        |name: AddressName| state.network.as_ref().is_some_and(|it| it.address_for(&app.id, &name).is_some());
    let short = has(AddressName::App(app.id.clone())).then(|| {
        let (group, names) = (top_level_group(&app.id), app.short_names().join("`, `"));
        format!("On the cluster network, containers of {group} reach it at `{names}`, on any port.")
    });
    let services =
        app.service_labels().into_iter().filter(|label| has(AddressName::Service(label.name.clone())));
    let services =
        services.map(|it| format!("It has the service address `{}.{SERVICE_DOMAIN}:{}`.", it.name, it.port));
    short.into_iter().chain(services).collect()
}

/// Returns the name of an app below `app.<domain>`, which no other app has. `None` if that of its SRV records would be too long.
pub(crate) fn unique_host(app: &AppId, domain: &str) -> Option<String> {
    let host = dns::names::unique_name(app);
    (format!("_{host}._tcp.app.{domain}").len() <= dns::names::NAME_BYTES_MAX).then_some(host)
}

/// Returns a warning for each app in `apps` and each other app whose tasks have the same DNS name. The warning says which name
/// the app does not share. It does not name apps outside of `token_group`, which the client may not see.
pub fn shared_names(state: &State, apps: &[AppId], token_group: &GroupId, domain: &str) -> Vec<String> {
    let warning = |(name, app, other): (String, &AppId, &AppId)| {
        let is_visible = token_group.contains(other.as_str());
        let other = if is_visible { other.as_str() } else { "an app of another group" };
        let alone = unique_host(app, domain)
            .map(|unique| format!("; {unique}.app.{domain} has those of {app} alone"))
            .unwrap_or_default();
        format!(
            "{app} shares the DNS name {name}.{MARATHON}.{domain} with {other}, and clients get the tasks of \
             both{alone}"
        )
    };
    let warnings: BTreeSet<String> = state.apps_with_one_name(apps).into_iter().map(warning).collect();
    warnings.into_iter().collect()
}

/// Returns one entry for each declared port and protocol, with the number that the task publishes.
pub fn zone_ports(task: &Task) -> Vec<ZonePort> {
    let mut ports = task_ports(&task.id, &task.app, &task.host_ports);
    ports.retain(|port| !port.lacks_host_port());
    let mut records = Vec::new();
    for port in ports {
        for &protocol in dns_protocols(port.declared.protocol) {
            let name = port.declared.name.map(str::to_owned);
            records.push(ZonePort { number: port.published, protocol, name });
        }
    }
    records
}

fn dns_protocols(protocol: Protocol) -> &'static [dns::SrvProtocol] {
    match protocol {
        Protocol::Tcp => &[dns::SrvProtocol::Tcp],
        Protocol::Udp => &[dns::SrvProtocol::Udp],
        Protocol::UdpTcp => &[dns::SrvProtocol::Udp, dns::SrvProtocol::Tcp],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn an_app_is_reached_by_its_name_and_the_port_that_all_tasks_have() {
        let port = json!([{"port": 8080, "protocol": "tcp"}]);
        let [fixed, dynamic] =
            [true, false].map(|fixed| json!({"portDefinitions": port, "requirePorts": fixed}));
        let undeclared = json!([{"name": "default", "port": 10_000, "protocol": "tcp"}]);
        let unused = json!({"portDefinitions": undeclared});
        let used = json!({"portDefinitions": undeclared, "cmd": "serve $PORT0"});
        let srv_record = Some("_api-shop._tcp.marathon.mesos".to_owned());
        for (properties, ports, expected) in [
            (&fixed, &[8080, 8080][..], Some(("api-shop.marathon.mesos:8080", None))),
            (&dynamic, &[31_005], Some(("api-shop.marathon.mesos:31005", srv_record.clone()))),
            (&used, &[31_005], Some(("api-shop.marathon.mesos:31005", srv_record.clone()))),
            (&unused, &[31_005], None),
            (&dynamic, &[31_005, 31_007], Some(("api-shop.marathon.mesos", srv_record))),
            (&dynamic, &[], None),
        ] {
            let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
            let app = fixture::add_app(&mut state, fixture::app("/shop/api", properties.clone()));
            for (agent, port) in ["a", "b"].into_iter().zip(ports) {
                fixture::add_task(&mut state, &app, &base::ids::AgentId::new(agent), &[*port]);
            }
            let found = address_of(&state, &app, &dns::ZoneSettings::default());
            let expected = expected.map(|(address, srv_record)| (address.to_owned(), srv_record));
            assert_eq!(found, expected, "{ports:?}");
        }
    }

    /// Clients would get the tasks of both otherwise.
    #[test]
    fn apps_that_share_a_name_are_reached_by_those_that_only_they_have() {
        let mut state = fixture::cluster(&[("a", "")]);
        let port = json!([{"port": 8080, "protocol": "tcp"}]);
        let apps = ["/u/x.y", "/u/y/x"].map(|id| {
            let app = fixture::add_app(&mut state, fixture::app(id, json!({"portDefinitions": port})));
            fixture::add_task(&mut state, &app, &base::ids::AgentId::new("a"), &[31_005]);
            app
        });
        for (app, name) in apps.iter().zip(["x--y.u", "x.y.u"]) {
            let found = address_of(&state, app, &dns::ZoneSettings::default());
            let expected = (format!("{name}.app.mesos:31005"), Some(format!("_{name}._tcp.app.mesos")));
            assert_eq!(found, Some(expected));
        }
    }

    /// DNS has the address, too.
    #[test]
    fn an_app_whose_tasks_are_all_on_lost_agents_keeps_its_address() {
        let mut state = fixture::cluster(&[("a", ""), ("b", "")]);
        let port = json!([{"port": 8080, "protocol": "tcp"}]);
        let app = fixture::add_app(&mut state, fixture::app("/web", json!({"portDefinitions": port})));
        for (agent, port) in [("a", 31_005), ("b", 31_007)] {
            fixture::add_task(&mut state, &app, &base::ids::AgentId::new(agent), &[port]);
        }
        let tasks: Vec<_> = state.tasks_of(&app.id).map(|task| task.id.clone()).collect();
        for (lost, expected) in tasks.iter().zip(["web.marathon.mesos:31007", "web.marathon.mesos"]) {
            fixture::update_task(&mut state, lost, |task| task.condition = Condition::Unreachable);
            let found = address_of(&state, &app, &dns::ZoneSettings::default());
            assert_eq!(found.map(|(address, _)| address).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_program_is_assumed_to_listen_until_a_health_check_has_shown_it() {
        let check = json!({"protocol": "TCP", "portIndex": 0, "delaySeconds": 15, "gracePeriodSeconds": 300,
            "timeoutSeconds": 20, "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 2});
        let port = json!([{"port": 8080, "protocol": "tcp"}]);
        for (fixed, checks, failures, expected) in [
            (false, json!([]), 0, Some("$PORT0")),
            (true, json!([]), 0, Some("port 8080")),
            (false, json!([check]), 1, Some("$PORT0")),
            (false, json!([check]), 0, None),
        ] {
            let mut state = fixture::cluster(&[("a", "")]);
            let fields = json!({"portDefinitions": port, "requirePorts": fixed, "healthChecks": checks});
            let app = fixture::add_app(&mut state, fixture::app("/web", fields));
            let task = fixture::add_task(&mut state, &app, &base::ids::AgentId::new("a"), &[8080]);
            let health = [state::testing::histories::health(0, failures)];
            fixture::update_task(&mut state, &task, |task| task.health = health.into());
            assert_eq!(assumed_port(&state, &app).as_deref(), expected, "{fixed} {checks} {failures}");
            let next = fixture::app("/web", json!({"portDefinitions": port, "requirePorts": !fixed}));
            assert_eq!(assumed_port(&state, &next).as_deref(), expected, "the old task has the address");
        }
    }

    #[test]
    fn a_pod_is_told_the_variable_of_its_endpoint() {
        let pod = fixture::pod("/pod", json!({}));
        assert_eq!(assumed_port(&State::default(), &pod).as_deref(), Some("$ENDPOINT_HTTP"));
    }

    /// They are the first lines of the status of each app, also of one that is well.
    #[test]
    fn one_or_two_short_lines_say_how_an_app_is_reached() {
        let srv_record = "_web._tcp.marathon.mesos";
        let changes = "Ports change: see `_web._tcp.marathon.mesos` (SRV) and `/docs/networking#which-port`.";
        for (address, is_dynamic, port, expected) in [
            ("web:8080", false, None, "Other tasks reach it at `web:8080`."),
            (
                "web:31005",
                true,
                Some("$PORT0"),
                "Other tasks reach it at `web:31005` if it listens on `$PORT0`.",
            ),
            ("web", true, None, "Other tasks reach it at `web`, each task at its own port."),
        ] {
            let notes = address_notes(
                &state::testing::fixture::app("/web", serde_json::json!({})),
                address,
                is_dynamic.then_some(srv_record),
                port,
            );
            let expected = if is_dynamic { vec![expected, changes] } else { vec![expected] };
            assert_eq!(notes, expected);
        }
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/networking.md");
        assert!(std::fs::read_to_string(page).unwrap().contains("\n### Which port\n"));
    }
}
