//! The rules for a job's results and checkpoint.

use std::path::{Component, Path, PathBuf};

use super::model::Job;
use crate::app::{ResultsSpec, TaskFiles};
use crate::limits::{RESULT_PATHS_MAX, RESULT_SECONDS_MAX};
use crate::validation::violation::Violation;

/// Every record in the store repeats the paths.
const PATH_BYTES_MAX: usize = 255;
/// A pattern would match nothing, which shows only after the run.
const WILDCARDS: [char; 2] = ['*', '?'];
const NO_PATTERN: &str = "must not be a pattern: name each file, or a directory that has them";

/// Normalizes a path in a sandbox; `None` if it leads elsewhere. The sandbox itself is the empty path.
pub fn sandbox_path(text: &str) -> Option<PathBuf> {
    let parts = || Path::new(text).components().filter(|part| *part != Component::CurDir);
    (!text.is_empty() && parts().all(|part| matches!(part, Component::Normal(_)))).then(|| parts().collect())
}

impl Job {
    /// Whether it has results or a checkpoint.
    pub fn saves_files(&self) -> bool {
        self.results.is_some() || self.checkpoint.is_some()
    }
}

pub(super) fn violations(job: &Job) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut require =
        |holds: bool, at: &str, message: &str| found.extend((!holds).then(|| Violation::new(at, message)));
    let parse =
        |text: &str| sandbox_path(text).filter(|_| text.len() <= PATH_BYTES_MAX && !text.contains('\0'));
    let relative =
        format!("must be relative to the sandbox, without `..`, and have at most {PATH_BYTES_MAX} bytes");
    if let Some(ResultsSpec { paths, keep_seconds }) = &job.results {
        require(paths.iter().all(|path| parse(path).is_some()), "/results/paths", &relative);
        require(!paths.iter().any(|path| path.contains(WILDCARDS)), "/results/paths", NO_PATTERN);
        require(
            paths.len() <= RESULT_PATHS_MAX,
            "/results/paths",
            &format!("must be at most {RESULT_PATHS_MAX}: name their directory"),
        );
        require(
            *keep_seconds <= RESULT_SECONDS_MAX,
            "/results/keepSeconds",
            &format!("must be at most {RESULT_SECONDS_MAX}"),
        );
    }
    if let Some(checkpoint) = &job.checkpoint {
        let path = parse(&checkpoint.path);
        require(path.is_some(), "/checkpoint/path", &relative);
        require(!checkpoint.path.contains(WILDCARDS), "/checkpoint/path", NO_PATTERN);
        let is_inside = |marker: &str| {
            parse(marker)
                .zip(path.as_ref())
                .is_some_and(|(marker, path)| marker != *path && marker.starts_with(path))
        };
        require(
            checkpoint.marker.as_deref().is_none_or(is_inside),
            "/checkpoint/marker",
            &format!("must be a file in the checkpoint, such as {}/done", checkpoint.path),
        );
        let is_own = |path: PathBuf| {
            let volumes = job.run.volumes.iter().filter_map(|volume| sandbox_path(volume.container_path()));
            let mut mounts =
                job.run.files.iter().filter(|files| files.read_only).map(TaskFiles::path).chain(volumes);
            path.iter().next().is_some_and(|first| !TaskFiles::is_reserved(&first.to_string_lossy()))
                && !mounts.any(|mount| mount.starts_with(&path) || path.starts_with(mount))
        };
        let message =
            "must be a directory of its own: not the whole sandbox, a log, a volume or read-only files";
        require(path.is_none_or(is_own), "/checkpoint/path", message);
        require(
            job.array.as_ref().is_none_or(|array| array.batch.is_none()),
            "/checkpoint",
            "cannot be combined with array.batch",
        );
    }
    found
}
