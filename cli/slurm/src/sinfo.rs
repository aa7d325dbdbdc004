//! The output of `sinfo`.

use api::AgentDetails;
use clap::{Arg, ArgAction, Parser};

use crate::hosts::{compress, sort_key};
use crate::reports::{LocalClock, formatted};
use crate::site::Site;
use crate::values::duration;

/// A partition, with a star if it is the default, and some of its machines.
type Row<'a> = (String, Vec<&'a AgentDetails>);
type Cell = fn(&Row) -> String;

/// The letters of the fields that sum up machines. Those that agree in all other fields share a line.
const SUMS: &str = "DCFN";
const FIELDS: &[(char, &str, Cell)] = &[
    ('P', "PARTITION", |row| row.0.clone()),
    ('R', "PARTITION", |row| row.0.replace('*', "")),
    ('a', "AVAIL", |_| "up".into()),
    ('E', "REASON", |row| first(row, |agent| outage(agent).unwrap_or("none").into())),
    ('u', "USER", |_| "root".into()),
    ('t', "STATE", |row| first(row, |agent| state(agent)[0].into())),
    ('T', "STATE", |row| first(row, |agent| state(agent)[1].into())),
    ('n', "HOSTNAMES", |row| first(row, |agent| agent.hostname.clone())),
    ('c', "CPUS", |row| first(row, |agent| agent.capacity.cpus.floor().to_string())),
    ('m', "MEMORY", |row| first(row, |agent| agent.capacity.mem.to_string())),
    ('e', "FREE_MEM", |row| first(row, |agent| agent.free.mem.to_string())),
    ('f', "AVAIL_FEATURES", |row| {
        first(row, |agent| agent.attributes.get("features").map_or("(null)", String::as_str).into())
    }),
    ('G', "GRES", |row| first(row, gres)),
    ('D', "NODES", |row| row.1.len().to_string()),
    ('C', "CPUS(A/I/O/T)", |row| by_use(row, |agent| [agent.free.cpus as u64, agent.capacity.cpus as u64])),
    ('F', "NODES(A/I/O/T)", |row| by_use(row, |agent| [(state(agent)[0] == "idle").into(), 1])),
    ('N', "NODELIST", |row| compress(row.1.iter().map(|agent| &*agent.hostname))),
];

fn first(row: &Row, cell: fn(&AgentDetails) -> String) -> String {
    row.1.first().map_or_else(|| "n/a".into(), |agent| cell(agent))
}

/// Returns why a machine takes no jobs, if it doesn't.
pub(crate) fn outage(agent: &AgentDetails) -> Option<&str> {
    if agent.presence == "lost" {
        return Some("Not responding");
    }
    (agent.scheduling.state != "eligible").then_some(&*agent.scheduling.state)
}

/// Whether a machine is in a state that `--states` names.
fn is_in_state(agent: &AgentDetails, name: &str) -> bool {
    let (name, [short, long]) = (name.to_lowercase(), state(agent));
    name == "all"
        || [short.trim_end_matches('*'), long].contains(&&*name)
        || name == "drain" && short == "drng"
        || name.starts_with("alloc") && short == "mix"
}

pub(crate) fn gres(agent: &AgentDetails) -> String {
    match (agent.capacity.gpus, agent.attributes.get("gpu")) {
        (0, _) => "(null)".into(),
        (count, Some(kind)) => format!("gpu:{kind}:{count}"),
        (count, None) => format!("gpu:{count}"),
    }
}

/// Returns the short and the long name of a machine's state.
pub(crate) fn state(agent: &AgentDetails) -> [&'static str; 2] {
    match &*agent.scheduling.state {
        _ if agent.presence == "lost" => ["down*"; 2],
        "eligible" if agent.reserved.cpus == 0.0 => ["idle"; 2],
        "eligible" if agent.free.cpus < 1.0 => ["alloc", "allocated"],
        "eligible" => ["mix", "mixed"],
        _ if agent.task_count > 0 => ["drng", "draining"],
        _ => ["drain", "drained"],
    }
}

/// Counts what is allocated, idle and out of service, given the idle and the whole amount of each machine.
fn by_use(row: &Row, amounts: fn(&AgentDetails) -> [u64; 2]) -> String {
    let (mut idle, mut other, mut all) = (0, 0, 0);
    for agent in &row.1 {
        let [free, whole] = amounts(agent);
        match agent.presence == "lost" || agent.scheduling.state != "eligible" {
            true => other += whole,
            false => idle += free.min(whole),
        }
        all += whole;
    }
    format!("{}/{idle}/{other}/{all}", all - idle - other)
}

/// Lists the partitions and their machines.
#[derive(Debug, Parser)]
#[command(args_override_self = true, disable_help_flag = true, arg = Arg::new("help").long("help").action(ArgAction::Help))]
pub struct Sinfo {
    /// Only these partitions.
    #[arg(short, long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Fields: %P %R %a %l %t %T %n %c %m %e %f %G %D %C %F %N %E %H.
    #[arg(short = 'o', long)]
    format: Option<String>,
    /// Only machines in these states: idle, mix, alloc, drain or down.
    #[arg(short = 't', long, value_delimiter = ',')]
    states: Vec<String>,
    /// Only these machines.
    #[arg(short, long)]
    nodes: Option<String>,
    /// List the machines that take no jobs, and why.
    #[arg(short = 'R', long)]
    list_reasons: bool,
    /// Print no heading.
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Print a line for each machine.
    #[arg(short = 'N', long = "Node")]
    node: bool,
    /// Print a line for each partition.
    #[arg(short, long)]
    summarize: bool,
    /// Add sizes and features.
    #[arg(short, long)]
    long: bool,
    /// Has no effect.
    #[arg(short, long)]
    all: bool,
}

impl Sinfo {
    /// Returns the lines of the output, with times in UTC.
    pub fn lines(&self, site: &Site) -> anyhow::Result<Vec<String>> {
        self.lines_at(site, LocalClock::default())
    }

    /// Returns the lines of the output.
    pub fn lines_at(&self, site: &Site, clock: LocalClock) -> anyhow::Result<Vec<String>> {
        let names = site.partition_names();
        let named = crate::hosts::expand(self.nodes.as_deref().unwrap_or_default())?;
        let is_listed = |agent: &&AgentDetails| {
            (named.is_empty() || named.contains(&agent.hostname))
                && (self.states.is_empty() || self.states.iter().any(|name| is_in_state(agent, name)))
                && (!self.list_reasons || outage(agent).is_some())
        };
        let limit =
            site.policy.max_run_seconds.map_or("infinite".into(), |max| duration(Some(max.into()), true));
        let since = |row: &Row| {
            let agent = row.1.first();
            let at = agent.and_then(|agent| {
                if agent.presence == "lost" { Some(agent.since) } else { agent.scheduling.since }
            });
            clock.show(at, "Unknown")
        };
        let width = names.iter().map(|name| name.len() + 1).fold(9, usize::max);
        let of_hosts = site.agents.iter().flatten().map(|agent| agent.hostname.len()).fold(9, usize::max);
        let more = if self.long { " %.4c %.7m %14G %14f" } else { "" };
        let format = self.format.clone().unwrap_or_else(|| match (self.node, self.summarize) {
            _ if self.list_reasons => "%20E %9u %19H %N".to_owned(),
            (true, _) => format!("%{of_hosts}N %.6D %.{width}P %6t{more}"),
            (_, true) => format!("%{width}P %.5a %.10l %.16F %N"),
            _ => format!("%{width}P %.5a %.10l %.6D %.6t{more} %N"),
        });
        let print = |rows: &[Row], skipped: &str| {
            formatted(&format, rows.len(), |letter| {
                match letter {
                    'l' => return Some(("TIMELIMIT", vec![limit.clone(); rows.len()])),
                    'H' => return Some(("TIMESTAMP", rows.iter().map(since).collect())),
                    _ => {}
                }
                let (_, heading, cell) = FIELDS.iter().find(|field| field.0 == letter)?;
                Some((*heading, rows.iter().filter(|_| !skipped.contains(letter)).map(cell).collect()))
            })
        };
        let (mut rows, mut keys) = (Vec::<Row>::new(), Vec::new());
        for name in names
            .iter()
            .filter(|name| self.partition.is_empty() || self.partition.iter().any(|it| it == *name))
        {
            let (shown, mut machines) =
                (format!("{name}{}", if *name == names[0] { "*" } else { "" }), site.machines_of(name));
            machines.retain(is_listed);
            machines.sort_by_key(|agent| sort_key(&agent.hostname));
            let is_about_machines = self.node || self.list_reasons || self.nodes.is_some();
            for some in
                machines.chunks(1).chain((machines.is_empty() && !is_about_machines).then_some(&[][..]))
            {
                let row = (shown.clone(), some.to_vec());
                let key = print(std::slice::from_ref(&row), SUMS)?;
                match keys.iter().position(|known| *known == key && !self.node).map(|at| &mut rows[at].1) {
                    Some(same) if same.iter().any(|known| some.iter().any(|agent| agent.id == known.id)) => {}
                    Some(same) => same.extend(some),
                    None => {
                        rows.push(row);
                        keys.push(key);
                    }
                }
            }
        }
        if self.node {
            rows.sort_by_cached_key(|(name, machines)| {
                (machines.first().map(|agent| sort_key(&agent.hostname)), name.clone())
            });
        }
        Ok(print(&rows, "")?.split_off(self.noheader.into()))
    }
}
