//! The verbs that list what is deployed: `ps`, `images`, `ls` and `port`. With `--format` they have Compose's keys.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use api::TaskInfo;
use client::MasterClient;
use compose::Options;
use serde_json::{Value, json};

use super::deployed;
use super::services::{self, DockerState, Service, ServiceOutline, containers, state_of};
use crate::args::{FormatArgs, Output, PsArgs, ReplicaArg};
use crate::changing::releases::with_expiries;
use crate::output::cells;
use crate::output::listing::Listing;
use crate::output::table::table;

pub async fn ps(
    master: &MasterClient,
    output: Output,
    options: &Options,
    args: &PsArgs,
) -> anyhow::Result<Listing> {
    let (mut deployed, mut services) = services::read(master, options, &args.names).await?;
    services.retain(|service| args.all || !service.definition.start_on_attach);
    if args.format.format == "table" && !args.format.quiet && !args.services && args.status.is_empty() {
        deployed.services.append(&mut deployed.one_offs);
        deployed
            .services
            .retain(|app| services.iter().any(|service| app.definition.id == service.definition.id));
        let group = deployed.group.clone();
        return Ok(with_expiries(master, &group, deployed::list(master, output, deployed).await?).await);
    }
    let mut records: Vec<Value> = services.iter().flat_map(records_of).collect();
    records.retain(|record| match &args.status[..] {
        [] => args.all || record["State"] == "running" || record["State"] == "restarting",
        states => states.iter().any(|state| record["State"] == *state),
    });
    if args.services {
        return Ok(distinct(&records, "Service"));
    }
    if args.format.format == "json" && !args.format.quiet {
        return Ok(Listing::Lines(records.iter().map(Value::to_string).collect()));
    }
    formatted(output, &args.format, records, "ID", ["Name", "Image", "Service", "Status", "Ports"])
}

/// Describes the containers of a service, also those that have exited for good.
fn records_of(service: &Service) -> Vec<Value> {
    let app = &service.definition;
    let finished = service.finished.clone().unwrap_or_default();
    let failure = service.last_failure.as_ref().and_then(|failure| failure.exit_code).unwrap_or(1);
    let ended =
        (0..finished.succeeded).map(|_| (None, 0)).chain((0..finished.failed).map(|_| (None, failure)));
    let code_of = |task: &TaskInfo| {
        task.restarts.as_ref()?.last_exit_code.filter(|_| state_of(task) != DockerState::Running)
    };
    let present = containers(service).into_iter().map(|task| (Some(task), code_of(task).unwrap_or(0)));
    let record = |((task, code), number): ((Option<&TaskInfo>, i32), u32)| {
        let state = task.map_or(DockerState::Exited, state_of);
        let health = match task.and_then(|task| task.health_check_results.first()) {
            _ if state != DockerState::Running || app.health_checks.is_empty() => "",
            Some(result) if result.alive => "healthy",
            Some(result) if result.consecutive_failures > 0 => "unhealthy",
            _ => "starting",
        };
        let status = match state {
            DockerState::Running if health.is_empty() => "Up".to_owned(),
            DockerState::Running => format!("Up ({health})"),
            DockerState::Exited => format!("Exited ({code})"),
            DockerState::Restarting => format!("Restarting ({code})"),
            _ => "Created".to_owned(),
        } + cells::role(task.and_then(|task| task.primary));
        let number = task.map_or(number, |task| app.number_of(task, number));
        let name = match app.start_on_attach {
            true => app.id[1..].replace('/', "-"),
            false => format!("{}-{}-{number}", app.project(), app.name()),
        };
        let ports = task.map(|task| published(app, task)).unwrap_or_default();
        let ports = Vec::from_iter(ports.iter().map(|(address, target)| format!("{address}->{target}")));
        json!({"ID": task.map_or(&app.id, |task| &task.id), "Name": name, "Names": name, "Project": app.project(),
            "Service": app.name(), "Image": app.image(), "State": state, "Status": status,
            "Health": health, "ExitCode": code, "Ports": ports.join(", ")})
    };
    present.chain(ended).zip(1..).map(record).collect()
}

/// Returns the published addresses of a task, each with its port in the container, such as `80/tcp`.
fn published(app: &ServiceOutline, task: &TaskInfo) -> Vec<(String, String)> {
    let mut host_ports = task.ports.iter();
    let mut found = Vec::new();
    for mapping in app.port_mappings() {
        let target = format!("{}/{}", mapping.container_port, mapping.protocol);
        for route in app.routes.iter().filter(|route| route.port == json!(mapping.name)) {
            let is_local = route.publish == Some(spec::app::Publication::Loopback);
            let host = if is_local { "127.0.0.1" } else { "0.0.0.0" };
            let port = route.tcp_port.or(route.udp_port);
            found.extend(port.map(|port| (format!("{host}:{port}"), target.clone())));
        }
        if mapping.host_port.is_some() {
            found.extend(host_ports.next().map(|port| (format!("{}:{port}", task.host), target)));
        }
    }
    found
}

pub async fn port(
    master: &MasterClient,
    options: &Options,
    name: &str,
    replica: ReplicaArg,
    target: &str,
) -> anyhow::Result<String> {
    let (service, tasks) = services::replicas(master, options, name, replica).await?;
    let found = published(&service.definition, &tasks[0]).into_iter().find(|(_, port)| port == target);
    Ok(found.with_context(|| format!("the service {name} does not publish the port {target}"))?.0)
}

pub fn images(output: Output, services: &[Service], format: &FormatArgs) -> anyhow::Result<Listing> {
    let record = |container: Value| {
        let image = plain(&container["Image"]);
        let name = image.split('@').next().unwrap_or_default();
        let (repository, tag) =
            name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, "latest"));
        json!({"ID": image, "ContainerName": container["Name"], "Repository": repository, "Tag": tag})
    };
    let records = services.iter().flat_map(records_of).map(record).collect();
    formatted(output, format, records, "ID", ["ContainerName", "Repository", "Tag"])
}

pub async fn ls(
    master: &MasterClient,
    output: Output,
    all: bool,
    format: &FormatArgs,
) -> anyhow::Result<Listing> {
    let mut apps = Vec::new();
    for deployed in deployed::DeployedProject::all(master).await? {
        apps.extend(deployed.with_one_offs());
    }
    let mut projects: BTreeMap<String, BTreeMap<String, u32>> = BTreeMap::new();
    for record in apps.iter().flat_map(records_of).filter(|record| all || record["State"] != "exited") {
        *projects
            .entry(plain(&record["Project"]))
            .or_default()
            .entry(plain(&record["State"]))
            .or_default() += 1;
    }
    let records = projects.iter().map(|(name, states)| {
        let states = Vec::from_iter(states.iter().map(|(state, count)| format!("{state}({count})")));
        json!({"Name": name, "Status": states.join(", ")})
    });
    formatted(output, format, records.collect(), "Name", ["Name", "Status"])
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn distinct(records: &[Value], key: &str) -> Listing {
    Listing::Lines(Vec::from_iter(records.iter().map(|record| plain(&record[key])).collect::<BTreeSet<_>>()))
}

fn formatted<const N: usize>(
    output: Output,
    args: &FormatArgs,
    records: Vec<Value>,
    id: &str,
    columns: [&str; N],
) -> anyhow::Result<Listing> {
    Ok(match args.format.as_str() {
        _ if args.quiet => distinct(&records, id),
        format if format == "json" || output == Output::Json => Listing::Json(records.into()),
        "table" => {
            let mut rows = table(&columns.map(str::to_uppercase).each_ref().map(String::as_str));
            records.iter().for_each(|record| rows.add_row(columns.map(|key| plain(&record[key]))));
            Listing::Lines(rows.lines(&[], "there are none"))
        }
        format => {
            let template = format.trim_start_matches("table ");
            let keys = records.first().and_then(Value::as_object).filter(|_| template != format);
            let head: Option<Value> =
                keys.map(|keys| keys.keys().map(|key| (key, key.to_uppercase())).collect());
            Listing::Lines(
                head.iter().chain(&records).map(|record| fill(template, record)).collect::<Result<_, _>>()?,
            )
        }
    })
}

/// Fills in a Go template that has only fields.
fn fill(template: &str, record: &Value) -> anyhow::Result<String> {
    let template = template.replace("\\t", "\t");
    let mut parts = template.split("{{");
    let mut line = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (field, rest) = part.split_once("}}").context("--format lacks a closing }}")?;
        let value = match field.trim() {
            "json ." => Some(record),
            field => field.strip_prefix('.').and_then(|key| record.get(key)),
        };
        line += &plain(
            value.with_context(|| format!("--format has no field {field}; `--format json` shows all"))?,
        );
        line += rest;
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_takes_known_fields_and_does_not_read_their_values() {
        let record = json!({"Name": "{{.Code}}", "Code": 3});
        assert_eq!(fill(r"<{{.Name}}\t{{ .Code }}>", &record).unwrap(), "<{{.Code}}\t3>");
        assert!(fill("{{.Other}}", &record).is_err() && fill("{{.Name", &record).is_err());
    }
}
