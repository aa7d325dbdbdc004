//! Decides which files of a directory belong to its project.
//!
//! In a repository git decides, since only it knows the tracked files and all of its configuration. Elsewhere, and for directories
//! without files, the ignore files are read here.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

/// What a scan has left out because it is not a part of the project.
#[derive(Debug, Default)]
pub struct IgnoredFiles {
    /// The files and directories, apart from `.git`.
    pub paths: Vec<PathBuf>,
    /// Why git did not list the files of the repository, so that the ignore files alone have decided.
    pub git_failure: Option<String>,
}

/// Selects the entries of a directory while it is walked depth first.
pub(crate) struct ProjectFilter {
    root: PathBuf,
    /// The files that git has listed, and the directories above them.
    listed: HashSet<PathBuf>,
    /// The rules of the directories around the current entry, the weakest first.
    rules: Vec<Gitignore>,
    pub(crate) ignored: IgnoredFiles,
}

impl ProjectFilter {
    /// Creates the filter for a directory with a canonical path.
    pub(crate) fn new(root: &Path) -> Self {
        let repository = root.ancestors().find(|directory| directory.join(".git").exists());
        let (mut listed, mut ignored) = (HashSet::new(), IgnoredFiles::default());
        if repository.is_some()
            && let Err(failure) = list_files(root, Path::new(""), &mut listed)
        {
            listed.clear();
            ignored.git_failure = Some(failure);
        }
        let top = repository.unwrap_or(root);
        let directories = root.ancestors().take_while(|directory| directory.starts_with(top));
        let mut rules: Vec<_> = directories.filter_map(rules_in).collect();
        let excludes = [Some(common_directory(top).join("info/exclude")), gitconfig_excludes_path()];
        rules.extend(excludes.iter().flatten().filter_map(|file| read_rules(top, file)));
        rules.reverse();
        Self { root: root.to_owned(), listed, rules, ignored }
    }

    /// Returns whether the entry at a relative path belongs to the project.
    pub(crate) fn admits(&mut self, path: &Path, is_directory: bool) -> bool {
        let Some(name) = path.file_name() else { return true };
        if name == ".git" {
            return false;
        }
        let whole = self.root.join(path);
        while self.rules.pop_if(|rules| !whole.starts_with(rules.path())).is_some() {}
        let mut verdicts = self.rules.iter().rev().map(|rules| rules.matched(&whole, is_directory));
        // Git lists no empty directories, and nothing in a directory that is ignored as a whole, such as a build's output.
        let is_up_to_rules = is_directory || self.listed.is_empty();
        let is_admitted = self.listed.contains(path)
            || is_up_to_rules
                && verdicts.find(|verdict| !verdict.is_none()).is_none_or(|verdict| verdict.is_whitelist());
        if !is_admitted {
            self.ignored.paths.push(path.to_owned());
        } else if is_directory {
            self.rules.extend(rules_in(&whole));
        }
        is_admitted
    }
}

/// Adds the files below `root/directory` that git tracks or would add, with those of submodules and nested repositories.
fn list_files(root: &Path, directory: &Path, listed: &mut HashSet<PathBuf>) -> Result<(), String> {
    let mut git = Command::new("git");
    // A monitor is a program that the repository names.
    git.args(["-c", "core.fsmonitor=", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    // In a hook these name the hook's repository, which may be another one.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    let output = git.current_dir(root.join(directory)).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run `git`: {error}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(said.lines().next().map_or_else(|| output.status.to_string(), str::to_owned));
    }
    let names = output.stdout.split(|byte| *byte == 0).map(|name| Path::new(OsStr::from_bytes(name)));
    for name in names.filter(|name| matches!(name.components().next(), Some(Component::Normal(_)))) {
        let path = directory.join(name);
        let whole = root.join(&path);
        if whole.join(".git").exists() && !whole.is_symlink() {
            list_files(root, &path, listed)?;
        }
        listed.extend(path.ancestors().map(Path::to_owned));
    }
    Ok(())
}

/// Returns the directory with a repository's data. In a worktree and in a submodule, `.git` is a file that leads there.
fn common_directory(top: &Path) -> PathBuf {
    let link = fs::read_to_string(top.join(".git")).unwrap_or_default();
    let own = top.join(link.strip_prefix("gitdir: ").map_or(".git", str::trim_end));
    own.join(fs::read_to_string(own.join("commondir")).unwrap_or_default().trim_end())
}

fn rules_in(directory: &Path) -> Option<Gitignore> {
    read_rules(directory, &directory.join(".gitignore"))
}

/// Reads the rules that a file has for a directory. Like git, it passes over lines that are no patterns.
fn read_rules(directory: &Path, file: &Path) -> Option<Gitignore> {
    let mut rules = file.is_file().then(|| GitignoreBuilder::new(directory))?;
    rules.add(file);
    rules.build().ok()
}

#[cfg(test)]
mod tests;
