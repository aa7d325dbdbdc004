//! Runs the indexes of a batch in one task, and finds out how far it has come. The loop is a script, so it also works in an image.

use std::io::{self, Read};
use std::path::Path;

use base::ids::TaskId;
use fs_tree::confined_dir::ConfinedDir;
use rustix::fs::OFlags;
use spec::app::App;
use spec::job::batch::NEXT_INDEXES;
use spec::limits::ARRAY_BATCH_SECONDS_MAX;

const SCRIPT: &str = include_str!("batch.sh");
/// The file in the sandbox with the number of indexes before the current one.
const PROGRESS_FILE: &str = ".gantry-progress";

pub(crate) fn is_batch(task: &TaskId, app: &App) -> bool {
    task.run().is_some() && app.env.contains_key(NEXT_INDEXES)
}

/// Returns the definition to launch for a batch.
pub(crate) fn wrapped_definition(app: &App) -> App {
    let wrap = |command: &str| {
        format!(
            "set -- {} {PROGRESS_FILE} {ARRAY_BATCH_SECONDS_MAX}\n{SCRIPT}",
            system::shell::quote(command)
        )
    };
    App { cmd: app.cmd.as_deref().map(wrap), ..app.clone() }
}

/// Creates the progress file. The user of an image may have no right to create files in the sandbox.
pub(crate) fn prepare(sandbox: &Path) -> io::Result<()> {
    ConfinedDir::open(sandbox)?.write_atomic(Path::new(PROGRESS_FILE), 0o666, b"0\n").map(drop)
}

/// Returns how many indexes succeeded before the one with which the task has ended.
pub(crate) fn passed(sandbox: &Path) -> Option<u16> {
    let file = ConfinedDir::open(sandbox).ok()?.open_file(Path::new(PROGRESS_FILE), OFlags::RDONLY).ok()?;
    io::read_to_string(file.take(8)).ok()?.trim().parse().ok()
}
