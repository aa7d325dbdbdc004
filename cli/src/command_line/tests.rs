//! Tests of the grammar: its help, its earlier spellings, and the commands that the product prints.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory};
use regex::Regex;

use super::help::GROUPS;
use crate::args::Cli;

#[test]
fn the_help_lists_each_command_once_and_on_one_line() {
    let cli = Cli::command();
    let shown = Vec::from_iter(cli.get_subcommands().filter(|verb| !verb.is_hide_set()));
    let mut listed = Vec::from_iter(
        GROUPS.iter().flat_map(|(_, first, more)| [first, more]).flat_map(|it| it.split_whitespace()),
    );
    listed.sort_unstable();
    assert_eq!(listed, Vec::from_iter(BTreeSet::from_iter(shown.iter().map(|verb| verb.get_name()))));
    let long = Vec::from_iter(
        shown.iter().map(|verb| verb.get_about().unwrap().to_string()).filter(|it| it.len() > 64),
    );
    assert!(long.is_empty(), "{long:?}");
}

/// Returns the first word that the help does not list, although the program accepts it.
fn unlisted<'w>(mut command: &Command, words: &[&'w str]) -> Option<&'w str> {
    words.iter().copied().take_while(|word| *word != "--").find(|word| {
        match (command.find_subcommand(word), word.strip_prefix("--")) {
            (Some(verb), _) => {
                command = verb;
                verb.is_hide_set() || !verb.get_name_and_visible_aliases().contains(word)
            }
            (None, Some(long)) => command.get_arguments().any(|it| {
                it.get_aliases().is_some_and(|all| all.contains(&long))
                    || it.is_hide_set() && it.get_long() == Some(long)
            }),
            (None, None) => false,
        }
    })
}

/// Whether the command parses once its gaps, such as `{app}` and `HOST`, are filled.
fn parses(cli: &mut Command, words: &[&str]) -> bool {
    let is_gap = |word: &&str| {
        word.contains('{')
            || word.trim_start_matches("ssh://").starts_with(|c: char| c.is_ascii_uppercase())
            || *word == "..."
    };
    let Some(place) = words.iter().position(is_gap) else {
        if words == ["help", "--all"] {
            return true;
        }
        let parsed = cli.try_get_matches_from_mut(["clusterctl"].iter().chain(words));
        return parsed.map_or_else(
            |error| matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion),
            |_| true,
        );
    };
    let noun =
        words[..place].iter().fold(&*cli, |command, word| command.find_subcommand(word).unwrap_or(command));
    let choices =
        noun.get_arguments().flat_map(|it| it.get_possible_values()).map(|it| it.get_name().to_owned());
    // Further options may follow a word, as in `protect{option}`.
    let stem = words[place].split('{').next().filter(|stem| !is_gap(stem)).unwrap_or_default();
    let values = match stem.starts_with('-') && !stem.ends_with('=') {
        true => vec![stem],
        false => vec![
            stem,
            "1",
            "10.0.0.1",
            "10.0.0.1:1",
            "ssh://a",
            "a=1",
            "--name a --data-dir a",
            "--ip 10.0.0.1 --data-dir a",
            "gantry-agent-00000000-00000000000000000000000000000000-00000000000000000000000000000000",
            "0123456789abcdef0123456789abcdef",
            "2020-01-01T00:00:00Z",
        ],
    };
    let fillings = Vec::from_iter(
        values
            .into_iter()
            .map(str::to_owned)
            .chain(noun.get_subcommands().map(|it| it.get_name().to_owned()))
            .chain(choices),
    );
    fillings.iter().filter(|word| !is_gap(&word.as_str()) && *word != "help").any(|word| {
        let filled = Vec::from_iter(word.split_whitespace());
        let begun = cli.try_get_matches_from_mut(["clusterctl"].iter().chain(&words[..place]).chain(&filled));
        let hopeless = [ErrorKind::ValueValidation, ErrorKind::InvalidValue, ErrorKind::UnknownArgument];
        !begun.is_err_and(|error| hopeless.contains(&error.kind()))
            && parses(cli, &[&words[..place], &filled, &words[place + 1..]].concat())
    })
}

/// Problems, errors, alerts and pages take their commands from these files. The drill pastes those that it meets.
#[test]
fn each_command_that_the_product_prints_can_be_pasted_and_has_the_listed_spelling() {
    let mut cli = Cli::command();
    assert!(!parses(&mut cli, &["volumes", "failover"]) && !parses(&mut cli, &["scale", "{app}", "many"]));
    assert_eq!(unlisted(&cli, &["run", "--detach"]), Some("--detach"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut paths =
        ["cli", "libs", "agent/src", "scheduler", "contrib/prometheus"].map(|path| root.join(path)).to_vec();
    let command = Regex::new(
        r#"(?:[`"]|: |&& |sudo |  )clusterctl ([^ "][^`"\\]*?)(?:[`"\\;)]|[.,] [^(]| [ >|&(<]| 2>|\b\.")"#,
    )
    .unwrap();
    let (template, mut count, mut wrong) = (Regex::new(r"\{\{ .*? \}\}").unwrap(), 0, Vec::new());
    while let Some(path) = paths.pop() {
        // The help has examples for a shell.
        if path.file_stem().is_some_and(|name| name == "tests" || name == "args") {
            continue;
        }
        paths.extend(fs::read_dir(&path).into_iter().flatten().map(|file| file.unwrap().path()));
        if path.extension().is_none_or(|kind| kind != "rs" && kind != "yml") {
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim);
        // A text goes on in the next line after a backslash.
        let code =
            Vec::from_iter(lines.filter(|line| !line.starts_with("//"))).join("\n").replace("\\\n", "");

        for found in command.captures_iter(&template.replace_all(&code, "{}")) {
            // Markup goes on with a value after a space.
            let words = Vec::from_iter(
                found[1]
                    .split_whitespace()
                    .chain(found[1].ends_with(' ').then_some(["{}"; 2]).into_iter().flatten()),
            );
            // Pages append names.
            let words =
                [&words[..], if path.starts_with(root.join("scheduler/ui")) { &["NAME"] } else { &[] }]
                    .concat();

            if !parses(&mut cli, &words) || unlisted(&cli, &words).is_some() {
                wrong.push(format!("{}: {}", path.strip_prefix(&root).unwrap().display(), &found[1]));
            }
            count += 1;
        }
    }
    assert!(wrong.is_empty() && count > 300, "of {count} commands:\n{}", wrong.join("\n"));
}
