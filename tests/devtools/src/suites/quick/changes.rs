//! Asks git which files have changed, and cargo which packages there are.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use harness::cargo::{cargo, output_of, root};
use serde::Deserialize;

fn git(checkout: &Path, args: &[&str]) -> anyhow::Result<String> {
    output_of(Command::new("git").args(args).current_dir(checkout))
}

/// Returns the commit that a change is compared with, if nobody names one.
pub(super) fn default_base(checkout: &Path) -> anyhow::Result<String> {
    for remote in ["@{upstream}", "origin/main"] {
        if let Ok(commit) = git(checkout, &["merge-base", "HEAD", remote]) {
            return Ok(commit.trim().to_owned());
        }
    }
    let is_clean = git(checkout, &["status", "--porcelain"])?.is_empty();
    Ok(if is_clean { "HEAD~1" } else { "HEAD" }.to_owned())
}

/// Returns the files that differ from a commit, with the new ones that git doesn't track yet. A moved file counts in both places.
pub(super) fn changed_files(checkout: &Path, base: &str) -> anyhow::Result<BTreeSet<String>> {
    let tracked = git(checkout, &["diff", "-z", "--name-only", "--no-renames", base, "--"])
        .with_context(|| format!("cannot compare with {base}"))?;
    let untracked = git(checkout, &["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok(tracked.split_terminator('\0').chain(untracked.split_terminator('\0')).map(str::to_owned).collect())
}

/// A package of the workspace.
#[derive(Debug, Deserialize)]
pub(super) struct Package {
    pub(super) name: String,
    manifest_path: PathBuf,
    pub(super) dependencies: Vec<Dependency>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Dependency {
    pub(super) name: String,
    kind: Option<String>,
}

impl Package {
    /// Returns its folder, from the root of the workspace.
    pub(super) fn folder(&self) -> &Path {
        let manifest = self.manifest_path.strip_prefix(root()).unwrap_or(&self.manifest_path);
        manifest.parent().unwrap_or(manifest)
    }
}

impl Dependency {
    pub(super) fn is_for_tests(&self) -> bool {
        self.kind.as_deref() == Some("dev")
    }
}

/// Returns the packages of the workspace.
pub(super) fn packages() -> anyhow::Result<Vec<Package>> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Package>,
    }

    let json = output_of(cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
    Ok(serde_json::from_str::<Metadata>(&json)?.packages)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_change_is_what_is_not_pushed_or_else_not_committed_or_else_the_last_commit() -> anyhow::Result<()>
    {
        let dir = tempfile::tempdir()?;
        let checkout = dir.path();
        let commit = |file: &str| {
            fs::write(checkout.join(file), file)?;
            git(checkout, &["add", file])?;
            git(checkout, &["-c", "user.name=t", "-c", "user.email=t@example.com", "commit", "-m", file])
        };
        let changed = || anyhow::Ok(Vec::from_iter(changed_files(checkout, &default_base(checkout)?)?));
        git(checkout, &["init"])?;
        for file in ["first", "second", "third"] {
            commit(file)?;
        }
        assert_eq!(changed()?, ["third"]);

        git(checkout, &["mv", "first", "moved"])?;
        fs::write(checkout.join("not tracked"), "")?;
        assert_eq!(changed()?, ["first", "moved", "not tracked"]);

        git(checkout, &["update-ref", "refs/remotes/origin/main", "HEAD~1"])?;
        assert_eq!(changed()?, ["first", "moved", "not tracked", "third"]);
        assert!(changed_files(checkout, "no-such-commit").is_err());
        Ok(())
    }
}
