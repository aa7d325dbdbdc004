//! `clusterctl policy`, `secret` and `audit`: what apps and jobs may use, what they get, and who has changed what.

pub mod context;
pub mod env;
pub mod login;
pub mod tokens;
pub mod ui;

use std::time::Duration;

use anyhow::{Context, ensure};
use api::{AuditPage, AuditRecord, SecretInfo};
use client::{MasterClient, Method};
use serde_json::{Map, Value, json};

use crate::args::{AuditArgs, Output, PolicyArgs, PolicyVerb, RED, SecretVerb, YELLOW};
use crate::lookups::cluster::policy_path;
use crate::lookups::ids::url_segment;
use crate::output::listing::{parse, take_field};
use crate::output::table::{age, paint, print_done, print_json, table, text};
use crate::output::terminal;

/// The fields of a policy and the options that set them.
const SETTINGS: [(&str, &str); 22] = [
    ("allowRoot", "root"),
    ("allowPrivileged", "privileged"),
    ("allowHostNamespaces", "host-namespaces"),
    ("hostPaths", "host-path"),
    ("dockerParameters", "docker-parameter"),
    ("images", "image"),
    ("fetch", "fetch"),
    ("networks", "network"),
    ("routePorts", "route-port"),
    ("reachableFrom", "reachable-from"),
    ("volumes", "volume"),
    ("partitions", "partition"),
    ("qos", "qos"),
    ("maxPriority", "max-priority"),
    ("maxResults", "max-results"),
    ("defaultRunSeconds", "default-time"),
    ("maxRunSeconds", "max-time"),
    ("maxTasks", "max-tasks"),
    ("maxCpus", "max-cpus"),
    ("maxMem", "max-mem"),
    ("maxDisk", "max-disk"),
    ("maxGpus", "max-gpus"),
];
/// Interval at which new entries of the audit log are asked for.
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a verb below `policy`.
pub async fn policy(master: &MasterClient, output: Output, verb: PolicyVerb) -> anyhow::Result<()> {
    match verb {
        PolicyVerb::Show { group } => show_policies(master, output, &group).await,
        PolicyVerb::Set(args) => {
            set_policy(master, &args).await?;
            for warning in warnings(&args) {
                terminal::print_styled_error(&format!(
                    "{}Warning:{} {warning}",
                    YELLOW.render(),
                    YELLOW.render_reset()
                ));
            }
            show_policies(master, output, &args.group).await
        }
        PolicyVerb::Remove { group } => {
            master.execute(Method::DELETE, &policy_path(&group), None).await?;
            print_done(output, &format!("{group} has no policy of its own any more"))
        }
    }
}

/// Returns what a change of a policy means for the apps that are deployed already.
fn warnings(args: &PolicyArgs) -> impl Iterator<Item = String> {
    let group = &args.group;
    let root = (args.root == Some(Value::Bool(true))).then(|| {
        format!(
            "all commands in {group} that name no `user` run as root from their next task on, and some programs refuse \
             that. To allow root for one app only, give it a group of its own."
        )
    });
    let disk = args.max_disk.as_ref().filter(|max| !max.is_null()).map(|_| {
        format!("apps in {group} that name no `disk` run on, but must name it to be changed or restarted.")
    });
    root.into_iter().chain(disk)
}

async fn set_policy(master: &MasterClient, args: &PolicyArgs) -> anyhow::Result<()> {
    let (path, change) = (policy_path(&args.group), policy_change(args));
    ensure!(
        args.strict || !change.is_empty(),
        "say what to change; `clusterctl policies set --help` lists it"
    );
    let path = if args.strict { format!("{path}?strict=true") } else { path };
    Ok(master.execute(Method::PATCH, &path, Some(&Value::Object(change))).await?)
}

/// Returns the fields that the options set. Values of options that may be repeated are added to those that apply, since the
/// policy of a group replaces the lists of the groups around it.
fn policy_change(args: &PolicyArgs) -> Map<String, Value> {
    let PolicyArgs {
        root,
        privileged,
        host_namespaces,
        max_tasks,
        max_cpus,
        max_mem,
        max_disk,
        max_gpus,
        ..
    } = args;
    let single = [
        ("allowRoot", root),
        ("allowPrivileged", privileged),
        ("allowHostNamespaces", host_namespaces),
        ("maxPriority", &args.max_priority),
        ("maxResults", &args.max_results),
        ("defaultRunSeconds", &args.default_time),
        ("maxRunSeconds", &args.max_time),
        ("maxTasks", max_tasks),
        ("maxCpus", max_cpus),
        ("maxMem", max_mem),
        ("maxDisk", max_disk),
        ("maxGpus", max_gpus),
    ];
    let single = single.into_iter().filter_map(|(field, given)| Some((field.to_owned(), given.clone()?)));
    let lists = [
        ("hostPaths", &args.host_path),
        ("dockerParameters", &args.docker_parameter),
        ("images", &args.image),
        ("fetch", &args.fetch),
        ("networks", &args.network),
        ("routePorts", &args.route_port),
        ("reachableFrom", &args.reachable_from),
        ("volumes", &args.volume),
        ("partitions", &args.partition),
        ("qos", &args.qos),
    ];
    let lists = lists.into_iter().filter(|(_, given)| !given.is_empty()).map(|(field, given)| {
        let given: Value = given.iter().filter(|entry| !entry.is_empty()).cloned().collect();
        let replaces = args.strict || args.replace;
        (field.to_owned(), if replaces { given } else { json!({ "add": given }) })
    });
    single.chain(lists).collect()
}

async fn show_policies(master: &MasterClient, output: Output, group: &str) -> anyhow::Result<()> {
    let answer: Value = master.get(&policy_path(group)).await?;
    if output == Output::Json {
        return print_json(&answer);
    }
    let mut rows = table(&["GROUP", "OPTION", "VALUE"]);
    for (group, policy) in answer["policies"].as_object().into_iter().flatten() {
        for (field, option) in SETTINGS {
            let shown = match &policy[field] {
                Value::Null => continue,
                Value::Bool(true) => "yes".to_owned(),
                Value::Bool(false) => "no".to_owned(),
                Value::Array(entries) if entries.is_empty() => "none".to_owned(),
                Value::Array(entries) => {
                    entries.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
                }
                Value::Number(seconds) if field.ends_with("Seconds") => {
                    crate::args::duration_text(seconds.as_u64().unwrap_or_default() * 1000)
                }
                limit => limit.to_string(),
            };
            rows.add_row([group.clone(), format!("--{option}"), shown]);
        }
    }
    rows.lines(&[], "no policy: apps and jobs may use everything")
        .iter()
        .for_each(|line| terminal::print(line));
    Ok(())
}

/// Runs a verb below `secret`.
pub async fn secret(master: &MasterClient, output: Output, verb: SecretVerb) -> anyhow::Result<()> {
    let path = |name: &str| format!("/v1/secrets/{}", url_segment(name));
    match verb {
        SecretVerb::Put { name, file } => {
            let value = match &file {
                Some(file) => std::fs::File::open(file)
                    .and_then(terminal::read_bounded)
                    .with_context(|| format!("cannot read {}", file.display()))?,
                None => terminal::read_hidden(&format!("{name}: ")).context("cannot read the value")?,
            };
            let ends_with_break = is_line_with_break(&value);
            let is_certificate = String::from_utf8_lossy(&value).contains("-----BEGIN CERTIFICATE-----");
            master.put_bytes(&path(&name), value).await?;
            if ends_with_break {
                terminal::print_error(&format!(
                    "the line break at the end belongs to the value, too. To save a password without one: printf %s PASSWORD | \
                     clusterctl secrets put {name}"
                ));
            }
            let mut saved = format!("{name} is saved; tasks get it when they are started the next time");
            if is_certificate {
                saved
                    .push_str(". Routes switch to it at once if it is valid; check with `clusterctl routes`");
            }
            print_done(output, &saved)?;
        }
        SecretVerb::Remove { name } => {
            master.execute(Method::DELETE, &path(&name), None).await?;
            print_done(output, &format!("{name} is removed"))?;
        }
        SecretVerb::List => {
            let answer = take_field(master.get("/v1/secrets").await?, "secrets");
            if output == Output::Json {
                return print_json(&answer);
            }
            let mut rows = table(&["SECRET", "CHANGED"]);
            for secret in parse::<Vec<SecretInfo>>(&answer)? {
                rows.add_row([secret.name, age(secret.changed_at, master.now())]);
            }
            rows.lines(&[], "no secrets; `clusterctl secrets put NAME` saves one")
                .iter()
                .for_each(|line| terminal::print(line));
        }
    }
    Ok(())
}

/// Whether a value is one line with its line break, as `echo` prints it. Passwords have none, while files with keys need theirs.
fn is_line_with_break(value: &[u8]) -> bool {
    value.iter().position(|byte| *byte == b'\n').is_some_and(|at| at + 1 == value.len())
}

/// Prints entries of the audit log, one in each line.
pub async fn audit(master: &MasterClient, output: Output, args: &AuditArgs) -> anyhow::Result<()> {
    let mut path = format!("/v1/audit?tail={}", args.tail);
    loop {
        let answer: Value = master.get(&path).await?;
        for entry in answer["entries"].as_array().into_iter().flatten() {
            match output {
                Output::Json => terminal::print_json(&entry.to_string()),
                Output::Table => terminal::print(&audit_line(parse(entry)?)),
            }
        }
        if !args.follow {
            return Ok(());
        }
        path = format!("/v1/audit?after={}", parse::<AuditPage>(&answer)?.last_number);
        tokio::time::sleep(AUDIT_INTERVAL).await;
    }
}

/// Formats an entry: `2020-01-01T00:00:00.000Z ann 10.0.0.7 PUT /v2/apps/shop/web`.
fn audit_line(entry: AuditRecord) -> String {
    let mut words = vec![entry.at.to_string(), entry.by, text(entry.address), entry.request];
    words.extend(entry.subjects);
    if let Some(refusal) = entry.refusal {
        words.push(format!("{}: {refusal}", paint(RED, "refused")));
    }
    if entry.left_out > 0 {
        words.push(format!("(and {} more refused requests)", entry.left_out));
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Verb};
    use crate::testing::typed;

    fn change(options: &str) -> Value {
        let line = format!("clusterctl policies set /shop {options}");
        let Verb::Policy { verb: Some(PolicyVerb::Set(args)) } = Cli::parse_from(line.split(' ')).verb else {
            panic!("{line}")
        };
        Value::Object(policy_change(&args))
    }

    #[test]
    fn options_add_to_the_lists_that_apply() {
        assert_eq!(
            change("--root yes --max-cpus none --host-path /srv --host-path /data"),
            json!({"allowRoot": true, "maxCpus": null, "hostPaths": {"add": ["/srv", "/data"]}})
        );
        assert_eq!(change("--replace --host-path= --network a"), json!({"hostPaths": [], "networks": ["a"]}));
    }

    #[test]
    fn only_a_single_line_is_told_of_its_line_break() {
        for (value, is_told) in
            [("hunter2\n", true), ("hunter2", false), ("BEGIN\nEND\n", false), ("", false)]
        {
            assert_eq!(is_line_with_break(value.as_bytes()), is_told, "{value:?}");
        }
    }

    #[test]
    fn an_entry_of_the_audit_log_is_one_line() {
        let entry = typed!({
            "number": 1, "at": "2020-01-01T00:00:00.000Z", "by": "ann", "address": "10.0.0.7",
            "request": "PUT /v2/apps", "subjects": ["/shop/web"], "refusal": "no", "leftOut": 2,
        });
        let line = anstream::adapter::strip_str(&audit_line(entry)).to_string();
        let expected = "2020-01-01T00:00:00.000Z ann 10.0.0.7 PUT /v2/apps /shop/web refused: no (and 2 more refused \
                        requests)";
        assert_eq!(line, expected);
    }
}
