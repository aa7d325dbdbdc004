//! `clusterctl machines` and `clusterctl machines forecast`. The verbs that need SSH are in `provision`.

use anyhow::Context;
use api::{ForecastList, LossOutcome, MachineList, MachineState};
use client::MasterClient;

use crate::args::machine::MachinesVerb;
use crate::args::{GREEN, Output, RED, YELLOW};
use crate::contexts;
use crate::lookups::ids::url_segment;
use crate::output::listing::Listing;
use crate::output::table::{paint, table, text};

pub async fn run(master: &MasterClient, output: Output, verb: Option<MachinesVerb>) -> anyhow::Result<()> {
    if let Some(MachinesVerb::Forecast { machine }) = verb {
        let query = machine.map(|name| format!("?machine={}", url_segment(&name))).unwrap_or_default();
        let answer = master.get_optional(&format!("/v1/forecast{query}")).await?;
        let answer = answer.context("there is no such machine; `clusterctl machines` lists them")?;
        return Listing::of(output, answer, forecast_lines)?.print();
    }
    let list = contexts::machine_list(master).await?;
    Listing::of(output, serde_json::to_value(&list)?, machine_lines)?.print()?;
    contexts::follow_active(master).await;
    Ok(())
}

fn machine_lines(list: MachineList) -> Vec<String> {
    let mut rows = table(&["MACHINE", "STATE", "ROLES", "ADDRESS", "PUBLIC", "MEM", "SSH"]);
    for machine in &list.machines {
        let style = match machine.state() {
            MachineState::Up => GREEN,
            MachineState::Down => RED,
            _ => YELLOW,
        };
        let leads = machine.master.as_ref().is_some_and(|master| master.leader);
        rows.add_row([
            machine.name.clone(),
            paint(style, &machine.state),
            machine.roles.join(",").replace("master", if leads { "leader" } else { "master" }),
            machine.ip.clone(),
            text(Some(machine.public_ips.join(",")).filter(|joined| !joined.is_empty())),
            text(
                machine
                    .agent
                    .as_ref()
                    .map(|agent| format!("{}/{}", machine.expected_mem, agent.capacity.mem)),
            ),
            text(machine.ssh.as_ref()),
        ]);
        if list.named(&machine.name).len() > 1 {
            rows.add_note(&format!("its id is {}", machine.id));
        }
        if machine.state() != MachineState::Down
            && machine.master.as_ref().is_some_and(|master| master.reachable == Some(false))
        {
            rows.add_note(&paint(RED, "its master does not respond"));
        }
    }
    rows.lines(&[5], "no machines")
}

fn forecast_lines(list: ForecastList) -> Vec<String> {
    let mut lines = Vec::new();
    for forecast in list.forecasts {
        lines.extend((!lines.is_empty()).then(String::new));
        lines.push(format!("If {} is lost:", forecast.machine));
        lines.extend(forecast.effects.is_empty().then(|| "  nothing runs there".to_owned()));
        let width = forecast.effects.iter().map(|effect| effect.name.len()).max().unwrap_or(0);
        lines.extend(forecast.effects.iter().map(|effect| {
            let is_bad = matches!(effect.outcome(), LossOutcome::Down | LossOutcome::DoesNotFit);
            format!(
                "  {:width$}  {}",
                effect.name,
                if is_bad { paint(RED, &effect.text) } else { effect.text.clone() }
            )
        }));
    }
    lines
}
