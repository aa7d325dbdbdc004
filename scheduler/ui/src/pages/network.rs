//! The page of the cluster network: its machines with their subnets, and the addresses of apps and services.

use api::{NetworkAddressInfo, NetworkMachineInfo, NetworkStatus};
use maud::{Markup, html};

use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{ROWS_MAX, TableRow, badge, empty, list_page, sentence, table};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::segment;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let heading = super::machines::heading("Network");
    let content = match context.network {
        Some(network) if network.enabled => enabled(context, &heading, network),
        Some(_) => {
            let effect = "Sets up the network on every agent that supports it, with an address range that no machine uses.";
            let (url, command) = ("/v1/network/enable".to_owned(), "clusterctl network enable".to_owned());
            let enable = Action::new("Enable", effect, "POST", url, command).main();
            html! {
                (heading.with_tools(enable.render(context.principal)))
                section {
                    (empty("The cluster network is off", html! {
                        "With it, containers reach each other by name on any machine. " a href="/docs/networking#the-cluster-network" { "How it works" }
                    }))
                }
            }
        }
        None => html! { (heading) section { p { "Network status is unavailable without the leader." } } },
    };
    Page::new("Network", "app: agent:", html! { (content) (super::firewall::section(context)) })
}

fn enabled(context: &PageContext<'_>, heading: &Masthead, network: &NetworkStatus) -> Markup {
    let mut machines: Vec<&NetworkMachineInfo> = network.machines.iter().collect();
    machines.sort_by_key(|machine| (machine.problem.is_none(), machine.ready, &machine.host));
    let shown = list_page(&network.addresses, "/ui/network", context.query);
    let state = html! {
        (badge("green", "enabled"))
        span.quiet {
            @if let Some(pool) = &network.pool { (pool) }
            @if let Some(port) = network.port { ", tunnels on UDP port " (port) }
        }
    };
    html! {
        (heading)
        section data-key="machines" aria-labelledby="machines" {
            div.row { h2 #machines { "Cluster network" } (state) }
            @if machines.is_empty() { p { "No agent has joined yet." } } @else {
                @let columns = [Text("Host"), Text("Subnet"), Text("Tunnel"), Text("State")];
                (table(&columns, machines.iter().take(ROWS_MAX).map(|machine| machine_row(machine))))
            }
            @if machines.len() > ROWS_MAX { p { code { "clusterctl network show" } " lists all " (machines.len()) "." } }
        }
        section data-key="addresses" aria-labelledby="addresses" {
            h2 #addresses { "Service addresses" }
            @if network.addresses.is_empty() { p { "No app is on the network yet." } } @else {
                @let columns = [Text("Name"), Text("Address"), Text("Short names"), Text("Ports"), Number("Tasks")];
                (table(&columns, shown.items.iter().map(address_row)))
            }
        }
        (shown.links)
    }
}

fn machine_row(machine: &NetworkMachineInfo) -> TableRow {
    let cells = vec![
        html! { a href={ "/ui/agent/" (segment(&machine.agent)) } { (machine.host) } },
        html! { (machine.subnet.as_deref().unwrap_or("none")) },
        html! { (machine.tunnel.as_deref().unwrap_or("none")) },
        match &machine.problem {
            Some(problem) => html! { (badge("orange", "warning")) " " (sentence(problem)) },
            None if machine.ready => badge("green", "ready"),
            None => badge("blue", "joining"),
        },
    ];
    TableRow { key: machine.agent.clone(), cells }
}

fn address_row(address: &NetworkAddressInfo) -> TableRow {
    let (name, is_app) = (&address.name, address.name.starts_with('/'));
    let cells = vec![
        html! { @if is_app { a href={ "/ui/app" (name) } { (name) } } @else { (name) } },
        html! { (address.address) },
        html! {
            (address.short_names.join(", "))
            @if !address.segments.is_empty() { " (in " (address.segments.join(", ")) ")" }
        },
        html! { @if is_app { "all" } @else { (address.ports.join(", ")) } },
        html! { (address.backend_count) },
    ];
    TableRow { key: name.clone(), cells }
}
