//! Selects the tests for `.ci/run quick` from the files that have changed.
//!
//! A changed file belongs to the package with the nearest folder. The tests of that package run, and those of every package that
//! depends on it. That rule alone would select the tests of whole clusters for nearly any edit, since they run the whole program, and
//! they take most of the gate's time. So they are chosen by subject: `.config/quick-check.txt` says which of their modules belong to
//! which folders, and a changed test selects its own module. That file also names the readers of files that are in no package.
//!
//! An edit can break a cluster's test of another subject. Only the whole gate finds that, so the selection says what it leaves out.

mod changes;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use harness::cargo::root;

use self::changes::Package;

/// Paths with what they select. The file describes its format.
const SUBJECTS: &str = include_str!("../../../../../.config/quick-check.txt");

/// A test program whose tests start clusters or containers.
struct SlowProgram {
    /// The name by which `quick-check.txt` selects its modules.
    name: &'static str,
    /// Its id for nextest.
    id: &'static str,
    /// The folder with its modules.
    folder: &'static str,
}

const SLOW_PROGRAMS: [SlowProgram; 3] = [
    SlowProgram { name: "clusters", id: "gantry-tests::clusters", folder: "tests/tests/" },
    SlowProgram { name: "cli", id: "clusterctl::cli", folder: "cli/tests/cli/" },
    SlowProgram { name: "runtimes", id: "gantry-agent::runtimes", folder: "agent/tests/" },
];

/// The tests that a change can affect.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The commit that the files were compared with.
    base: String,
    changed_files: usize,
    packages: BTreeSet<String>,
    other_packages: BTreeSet<String>,
    /// Modules of the slow programs, such as `clusters/compose::folders`, or whole programs, such as `runtimes/`.
    modules: BTreeSet<String>,
    /// Whether a script has changed.
    pub(super) has_scripts: bool,
}

impl Selection {
    /// Selects for the changes since a commit, or since the default one.
    pub(super) fn of_changes_since(base: Option<&str>) -> anyhow::Result<Self> {
        let base = match base {
            Some(base) => base.to_owned(),
            None => changes::default_base(&root())?,
        };
        let files = changes::changed_files(&root(), &base)?;
        let files = Vec::from_iter(files.iter().map(String::as_str));
        Ok(Self { base, ..Self::of_files(&files, &changes::packages()?) })
    }

    fn of_files(files: &[&str], workspace: &[Package]) -> Self {
        let mut selection = Self { changed_files: files.len(), ..Self::default() };
        let mut changed_packages = BTreeSet::new();
        for file in files {
            selection.has_scripts |= is_script(file);
            for selected in selected_by_subjects(file) {
                if selected == "*" {
                    changed_packages.extend(workspace.iter().map(|package| package.name.as_str()));
                } else if selected.contains('/') {
                    selection.modules.insert(selected.to_owned());
                } else {
                    selection.packages.insert(selected.to_owned());
                }
            }
            selection.modules.extend(own_module(file));

            // No other package is compiled with a package's `tests` folder.
            let Some(owner) = owner_of(file, workspace) else { continue };
            if Path::new(file).starts_with(owner.folder().join("tests")) {
                selection.packages.insert(owner.name.clone());
            } else {
                changed_packages.insert(&owner.name);
            }
        }

        selection.packages.extend(with_users(changed_packages, workspace));
        // The tests of the benchmarks are in the full tier.
        selection.packages.remove("bench");
        let names = workspace.iter().map(|package| package.name.clone());
        selection.other_packages = names.filter(|name| !selection.packages.contains(name)).collect();
        selection
    }

    /// Returns nextest's expression for the tests, unless there are none.
    pub(super) fn filter(&self) -> Option<String> {
        let mut terms = Vec::new();
        if !self.packages.is_empty() {
            let packages = Vec::from_iter(self.packages.iter().map(|name| format!("package(={name})")));
            let slow = SLOW_PROGRAMS.map(|program| format!("binary_id(={})", program.id));
            terms.push(format!("(({}) - ({}))", packages.join(" | "), slow.join(" | ")));
        }
        for program in &SLOW_PROGRAMS {
            for module in self.modules_of(program) {
                let beginning = if module.is_empty() { String::new() } else { format!("{module}::") };
                terms.push(format!("(binary_id(={}) & test(/^{beginning}/))", program.id));
            }
        }
        (!terms.is_empty()).then(|| terms.join(" | "))
    }

    /// Returns the selected modules of a slow program. An empty name stands for all of them.
    fn modules_of(&self, program: &SlowProgram) -> Vec<&str> {
        self.modules
            .iter()
            .filter_map(|module| module.strip_prefix(program.name)?.strip_prefix('/'))
            .collect()
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list =
            |names: &BTreeSet<String>| match Vec::from_iter(names.iter().map(String::as_str)).join(", ") {
                names if names.is_empty() => "none".to_owned(),
                names => names,
            };
        writeln!(f, "Files changed since {}: {}", self.base, self.changed_files)?;
        writeln!(f, "Tested packages: {}", list(&self.packages))?;
        writeln!(f, "Left out, for `.ci/run`:")?;
        writeln!(f, "  packages: {}", list(&self.other_packages))?;
        for program in &SLOW_PROGRAMS {
            let modules = self.modules_of(program);
            if modules.is_empty() {
                writeln!(f, "  {}", program.folder)?;
            } else if !modules.contains(&"") {
                writeln!(f, "  {}, except {}", program.folder, modules.join(", "))?;
            }
        }
        let scripts = if self.has_scripts { "" } else { ", the lints of scripts" };
        write!(f, "  outside clients, the browser, the examples{scripts} and rustdoc")
    }
}

/// Returns each path of `quick-check.txt` with the words that follow it.
fn subjects() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    SUBJECTS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.collect()))
    })
}

fn selected_by_subjects(file: &str) -> impl Iterator<Item = &'static str> {
    subjects().filter(move |(path, _)| file.starts_with(path)).flat_map(|(_, selected)| selected)
}

/// Returns the module of a slow program that a file is part of.
fn own_module(file: &str) -> Option<String> {
    SLOW_PROGRAMS.iter().find_map(|program| {
        let module = file.strip_prefix(program.folder)?.split(['/', '.']).next()?;
        Some(format!("{}/{module}", program.name))
    })
}

fn owner_of<'a>(file: &str, workspace: &'a [Package]) -> Option<&'a Package> {
    let around = workspace.iter().filter(|package| Path::new(file).starts_with(package.folder()));
    around.max_by_key(|package| package.folder().components().count())
}

/// Returns these packages, all that depend on them directly or not, and those whose tests use any of these.
fn with_users<'a>(mut changed: BTreeSet<&'a str>, workspace: &'a [Package]) -> BTreeSet<String> {
    loop {
        let is_user = |package: &&Package| {
            let mut linked = package.dependencies.iter().filter(|used| !used.is_for_tests());
            !changed.contains(package.name.as_str())
                && linked.any(|used| changed.contains(used.name.as_str()))
        };
        let Some(user) = workspace.iter().find(is_user) else { break };
        changed.insert(&user.name);
    }

    let is_affected = |package: &&Package| {
        changed.contains(package.name.as_str())
            || package.dependencies.iter().any(|used| changed.contains(used.name.as_str()))
    };
    workspace.iter().filter(is_affected).map(|package| package.name.clone()).collect()
}

/// Whether `.ci/lint-scripts` may read a file. Shell scripts often have no extension.
fn is_script(file: &str) -> bool {
    match Path::new(file).extension() {
        Some(extension) => ["js", "mjs", "cjs", "py", "sh"].iter().any(|known| extension == *known),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(file: &str) -> Selection {
        Selection::of_files(&[file], &changes::packages().unwrap())
    }

    #[test]
    fn an_edit_selects_its_package_the_users_of_that_and_the_clusters_of_its_subject() {
        let selection = selection("agent/src/log_archiver/mod.rs");
        for package in ["gantry-agent", "clusterctl", "simulation"] {
            assert!(selection.packages.contains(package), "{selection}");
        }
        for package in ["clusterctl-commands", "gantry-master", "gantry-spec"] {
            assert!(selection.other_packages.contains(package), "{selection}");
        }
        assert!(selection.modules.contains("clusters/log_archive"), "{selection}");
        assert!(!selection.modules.contains("clusters/slurm"), "{selection}");
        assert!(!selection.has_scripts);
    }

    #[test]
    fn a_package_whose_tests_use_a_changed_one_is_selected_but_its_users_are_not() {
        let selection = selection("scheduler/diagnosis/src/lib.rs");
        assert!(selection.packages.contains("gantry-planner"), "{selection}");
        assert!(!selection.packages.contains("gantry-state"), "{selection}");

        let selection = self::selection("tests/harness/src/lib.rs");
        assert!(selection.packages.contains("gantry-wireguard"), "{selection}");
        assert!(!selection.packages.contains("gantry-agent"), "{selection}");
    }

    #[test]
    fn a_changed_test_of_clusters_selects_its_module_and_says_that_the_others_are_left_out() {
        let selection = selection("tests/tests/compose/folders.rs");
        assert_eq!(Vec::from_iter(&selection.modules), ["clusters/compose"]);
        assert!(
            selection
                .filter()
                .unwrap()
                .ends_with("(binary_id(=gantry-tests::clusters) & test(/^compose::/))")
        );
        assert!(
            selection.to_string().contains("  tests/tests/, except compose\n  cli/tests/cli/\n"),
            "{selection}"
        );
    }

    #[test]
    fn files_outside_the_packages_select_their_readers() {
        assert!(selection("docs/apps.md").modules.contains("clusters/documentation"));
        assert_eq!(Vec::from_iter(selection("Cargo.lock").other_packages), ["bench"]);
        assert!(selection(".ci/run").has_scripts);
        assert_eq!(selection("deny.toml").filter(), None);
    }

    #[test]
    fn every_path_package_and_module_of_the_subjects_exists() {
        let workspace = changes::packages().unwrap();
        for (path, selected) in subjects() {
            assert!(root().join(path).exists(), "there is no {path}");
            for word in selected.into_iter().filter(|word| *word != "*") {
                let Some((name, module)) = word.split_once('/') else {
                    assert!(
                        workspace.iter().any(|package| package.name == word),
                        "there is no package {word}"
                    );
                    continue;
                };
                let program = SLOW_PROGRAMS.iter().find(|program| program.name == name).expect(word);
                let module = root().join(program.folder).join(module.replace("::", "/"));
                assert!(
                    module.is_dir() || module.with_extension("rs").is_file(),
                    "there is no module {word}"
                );
            }
        }
    }
}
