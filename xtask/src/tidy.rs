//! Tests of layers, names, file sizes and citations, which a linter cannot see. They read the files of the workspace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use regex::Regex;

use crate::root;

/// Maximum number of lines of a source file.
const FILE_LINES_MAX: usize = 900;

/// Returns every source file of the workspace with its text.
fn sources() -> Vec<(String, String)> {
    let found = files(&[".rs"]);
    assert!(found.len() > 100, "there are hardly any source files below {}", root().display());
    found
}

/// Returns every file of the workspace whose name has one of these endings, with its text.
fn files(endings: &[&str]) -> Vec<(String, String)> {
    fn walk(dir: &Path, endings: &[&str], found: &mut Vec<(String, String)>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                walk(&path, endings, found);
            } else if endings.iter().any(|ending| name.ends_with(ending)) {
                let relative = path.strip_prefix(root()).unwrap().display().to_string();
                found.push((relative, fs::read_to_string(&path).unwrap()));
            }
        }
    }
    let mut found = Vec::new();
    walk(root(), endings, &mut found);
    found
}

/// Returns the place and the text of every comment line, without text in backticks. Only lines that begin with `//` count,
/// because `//` after other text may be part of a string.
fn comments(sources: &[(String, String)]) -> Vec<(String, String)> {
    let quoted = Regex::new("`[^`]*`").expect("a valid pattern");
    let mut found = Vec::new();
    for (path, text) in sources {
        for (number, line) in (1..).zip(text.lines()) {
            let Some(text) = line.trim_start().strip_prefix("//") else { continue };
            found.push((format!("{path}:{number}"), quoted.replace_all(text, "").into_owned()));
        }
    }
    found
}

/// Returns the functions that take a tuple. Tests do not count, nor do implementations of traits, which must have the
/// signatures of these.
fn functions_with_tuples(sources: &[(String, String)]) -> Vec<String> {
    let ignored =
        r"(?ms)^impl\b[^{]*\sfor\s[^{]*\{(?:\}|.*?^\})|^#\[cfg\(test\)\]\n(?:pub(?:\(\w+\))? )?mod \w+ \{.*";
    let ignored = Regex::new(ignored).expect("a valid pattern");
    let function = Regex::new(r"\bfn (\w+)(?:<[^(]*>)?\(").expect("a valid pattern");
    // By its pattern or by its type. A type in parentheses is none if it is `impl` or `dyn`, or empty.
    let tuple = r"(?:^|,)\s*\([^()]*\): |: (?:&(?:'\w+ )?(?:mut )?)?\((impl |dyn |\))?";
    let tuple = Regex::new(tuple).expect("a valid pattern");
    let mut found = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| !path.contains("tests")) {
        let text = ignored.replace_all(text, "");
        for function in function.captures_iter(&text) {
            let (mut depth, rest) = (1, &text[function.get_match().end()..]);
            let closing = rest.find(|letter: char| {
                depth += i32::from(letter == '(') - i32::from(letter == ')');
                depth == 0
            });
            let parameters = &rest[..closing.unwrap_or(rest.len())];
            if tuple.captures_iter(parameters).any(|tuple| tuple.get(1).is_none()) {
                found.push(format!("{path}: {}", &function[1]));
            }
        }
    }
    found
}

#[track_caller]
fn none(found: &[String], rule: &str) {
    assert!(found.is_empty(), "{rule}:\n{}", found.join("\n"));
}

#[test]
fn each_file_has_a_description_and_at_most_900_lines() {
    let sources = sources();
    let silent = sources.iter().filter(|(_, text)| !text.starts_with("//!"));
    none(&silent.map(|(path, _)| path.clone()).collect::<Vec<_>>(), "the first line of a file is `//! ...`");
    let lines = sources.iter().map(|(path, text)| (path, text.lines().count()));
    let long = lines.filter(|(_, lines)| *lines > FILE_LINES_MAX);
    none(
        &long.map(|(path, lines)| format!("{path}: {lines} lines")).collect::<Vec<_>>(),
        "a file has at most 900 lines",
    );
}

/// Returns whether a file, or a module that it is in, denies the methods of `clippy.toml`.
fn denies_methods(path: &str, denying: &BTreeSet<&str>) -> bool {
    let modules = Path::new(path).ancestors().skip(1).flat_map(|folder| {
        let folder = folder.display();
        [format!("{folder}.rs"), format!("{folder}/mod.rs"), format!("{folder}/lib.rs")]
    });
    denying.contains(path) || { modules }.any(|module| denying.contains(module.as_str()))
}

#[test]
fn each_module_that_is_pure_denies_clocks_files_and_threads() {
    let sources = sources();
    let lint = "#![cfg_attr(not(test), deny(clippy::disallowed_methods))]";
    let has_lint = |text: &str| text.lines().any(|line| line == lint);
    let denying = sources.iter().filter(|(_, text)| has_lint(text)).map(|(path, _)| path.as_str()).collect();
    let pure = Regex::new(r"(?m)^//!.*\bPure\b").expect("a valid pattern");
    let pure: Vec<_> = sources.iter().filter(|(_, text)| pure.is_match(text)).collect();
    assert!(pure.len() > 40, "only {} pure modules were found", pure.len());
    let without = pure.into_iter().filter(|(path, _)| !denies_methods(path, &denying));
    none(
        &without.map(|(path, _)| path.clone()).collect::<Vec<_>>(),
        "a module that says `Pure` has the lint of clippy.toml, or is in one that has it",
    );
}

#[test]
fn code_asks_for_rules_of_feature_levels_and_compares_none_with_a_constant() {
    let comparison =
        Regex::new(r"(?:[^=\-]>|[<>=!]=|<)\s*(?:\w+::)*FeatureLevel::[A-Z]").expect("a valid pattern");
    assert!(comparison.is_match(concat!("level >= Feature", "Level::NEWEST")));
    let sources = sources();
    // Tests say by themselves what they expect at a level.
    let comparing =
        sources.iter().filter(|(path, text)| !path.contains("tests") && comparison.is_match(text));
    none(
        &comparing.map(|(path, _)| path.clone()).collect::<Vec<_>>(),
        "what differs between feature levels is a gate in `model/feature_level.rs`",
    );
}

#[test]
fn the_live_code_knows_only_this_release_and_the_last_one() {
    let sources = sources();
    let offending = |pattern: &str, is_allowed: fn(&str) -> bool| {
        let pattern = Regex::new(pattern).expect("a valid pattern");
        let live = |text: &str| {
            text.split("#[cfg(test)]\nmod tests").next().is_some_and(|code| pattern.is_match(code))
        };
        let found = sources.iter().filter(|(path, text)| {
            !path.contains("tests") && !path.starts_with("xtask") && !is_allowed(path) && live(text)
        });
        Vec::from_iter(found.map(|(path, _)| path.clone()))
    };
    none(
        &offending(r"\b(?:since|require|VERSION|RELEASE)_0_\d|#\[deprecated", |path| path.contains("/past")),
        "only `past` names an earlier release",
    );
    none(
        &offending(r"\.reads_newest\(", |path| !path.starts_with("scheduler/state/src/apply/")),
        "new behaviour enters `apply` as a command or a field, not as a question about the release",
    );
    let files =
        Vec::from_iter(sources.iter().map(|(path, _)| path.clone()).filter(|path| path.contains("/older_")));
    none(&files, "programs before the last release are turned away at the door");
}

#[test]
fn functions_take_plain_parameters_or_structs() {
    // This file is one of the sources, so the functions of the sample have another keyword here.
    let sample = "def one(a: u8, (b, c): (u8, u8)) {}\ndef two(a: &(u8, u8)) {}\ndef three((a, b): Alias) {}\n\
        def plain(a: &[(u8, u8)], b: &(dyn A + Send)) {\n    let closure = |a: (u8, u8)| a;\n}\n\
        impl A for B {\n    def of_trait(a: (u8, u8)) {}\n}\n\
        #[cfg(test)]\nmod tests {\n    def of_test(a: (u8, u8)) {}\n}\n";
    let found = functions_with_tuples(&[("a.rs".to_owned(), sample.replace("def ", "fn "))]);
    assert_eq!(found, ["a.rs: one", "a.rs: two", "a.rs: three"]);
    none(
        &functions_with_tuples(&sources()),
        "a function takes plain parameters, or a struct where several of them are one thing",
    );
}

#[test]
fn each_reference_that_a_comment_cites_exists() {
    // Comments cite these files by name; other documents have a path.
    let citation = Regex::new(r"(?:^|[\s(]|conformance/rules/)([\w-]+\.md)\b").expect("a valid pattern");
    let folder = root().join("tests/conformance/rules");
    let mut missing = Vec::new();
    for (place, comment) in comments(&sources()) {
        let cited = citation.captures_iter(&comment).map(|found| found.get(1).unwrap().as_str());
        missing
            .extend(cited.filter(|name| !folder.join(name).exists()).map(|name| format!("{place}: {name}")));
    }
    none(&missing, "comments cite files of tests/conformance/rules");
}

#[test]
fn names_of_tests_begin_with_their_subject() {
    let test = Regex::new(r"(?m)^\s*#\[(?:\w+::)?test\b.*\n(?:\s*(?:#|//).*\n)*\s*(?:async )?fn (\w+)")
        .expect("a valid pattern");
    let (mut count, mut vague) = (0, Vec::new());
    for (path, text) in sources() {
        for found in test.captures_iter(&text) {
            let name = &found[1];
            count += 1;
            if name.starts_with("what_") || name.starts_with("who_") {
                vague.push(format!("{path}: {name}"));
            }
        }
    }
    assert!(count > 1000, "only {count} tests were found");
    none(&vague, "the name of a test says subject, condition and result");
}

/// Returns the top-level modules of a crate that are in a cycle or use one, each with those of them that it uses. `files` are the
/// paths below `src`, and their texts.
fn modules_in_cycles<'a>(files: &[(&'a str, &str)]) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let pattern = |text: &str| Regex::new(text).expect("a valid pattern");
    let ignored = pattern(r"(?ms)^\s*//.*?$|^#\[cfg\(test\)\]\n(?:use .*?;|(?:pub\S* )?mod \w+ \{.*)");
    let (path, word) = (pattern(r"\b(crate|super)::(\w+|\{[^;]*)"), pattern(r"(::\{[^{}]*\}|::\w+)|\w+"));
    let export = pattern(r"(?m)^(?:pub\S* )?use (?:crate::|self::)?(\w+)::([^;]*)");
    let module = |file: &'a str| file.split(['/', '.']).next().unwrap_or_default();
    let (roots, files): (Vec<_>, Vec<_>) = files
        .iter()
        .filter(|(file, _)| !file.contains("test"))
        .partition(|(file, _)| matches!(*file, "lib.rs" | "main.rs"));
    let mut owners: BTreeMap<&str, &str> =
        files.iter().map(|&(file, _)| (module(file), module(file))).collect();
    // `crate::NAME` may be what the root has imported from a module.
    for found in roots.iter().flat_map(|&(_, text): &(&str, &str)| export.captures_iter(text)) {
        let Some(&owner) = owners.get(&found[1]) else { continue };
        for name in found.get(2).unwrap().as_str().split([',', '{', '}', ':', ' ', '\n']) {
            owners.entry(name).or_insert(owner);
        }
    }
    let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (file, text) in files {
        let is_top = !file.trim_end_matches("/mod.rs").contains('/');
        for found in
            path.captures_iter(&ignored.replace_all(text, "")).filter(|found| is_top || &found[1] == "crate")
        {
            let used = word.find_iter(&found[2]).filter_map(|name| owners.get(name.as_str()).copied());
            uses.entry(module(file)).or_default().extend(used.filter(|used| *used != module(file)));
        }
    }
    loop {
        let left: BTreeSet<&str> = uses.keys().copied().collect();
        uses.values_mut().for_each(|used| used.retain(|name| left.contains(name)));
        uses.retain(|_, used| !used.is_empty());
        if uses.len() == left.len() {
            return uses;
        }
    }
}

#[test]
fn the_top_level_modules_of_a_crate_form_no_cycle() {
    let sample = [
        ("lib.rs", "pub use b::B;"),
        ("a.rs", "use crate::{B, c::b};"),
        ("b/x.rs", "crate::a::f()"),
        ("c.rs", ""),
    ];
    assert_eq!(modules_in_cycles(&sample).into_keys().collect::<Vec<_>>(), ["a", "b"]);
    let sources = sources();
    let mut crates: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, text) in &sources {
        let Some((name, file)) = path.split_once("/src/") else { continue };
        // The past is a part of the model that is kept apart: it adds methods to the model's types, which call them.
        if !file.starts_with("past/") {
            crates.entry(name).or_default().push((file, text));
        }
    }
    // Its actors own their message types, and send them to each other through one bus.
    crates.remove("tests/simulation");
    let cycles = crates.iter().map(|(name, files)| (name, modules_in_cycles(files)));
    let cycles = cycles.filter(|(_, uses)| !uses.is_empty()).map(|(name, uses)| format!("{name}: {uses:?}"));
    none(&cycles.collect::<Vec<_>>(), "the top-level modules of a crate form no cycle");
}

#[test]
fn no_folder_of_verbs_imports_another() {
    let path = Regex::new(r"\b(crate::verbs::|(?:super::)+)([a-z_]+|[{*])").expect("a valid pattern");
    let imports = |file: &str, text: &str| {
        let depth = file.trim_end_matches("/mod.rs").split('/').count();
        let leaves = |found: &regex::Captures<'_>| {
            found[1].starts_with("crate") || found[1].matches("super").count() == depth
        };
        let others =
            path.captures_iter(text.split("#[cfg(test)]\nmod tests {").next().unwrap()).filter(leaves);
        Vec::from_iter(
            others
                .filter(|found| file.split('/').next() != Some(&found[2]))
                .map(|found| format!("{file}: {}", &found[0])),
        )
    };
    assert_eq!(imports("a/b.rs", "super::c super::super::d crate::verbs::a crate::verbs::e").len(), 2);
    let sources = sources();
    let verbs =
        sources.iter().filter_map(|(file, text)| Some((file.strip_prefix("cli/commands/src/verbs/")?, text)));
    none(
        &Vec::from_iter(verbs.flat_map(|(file, text)| imports(file, text))),
        "what folders of verbs share belongs beside `verbs`, as `lookups` does",
    );
}

/// Returns the lines of `cargo tree` with these options, each once.
fn cargo_tree(options: &[&str]) -> BTreeSet<String> {
    let mut cargo = crate::command(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix", "none"]);
    let output = cargo.args(options).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

/// Returns the names of the packages that `cargo tree` lists with these options, without those that only tests use.
fn packages(options: &[&str]) -> BTreeSet<String> {
    let lines = cargo_tree(&[&["--edges", "normal"], options].concat());
    lines.iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn pure_crates_do_not_depend_on_tokio() {
    let pure = ["spec", "routes", "state", "planner", "diagnosis", "views", "ui"];
    let pure = pure.map(|name| format!("gantry-{name}"));
    let all = packages(&["--workspace", "--depth", "0"]);
    let with_tokio = packages(&["--workspace", "--invert", "tokio"]);
    let wrong = pure.into_iter().filter(|name| !all.contains(name) || with_tokio.contains(name));
    none(&wrong.collect::<Vec<_>>(), "each pure crate exists, and does not depend on tokio");
}

#[test]
fn an_edit_of_a_server_rebuilds_no_client_and_one_of_the_client_no_server() {
    let client = packages(&["--package", "clusterctl-commands", "--all-features"]);
    let servers = packages(&["--package", "gantry-scheduler", "--package", "gantry-agent"]);
    for name in ["agent", "backups", "consensus", "dns", "ingress", "master", "rest", "state"] {
        let name = format!("gantry-{name}");
        assert!(servers.contains(&name), "the servers have no {name}");
        assert!(!client.contains(&name), "the client depends on {name}");
    }
    for name in ["client", "compose", "slurm"] {
        let name = format!("gantry-{name}");
        assert!(client.contains(&name), "the client has no {name}");
        assert!(!servers.contains(&name), "a server depends on {name}");
    }
    assert!(!packages(&["--package", "gantry-consensus"]).contains("gantry-spec"));
}

#[test]
fn the_tests_of_one_crate_use_the_libraries_of_the_whole_build() {
    let whole = cargo_tree(&["--workspace", "--exclude", "bench", "--format", "{p} {f}"]);
    let alone = cargo_tree(&["--package", "test-features", "--format", "{p} {f}"]);
    // Packages of the workspace are listed with their path. Those that are only programs can't be dependencies.
    let missing = whole.difference(&alone).filter(|line| !line.contains(" (/"));
    let different = Vec::from_iter(alone.difference(&whole).chain(missing).cloned());
    none(&different, "tests/features/Cargo.toml asks for the same libraries and features as the workspace");
}
