//! Fits a project to the ports and the networks that the cluster has already.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use api::{MasterList, NetworkAddressInfo, NetworkStatus, RouteList};
use client::MasterClient;
use compose::translate::definition::{AppDefinition, Route};
use compose::translate::{Translation, runs_traefik};
use serde_json::json;
use spec::app::Publication;
use spec::app::cluster_network::{DIRECT_PORTS_LABEL, SEGMENTS_LABEL};
use spec::policy::ALL;
use system::shell::quote;

use super::deployed::DeployedProject;
use super::local;
use super::outline::ForwardedPort;

/// The label of an app, before the number of a port in the files, that has the port which it publishes instead.
const MOVED_PORT_LABEL: &str = "gantry.moved-port.";
/// What is added to a privileged port to suggest another.
const UNPRIVILEGED_OFFSET: u16 = 8000;

/// Publishes ports where `moves` or an earlier `up` have put them. Fails if the masters have one of them.
pub(crate) async fn move_ports(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &mut Translation,
    moves: &[(u16, u16)],
) -> anyhow::Result<()> {
    // Each port of the files, where it is published, and whether for TCP.
    let mut published = BTreeSet::new();
    for AppDefinition { routes, labels, .. } in translation.apps.values_mut() {
        for route in routes {
            let Route::Derived(route) = route else { continue };
            let is_tcp = route.tcp_port.is_some();
            let Some(port) = route.tcp_port.as_mut().or(route.udp_port.as_mut()) else { continue };
            let written = *port;
            let label = format!("{MOVED_PORT_LABEL}{written}");
            let earlier = deployed.definitions().find_map(|app| app.labels.get(&label)?.parse().ok());
            let given = moves.iter().rfind(|(from, _)| *from == written).map(|(_, to)| *to);
            *port = given.or(earlier).unwrap_or(written);
            if *port != written {
                super::notes::note(&format!("the port {written} is published as {port}"));
                labels.insert(label, port.to_string());
            }
            published.insert((written, *port, is_tcp));
        }
    }
    for (service, app) in &mut translation.apps {
        if keep_proxied(app, deployed) {
            super::notes::note(&format!(
                "the ports of {service} stay behind the proxy and the machines' firewalls, so it sees no client's address until `down`"
            ));
        }
    }
    for (from, _) in moves {
        ensure!(
            published.iter().any(|(written, ..)| written == from),
            "--move-port: no service publishes {from}"
        );
    }
    if published.is_empty() {
        return Ok(());
    }
    if let Ok(api::AgentList { agents, .. }) = master.get("/v2/agents").await {
        hidden_clients(translation, agents.len()).iter().for_each(|warning| local::warn(warning));
    }
    avoid_masters(master, &published).await
}

/// Returns the warning about public ports that some machine forwards through its proxy.
fn hidden_clients(translation: &Translation, machines: usize) -> Option<String> {
    let is_public =
        |route: &Route| matches!(route, Route::Derived(route) if route.publish == Some(Publication::All));
    let proxied = translation.apps.iter().filter(|(_, app)| {
        let is_direct = app.networks.iter().any(|network| network.labels.contains_key(DIRECT_PORTS_LABEL));
        (machines > 1 || !is_direct) && app.routes.iter().any(is_public)
    });
    let services: Vec<&str> = proxied.map(|(service, _)| service.as_str()).collect();
    (!services.is_empty()).then(|| {
        format!(
            "the ports of {} are open on every machine, and a client that is forwarded appears with a private address of the cluster. \
             A rule such as `allow 10.0.0.0/8` in the service then admits everyone: use `allow` in x-routes, or publish on 127.0.0.1",
            services.join(", ")
        )
    })
}

/// Takes direct ports from an app if one of them passes the proxy now, as all did in 0.4: a firewall may be what keeps it private.
fn keep_proxied(app: &mut AppDefinition, deployed: &DeployedProject) -> bool {
    let wanted = app.routes.iter().filter_map(|route| serde_json::from_value(json!(route)).ok());
    let wanted = Vec::from_iter(wanted.map(|route: ForwardedPort| (route.tcp_port, route.udp_port)));
    let proxied = deployed.definitions().filter(|old| old.network_label(DIRECT_PORTS_LABEL).is_none());
    let mut routes = proxied.flat_map(|old| &old.routes);
    routes.any(|old| old.publish == Some(Publication::All) && wanted.contains(&(old.tcp_port, old.udp_port)))
        && app.networks.iter_mut().any(|network| network.labels.remove(DIRECT_PORTS_LABEL).is_some())
}

async fn avoid_masters(master: &MasterClient, published: &BTreeSet<(u16, u16, bool)>) -> anyhow::Result<()> {
    let port_of = |address: &String| address.rsplit(':').next()?.parse::<u16>().ok();
    let MasterList { masters, .. } = master.get("/v2/masters").await?;
    let is_of_masters = |port, is_tcp| {
        let has = |address: &Option<String>| address.as_ref().and_then(port_of) == Some(port);
        masters.iter().any(|master| has(&master.dns) || is_tcp && (has(&master.http) || has(&master.rpc)))
    };
    let clashes = published.iter().filter(|(_, port, is_tcp)| is_of_masters(*port, *is_tcp));
    let clashes: BTreeMap<u16, u16> = clashes.map(|(written, port, _)| (*written, *port)).collect();
    if clashes.is_empty() {
        return Ok(());
    }
    let RouteList { routes, .. } = master.get("/v1/routes").await?;
    let mut taken: BTreeSet<u16> = routes.iter().filter_map(|route| port_of(&route.url)).collect();
    taken.extend(published.iter().map(|(_, port, _)| port));
    let mut words: Vec<String> =
        std::env::args_os().skip(1).map(|word| quote(&word.to_string_lossy()).to_string()).collect();
    // `deploy` and `run` lack the option.
    if !words.iter().any(|word| word == "up") {
        words = vec!["compose up".to_owned()];
    }
    words.insert(0, "clusterctl".to_owned());
    for (written, port) in &clashes {
        let first = if *port < 1024 { port + UNPRIVILEGED_OFFSET } else { *port };
        let free = (first..=u16::MAX).find(|port| !is_of_masters(*port, true) && taken.insert(*port));
        words.push(format!("--move-port {written}:{}", free.context("no port is free")?));
    }
    bail!(
        "nothing was changed, because the masters listen on port {}, which only their own options, such as --http, move. \
         To publish on another port, run `{}`",
        Vec::from_iter(clashes.values().map(u16::to_string)).join(" and "),
        words.join(" ")
    )
}

/// Leaves routers to the Traefik of another project on their network. The masters do that too, but only while it is deployed.
pub(crate) async fn leave_routers(
    master: &MasterClient,
    group: &str,
    translation: &mut Translation,
) -> anyhow::Result<()> {
    if !translation.apps.values().any(AppDefinition::has_undecided_router) {
        return Ok(());
    }
    let projects = DeployedProject::all(master).await?;
    let others = projects.iter().filter(|other| other.group != group).flat_map(DeployedProject::definitions);
    for proxy in others.filter(|app| runs_traefik(&app.document)) {
        let theirs = proxy.network_label(SEGMENTS_LABEL).unwrap_or_default();
        for (service, app) in translation.apps.iter_mut().filter(|(_, app)| app.has_undecided_router()) {
            let own = app.networks.iter().filter_map(|network| network.labels.get(SEGMENTS_LABEL));
            if own.flat_map(|list| list.split(',')).any(|name| theirs.split(',').any(|other| other == name)) {
                local::warn(&format!("the labels of {service} {}", app.leave_routers_to(&proxy.id)));
            }
        }
    }
    Ok(())
}

/// Says which policies keep a deployed project apart from others on its networks.
pub(crate) async fn report_shared(master: &MasterClient, project: &str, group: &str) {
    if let Ok(NetworkStatus { addresses, .. }) = master.get("/v1/network").await {
        separations(&addresses, project, group).iter().for_each(|warning| local::warn(warning));
    }
}

fn group_of(app: &NetworkAddressInfo) -> &str {
    app.name.match_indices('/').nth(1).map_or("/", |(end, _)| &app.name[..end])
}

fn separations(apps: &[NetworkAddressInfo], project: &str, group: &str) -> Vec<String> {
    let command = |to: &str, from: &str| format!("clusterctl policies set {to} --reachable-from {from}");
    let admits = |app: &NetworkAddressInfo, from| {
        app.reachable_from.iter().any(|allowed| allowed == ALL || allowed == from)
    };
    let (own, others): (Vec<_>, Vec<_>) = apps.iter().partition(|app| group_of(app) == group);
    let segments: BTreeMap<_, _> =
        own.into_iter().flat_map(|app| app.segments.iter().map(move |name| (name, app))).collect();
    let mut warnings = Vec::new();
    for (name, own) in segments {
        let on_it = others.iter().filter(|app| app.segments.contains(name));
        let neighbours: BTreeMap<_, _> = on_it.map(|app| (group_of(app), *app)).collect();
        // A connection in one direction shows that somebody has decided, as for a proxy and the apps behind it.
        if neighbours.iter().any(|(other, app)| admits(own, *other) || admits(app, group)) {
            continue;
        }
        warnings.extend(neighbours.keys().map(|other| {
            let commands = [command(group, other), command(other, group)].join(" && ");
            format!("{other} is on the network {name} too, but groups are kept apart. An administrator connects them with `{commands}`")
        }));
        // The token of a group does not see the others.
        if neighbours.is_empty() && own.reachable_from.is_empty() && !name.starts_with(&format!("{project}_"))
        {
            warnings.push(format!(
                "another project on the network {name} reaches this one only after `{}`",
                command(group, "/OTHER")
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use spec::app::RouteDefinition;

    use super::*;

    #[test]
    fn a_public_port_that_hides_the_addresses_of_clients_causes_a_warning() {
        let direct = json!([{"mode": "container", "labels": {DIRECT_PORTS_LABEL: "true"}}]);
        for (publish, networks, machines, warns) in [
            (Publication::All, &direct, 2, true),
            (Publication::All, &direct, 1, false),
            (Publication::All, &json!([]), 1, true),
            (Publication::Loopback, &direct, 2, false),
        ] {
            let route =
                RouteDefinition { tcp_port: Some(80), publish: Some(publish), ..RouteDefinition::default() };
            let networks = serde_json::from_value(networks.clone()).unwrap();
            let app = AppDefinition {
                routes: vec![Route::Derived(route.into())],
                networks,
                ..AppDefinition::default()
            };
            let translation =
                Translation { apps: [("web".to_owned(), app)].into(), ..Translation::default() };
            assert_eq!(hidden_clients(&translation, machines).is_some(), warns, "{publish:?} on {machines}");
        }
    }
}
