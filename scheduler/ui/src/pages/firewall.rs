//! The section of the network's page that says what outsiders reach.

use api::OpenPortInfo;
use maud::{Markup, html};
use serde_json::json;
use views::json::firewall::firewall_status;

use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{ROWS_MAX, TableRow, table};

/// Returns the section.
pub(super) fn section(context: &PageContext<'_>) -> Markup {
    let status = firewall_status(context.state);
    let effect = "Lets a network reach all ports and DNS, or everybody reach the tasks on a port.";
    let command = "clusterctl firewall allow {entry}".to_owned();
    let entry =
        ActionField::new(FieldTarget::Body, FieldInput::Line("203.0.113.0/24"), "entry", "Network or port");
    let allow = Action::new("Allow", effect, "POST", "/v1/firewall/allow".to_owned(), command).with(entry);

    let networks = status.networks.iter().map(|network| {
        let cells = vec![
            html! { "all" },
            html! { "any task, and DNS" },
            html! { (network) },
            html! { "all" },
            removal(context, network),
        ];
        TableRow { key: network.clone(), cells }
    });
    let rows = networks.chain(status.ports.iter().map(|port| port_row(context, port)));
    html! {
        section data-key="firewall" aria-labelledby="firewall" {
            div.row { h2 #firewall { "Open to public addresses" } (allow.render(context.principal)) }
            @if status.enabled {
                (table(&[Text("Port"), Text("Leads to"), Text("From"), Text("Machines"), Text("Change")], rows.take(ROWS_MAX)))
                p.quiet { "Private networks and the cluster's machines reach all ports. " a href="/docs/networking#the-firewall" { "How it works" } }
            } @else {
                p { "All ports stay open until the upgrade is complete." }
            }
        }
    }
}

fn port_row(context: &PageContext<'_>, open: &OpenPortInfo) -> TableRow {
    let cells = vec![
        html! { (open.port) },
        html! { (open.target) },
        html! { "anywhere" },
        html! { @if open.machines.is_empty() { "all" } @else { (open.machines.join(", ")) } },
        html! { @if open.reason == "allowed" { (removal(context, &open.port)) } },
    ];
    TableRow { key: format!("{} {} {}", open.port, open.target, open.reason), cells }
}

fn removal(context: &PageContext<'_>, entry: &str) -> Markup {
    let (url, command) = ("/v1/firewall/remove".to_owned(), format!("clusterctl firewall remove {entry}"));
    let action = Action::new("Remove", format!("Closes {entry} for new connections."), "POST", url, command);
    action.with_body(json!({"entry": entry})).render(context.principal)
}
