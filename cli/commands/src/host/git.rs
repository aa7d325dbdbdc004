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
pub(crate) fn has_changed_since(directory: &Path, commit: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["diff", "--quiet", "--end-of-options", commit, "HEAD", "--", ".", ":!*compose*.y*ml"]);
    git.current_dir(directory).output().is_ok_and(|output| output.status.code() == Some(1))
}

/// Returns what a command of Git prints; `None` if it fails.
fn answer(directory: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).current_dir(directory).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the commits with which the history begins, the oldest first; none for a shallow clone.
pub(crate) fn root_commits(directory: &Path) -> Vec<String> {
    if answer(directory, &["rev-parse", "--is-shallow-repository"]).as_deref() != Some("false") {
        return Vec::new();
    }
    let roots = answer(directory, &["rev-list", "--max-parents=0", "--reverse", "HEAD", "--"]);
    roots.unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Returns the path of a directory below the top of its checkout; `None` outside of one.
pub fn path_in_repository(directory: &Path) -> Option<String> {
    answer(directory, &["rev-parse", "--show-prefix"])
}

/// Returns the addresses of the remotes.
pub(crate) fn remote_urls(directory: &Path) -> Vec<String> {
    let settings =
        answer(directory, &["config", "--local", "--get-regexp", r"^remote\..*\.url$"]).unwrap_or_default();
    settings.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned())).collect()
}

/// Whether the repository has a commit, on any branch or none.
pub(crate) fn has_commit(directory: &Path, commit: &str) -> bool {
    answer(directory, &["cat-file", "-e", "--end-of-options", commit]).is_some()
}

/// Whether a commit has work that the checkout lacks, as after a forgotten `git pull`. One that its author has amended or rebased
/// has not, and of a shallow clone Git cannot tell.
pub fn is_behind(directory: &Path, commit: &str) -> bool {
    let ask = |args: &[&str]| answer(directory, args);
    let is_hash = !commit.is_empty() && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hash || ask(&["rev-parse", "--is-shallow-repository"]).as_deref() != Some("false") {
        return false;
    }
    if ask(&["merge-base", "--is-ancestor", commit, "HEAD"]).is_some() {
        return false;
    }

    let is_unknown = ask(&["cat-file", "-e", commit]).is_none();
    let is_later = ask(&["merge-base", "--is-ancestor", "HEAD", commit]).is_some();
    let is_pushed =
        ask(&["branch", "--remotes", "--contains", commit]).is_some_and(|branches| !branches.is_empty());
    is_unknown || is_later || is_pushed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkout_is_behind_a_commit_that_it_has_not_pulled_but_not_behind_one_that_it_has_amended() {
        let home = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            let script = format!(
                "commit() {{ git -c user.name=a -c user.email=a@b commit -q --allow-empty \"$@\"; }}; {script}"
            );
            assert!(
                Command::new("sh")
                    .args(["-ec", &script])
                    .current_dir(home.path())
                    .status()
                    .unwrap()
                    .success()
            );
        };
        let [theirs, ours] = ["theirs", "ours"].map(|name| home.path().join(name));
        run("git init -q theirs; cd theirs; commit -m first; git clone -q . ../ours; commit -m second");
        let deployed = head(&theirs).unwrap().0;

        for (script, expected) in [
            ("true", true),
            ("git fetch -q", true),
            ("commit -m own", true),
            ("git reset -q --hard @{u}", false),
            ("commit -m third", false),
        ] {
            run(&format!("cd ours; {script}"));
            assert_eq!(is_behind(&ours, &deployed), expected, "{script}");
        }
        let third = head(&ours).unwrap().0;
        run("cd ours; commit --amend -m better");
        assert!(!is_behind(&ours, &third));
    }
}
