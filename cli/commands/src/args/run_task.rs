//! The options of `clusterctl run` that say where and as whom a command runs.

use clap::Args;
use serde_json::json;
use spec::app::{Volume, VolumeMode};
use spec::job::{JobConstraint, JobOperator, Notice, NoticeSignal};

use super::run::DEFINED;

#[derive(Debug, Args)]
pub struct TaskArgs {
    /// Only on agents with this attribute or hostname: KEY=VALUE, KEY!=VALUE or KEY~REGEX; may be repeated.
    #[arg(long, conflicts_with_all = DEFINED, value_parser = constraint, value_name = "KEY=VALUE")]
    pub constraint: Vec<JobConstraint>,
    /// Mount a path of the agent's machine; may be repeated. A relative TARGET is in the sandbox.
    #[arg(long, conflicts_with_all = DEFINED, value_parser = volume, value_name = "PATH:TARGET[:ro]")]
    pub volume: Vec<Volume>,
    /// Run as this user: a name or `UID[:GID]`.
    #[arg(long, conflicts_with_all = DEFINED, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// Send this signal before an eviction or a drain ends the command, by default 30 seconds before: USR1, or USR1@120.
    #[arg(long, conflicts_with_all = DEFINED, value_parser = notice, value_name = "SIGNAL[@SECONDS]")]
    pub notice: Option<Notice>,
    /// Run the command interactively, with a terminal and standard input. Its output is not logged. An image needs `sh`.
    #[arg(long, short, conflicts_with_all = DEFINED)]
    #[arg(conflicts_with_all = ["detach", "instances", "framework", "retries", "notice", "array", "each_line"])]
    pub tty: bool,
    /// Run in the current directory, with your home and the environment of a login shell. Both must be on a shared file system.
    #[arg(long, conflicts_with_all = DEFINED, conflicts_with_all = ["image", "workdir"])]
    pub login: bool,
}

fn constraint(text: &str) -> Result<JobConstraint, &'static str> {
    const FORMS: &str = "write KEY=VALUE, KEY!=VALUE or KEY~REGEX, such as hostname=node1";
    let (key, value) = text.split_once(['=', '~']).ok_or(FORMS)?;
    let is_pattern = text[key.len()..].starts_with('~');
    let (attribute, operator, value) = match (key.strip_suffix('!'), is_pattern) {
        (None, false) => (key, JobOperator::Is, value.to_owned()),
        (None, true) => (key, JobOperator::Like, value.to_owned()),
        (Some(key), false) => (key, JobOperator::Unlike, regex::escape(value)),
        (Some(key), true) => (key, JobOperator::Unlike, value.to_owned()),
    };
    if attribute.is_empty() || value.is_empty() || value.starts_with('=') {
        return Err(FORMS);
    }
    Ok(JobConstraint { attribute: attribute.to_owned(), operator, value: Some(value) })
}

fn volume(text: &str) -> Result<Volume, &'static str> {
    let (host, target, mode) = match text.split(':').collect::<Vec<_>>()[..] {
        [_, "" | "ro" | "rw", ..] => return Err("the target is missing, as in /data:data:ro"),
        [host, target] | [host, target, "rw"] => (host, target, VolumeMode::Rw),
        [host, target, "ro"] => (host, target, VolumeMode::Ro),
        _ => return Err("write PATH:TARGET or PATH:TARGET:ro"),
    };
    if !host.starts_with('/') {
        return Err("give an absolute path of the agent's machine; --mount uploads a local one");
    }
    Ok(Volume::Host { container_path: target.to_owned(), host_path: host.to_owned(), mode })
}

fn notice(text: &str) -> Result<Notice, String> {
    let (signal, time) = text.split_once('@').map_or((text, None), |(signal, time)| (signal, Some(time)));
    let signal = format!("SIG{}", signal.to_uppercase().trim_start_matches("SIG"));
    let mut notice: Notice = serde_json::from_value(json!({"signal": signal})).map_err(|_| {
        format!("write SIGNAL or SIGNAL@SECONDS, with one of {}", NoticeSignal::NAMES.join(", "))
    })?;
    if let Some(time) = time {
        notice.seconds = u32::try_from(super::duration(time)?.as_secs()).unwrap_or(u32::MAX);
    }
    Ok(notice)
}
