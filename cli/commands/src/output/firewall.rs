//! The table of what outsiders reach.

use api::FirewallStatus;

use super::table::table;

/// Returns the lines of `clusterctl firewall`.
pub(crate) fn status_lines(status: FirewallStatus) -> Vec<String> {
    if !status.enabled {
        return vec!["All ports stay open until the upgrade is complete".to_owned()];
    }
    let mut ports = table(&["PORT", "LEADS TO", "REASON", "MACHINES"]);
    for open in status.ports {
        let machines = if open.machines.is_empty() { "all".to_owned() } else { open.machines.join(" ") };
        ports.add_row([open.port, open.target, open.reason.to_string(), machines]);
    }

    let mut lines = vec!["Open to everybody:".to_owned()];
    lines.extend(ports.lines(&[], "nothing"));
    let listed: String = status.networks.iter().map(|network| format!(", {network}")).collect();
    lines.push(String::new());
    lines.push(format!(
        "Other ports of tasks, and DNS, are open to: the cluster's machines, private networks{listed}"
    ));
    lines
}
