//! The page of the masters: who leads, who votes, and how far each is.

use diagnosis::measured::master_status::{self, MasterStatus};
use maud::html;

use crate::context::PageContext;
use crate::parts::action::{Action, actions};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableColumn, TableRow, badge, memory_of_bytes, table};
use crate::parts::layout::Page;
use crate::route::segment;

/// The columns of the list.
const COLUMNS: [TableColumn; 7] = [
    Text("Name"),
    Text("Role"),
    Text("State"),
    Text("Disk"),
    Text("Addresses"),
    Text("Version"),
    Text("Actions"),
];

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let mut masters: Vec<&MasterStatus> = context.masters.unwrap_or_default().iter().collect();
    masters.sort_by_key(|master| master.name());
    let content = html! {
        (super::machines::heading("Masters"))
        section data-key="masters" {
            @if context.masters.is_some() {
                (table(&COLUMNS, masters.into_iter().map(|master| row(context, master))))
            } @else {
                p { "This master does not know the others yet. Try again in a moment." }
            }
        }
        p.quiet data-key="index" { "Log index: " (context.state.index) }
        p.command data-key="backup" { "Back up the cluster state: " code { "clusterctl masters backup cluster.gantry" } }
    };
    Page::new("Masters", "master:", content)
}

fn row(context: &PageContext<'_>, master: &MasterStatus) -> TableRow {
    let info = master.info.as_ref();
    let name = master.name();
    let transfer = Action::new(
        "Make leader",
        "Transfers leadership to this master. Clients notice a short pause.",
        "DELETE",
        format!("/v2/leader?to={}", segment(&master.id)),
        format!("clusterctl masters transfer {name}"),
    );
    let removal = Action::new(
        "Remove",
        "Removes this master permanently. A majority of the other masters must be up.",
        "DELETE",
        format!("/v2/masters/{}", segment(&master.id)),
        format!("clusterctl masters remove {name}"),
    );
    let role = html! {
        (master.role.name())
        @if master.leader { " " (badge("blue", "leader")) }
    };
    let state = html! {
        @match master.reachable {
            Some(true) => { (badge("green", "reachable")) }
            Some(false) => { (badge("red", "unreachable")) }
            None => { "unknown" }
        }
        @if let Some(behind) = master.behind.filter(|behind| *behind > 0) {
            " " (behind) @if behind == 1 { " log entry behind" } @else { " log entries behind" }
        }
    };
    let disk = html! {
        @if let Some(disk) = &master.disk {
            (memory_of_bytes(disk.free_bytes)) " free"
            @if master_status::shortage(disk).is_some() { " " (badge("orange", "nearly full")) }
        }
        @if master.commit_time.is_some_and(master_status::is_slow) { " " (badge("orange", "slow")) }
    };
    let offered: Vec<Action> =
        (!master.leader).then_some(transfer).into_iter().chain([removal.confirmed_by(&name)]).collect();
    let addresses = html! {
        @if let Some(info) = info {
            div { span.quiet { "REST " } (info.http) }
            div { span.quiet { "RPC " } (info.rpc) }
            div { span.quiet { "DNS " } (info.dns) }
        }
    };
    let cells = vec![
        html! { (context.master_host(&name)) },
        role,
        state,
        disk,
        addresses,
        html! { @if let Some(info) = info { (info.version) } },
        actions(context.principal, &offered),
    ];
    TableRow { key: master.id.to_string(), cells }
}
