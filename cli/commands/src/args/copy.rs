//! The options of `clusterctl cp`, and those with which `clusterctl run` fetches results.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub struct CpArgs {
    /// File or directory to copy: a local path, or ID:PATH with an app, pod, job, run or task id. A relative PATH is in the
    /// task's sandbox. DIR/. copies only the content of a directory.
    #[arg(value_parser = copy_end)]
    pub source: CopyEnd,
    /// A directory to copy it into, or its new name. Either the source or this is in a task.
    #[arg(value_parser = copy_end)]
    pub destination: CopyEnd,
    /// Container of a pod, or of a job with sidecars or init containers. By default the first main container.
    #[arg(long, value_name = "NAME")]
    pub container: Option<String>,
}

/// The source or the destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyEnd {
    Local(String),
    InTask { id: String, path: String },
}

#[derive(Debug, Default, Args)]
pub struct CollectArgs {
    /// Fetch this file or directory of the working directory when the run has ended, even if it failed; may be repeated. With several
    /// instances or indexes, each gets a directory with its name. With --no-wait, `clusterctl collect` fetches it later.
    #[arg(long, value_name = "PATH", value_parser = sandbox_path)]
    pub collect: Vec<PathBuf>,
    /// Directory for what --collect fetches, by default the current one. Files with the same names are replaced.
    #[arg(long, value_name = "DIR", requires = "collect", conflicts_with = "detach")]
    pub collect_to: Option<PathBuf>,
    /// Keep the output and what --collect names for this long after the run; 7d with --no-wait or --collect.
    #[arg(long, value_name = "DURATION", value_parser = seconds, conflicts_with = "job")]
    pub keep: Option<u32>,
    /// Directory, relative to the working directory, that the next attempt gets, on any machine, after an eviction, a drain or a failure, along with
    /// what --collect names. A command then has 3 --retries by default, and 30 seconds to exit after SIGTERM.
    #[arg(long, value_name = "DIR", value_parser = sandbox_path, conflicts_with = "job")]
    pub checkpoint: Option<PathBuf>,
    /// Also save it at this interval, in case the machine is lost; 5m by default.
    #[arg(long, value_name = "DURATION", value_parser = seconds, requires = "checkpoint")]
    pub checkpoint_interval: Option<u32>,
    /// A file in it that the program writes last, such as ckpt/done, if its saves differ in their files or order. Nothing is saved while a file beside or below it is newer.
    #[arg(long, value_name = "FILE", value_parser = sandbox_path, requires = "checkpoint")]
    pub checkpoint_marker: Option<PathBuf>,
    /// Continue from the checkpoint of your last run of the job, after a time limit or a failure. --resume=previous takes the one before
    /// it, and --resume=RUN that of another run. With --job, the run keeps the command, files and variables that it had.
    #[arg(long, value_name = "WHICH", num_args = 0..=1, require_equals = true, default_missing_value = "latest")]
    pub resume: Option<String>,
}

/// Parses a path. Ids begin with a slash or a letter, so a local path with a colon has to begin with a dot.
pub(super) fn copy_end(text: &str) -> Result<CopyEnd, String> {
    match text.split_once(':').filter(|_| !text.starts_with('.')) {
        None if text.is_empty() => Err("the path is empty".to_owned()),
        None if text == "-" => {
            Err("for a pipe, use `clusterctl exec`; a file of this name is ./-".to_owned())
        }
        None => Ok(CopyEnd::Local(text.to_owned())),
        Some(("", _)) => Err("name an app, a run or a task before the colon".to_owned()),
        Some((id, "")) => Ok(CopyEnd::InTask { id: id.to_owned(), path: ".".to_owned() }),
        Some((id, path)) => Ok(CopyEnd::InTask { id: id.to_owned(), path: path.to_owned() }),
    }
}

/// Parses a path in a sandbox. The sandbox itself is the empty path.
pub(super) fn sandbox_path(text: &str) -> Result<PathBuf, &'static str> {
    spec::job::saved_files::sandbox_path(text)
        .ok_or("give a path relative to the task's working directory or its sandbox, such as `out`")
}

/// Needs a unit, since `--keep 30` is hardly meant as seconds.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    let seconds = u32::try_from(super::duration(text)?.as_secs()).ok();
    let seconds = seconds.filter(|seconds| *seconds > 0 && text.ends_with(char::is_alphabetic));
    seconds.ok_or_else(|| "write at least a second, with its unit: 90s, 12h or 30d".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_names_a_task_unless_the_path_begins_with_a_dot() {
        let in_task = |id: &str, path: &str| Ok(CopyEnd::InTask { id: id.into(), path: path.into() });
        assert_eq!(copy_end("/shop/web:/etc/a:b"), in_task("/shop/web", "/etc/a:b"));
        assert_eq!(copy_end("web:"), in_task("web", "."));
        for local in ["./12:00.log", "/tmp/out", "."] {
            assert_eq!(copy_end(local), Ok(CopyEnd::Local(local.into())));
        }
        assert!(copy_end(":out").is_err() && copy_end("").is_err());
    }

    #[test]
    fn only_paths_within_the_sandbox_are_collected() {
        assert_eq!(sandbox_path("./out/model/"), Ok("out/model".into()));
        assert_eq!(sandbox_path("."), Ok(PathBuf::new()));
        assert!(["/tmp/out", "../out", "out/..", ""].iter().all(|path| sandbox_path(path).is_err()));
    }
}
