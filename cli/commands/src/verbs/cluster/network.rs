//! `clusterctl network`: shows, enables, disables and tests the cluster network.

use anyhow::ensure;
use api::{NetworkChange, NetworkCheck, NetworkStatus};
use client::{MasterClient, Method};
use serde_json::{Value, json};

use crate::args::{GREEN, NetworkVerb, Output, RED, YELLOW};
use crate::lookups::network::{PATH, after_setup};
use crate::output::listing::{Listing, parse};
use crate::output::table::{paint, table, text};
use crate::output::terminal;

/// Runs a verb below `network`.
pub async fn run(master: &MasterClient, output: Output, verb: NetworkVerb) -> anyhow::Result<()> {
    let before = master.get(PATH).await?;
    let status = match verb {
        NetworkVerb::Status => before,
        NetworkVerb::Enable { pool, port } => {
            let change = json!(NetworkChange { pool, port });
            let _: Value = master.call(Method::POST, &format!("{PATH}/enable"), Some(&change)).await?;
            let status = after_setup(master).await?;
            let is_testable =
                parse::<NetworkStatus>(&status)?.machines.iter().filter(|it| it.ready).count() > 1;
            Listing::of(output, status, status_lines)?.print()?;
            return if is_testable && output == Output::Table { check(master, output).await } else { Ok(()) };
        }
        NetworkVerb::Disable => {
            let status = master.call(Method::POST, &format!("{PATH}/disable"), None).await?;
            for it in parse::<NetworkStatus>(&before)?.addresses {
                terminal::print_error(&format!(
                    "{}: {} no longer has an address",
                    paint(YELLOW, "warning"),
                    it.name
                ));
            }
            status
        }
        NetworkVerb::Check => return check(master, output).await,
    };
    Listing::of(output, status, status_lines)?.print()
}

async fn check(master: &MasterClient, output: Output) -> anyhow::Result<()> {
    let answer = master.call(Method::POST, &format!("{PATH}/check"), None).await?;
    let has_passed = parse::<NetworkCheck>(&answer)?.problems.is_empty();
    let lines = |check: NetworkCheck| match check.machines {
        _ if !has_passed => check.problems,
        0 | 1 => vec!["there is no second machine on the network, so no tunnel to test".to_owned()],
        count => vec![format!("all {count} machines reach each other")],
    };
    Listing::of(output, answer, lines)?.print()?;
    ensure!(has_passed, "the cluster network does not work between all machines");
    Ok(())
}

fn status_lines(status: NetworkStatus) -> Vec<String> {
    if !status.enabled {
        let how = match status.on_demand {
            true => "it is enabled when an app first needs it",
            false => "`clusterctl network enable` turns it on",
        };
        return vec![format!("The cluster network is disabled; {how}")];
    }
    let mut machines = table(&["MACHINE", "SUBNET", "TUNNEL", "STATE"]);
    for machine in &status.machines {
        let state = match (machine.ready, &machine.problem) {
            (true, _) => paint(GREEN, "ready"),
            (false, Some(_)) => paint(RED, "not ready"),
            (false, None) => paint(YELLOW, "starting"),
        };
        machines.add_row([
            machine.host.clone(),
            text(machine.subnet.as_ref()),
            text(machine.tunnel.as_ref()),
            state,
        ]);
        machine.problem.iter().for_each(|problem| machines.add_note(problem));
    }
    let mut addresses = table(&["NAME", "ADDRESS", "PORTS", "TASKS", "SHORT NAMES", "SEGMENTS"]);
    for it in status.addresses {
        let ports = if it.name.starts_with('/') { "all".to_owned() } else { it.ports.join(" ") };
        let tasks = if it.backend_count == 0 { paint(RED, "0") } else { it.backend_count.to_string() };
        addresses.add_row([
            it.name,
            it.address,
            ports,
            tasks,
            it.short_names.join(" "),
            it.segments.join(" "),
        ]);
    }
    let (pool, port) = (text(status.pool), text(status.port));
    [
        vec![
            format!("The cluster network is enabled, with the pool {pool} and UDP port {port}"),
            String::new(),
        ],
        machines.lines(&[], "no machine has a subnet"),
        vec![String::new()],
        addresses.lines(
            &[3],
            r#"no addresses; add "networks": [{"mode": "container", "name": "gantry"}] to an app"#,
        ),
    ]
    .concat()
}
