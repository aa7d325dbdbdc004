//! Asks Git about the checkout from which something is deployed.

use std::path::Path;
use std::process::Command;

/// Returns the commit of the checkout that contains a directory, and whether files differ from it. Untracked files count, since
/// builds and uploads take them along.
pub fn head(directory: &Path) -> Option<(String, bool)> {
    let mut git = Command::new("git");
    git.args(["--no-optional-locks", "status", "--porcelain=v2", "--branch"]).current_dir(directory);
    let output = git.output().ok()?;
    let status = String::from_utf8_lossy(&output.stdout);
    let commit = status.lines().find_map(|line| line.strip_prefix("# branch.oid "))?;
    (commit != "(initial)").then(|| (commit.to_owned(), status.lines().any(|line| !line.starts_with('#'))))
}

/// Whether the commits after this one have changed anything in a directory but its Compose files. False if Git cannot tell.
pub fn has_changed_since(directory: &Path, commit: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["diff", "--quiet", "--end-of-options", commit, "HEAD", "--", ".", ":!*compose*.y*ml"]);
    git.current_dir(directory).output().is_ok_and(|output| output.status.code() == Some(1))
}
