//! `clusterctl reference`: prints all verbs with their options as Markdown. `cargo xtask docs` writes it to `docs/commands.md`.

use std::fmt::Write as _;

use clap::{Arg, Command};

/// Returns the page.
pub fn page(mut program: Command) -> String {
    // Gives the verbs their full names and the global options.
    program.build();
    let mut page = String::from(
        "# CLI reference\n\n`clusterctl SUBCOMMAND --help` prints the same. Options with a value also take it as \
         `--option=VALUE`.\n\n## Connection and output options\n\n",
    );
    add_arguments(&mut page, program.get_arguments());
    for verb in verbs(&program) {
        add_verb(&mut page, &program, verb, 2);
    }
    page
}

fn verbs(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|verb| !verb.is_hide_set() && verb.get_name() != "help")
}

/// Adds a verb, and the verbs below it, such as `agents drain`.
fn add_verb(page: &mut String, program: &Command, verb: &Command, level: usize) {
    let name = verb.get_bin_name().unwrap_or_default();
    let about = verb.get_long_about().or(verb.get_about()).map(ToString::to_string).unwrap_or_default();
    let usage = verb.clone().render_usage().to_string();
    let usage = usage.lines().map(|line| line.trim_start_matches("Usage:").trim()).collect::<Vec<_>>();
    let _ = write!(page, "{} {name}\n\n{}\n\n", "#".repeat(level), sentence(&about));
    let _ = write!(page, "```text\n{}\n```\n\n", usage.join("\n"));
    // `install master` and `install agent` take all options of the service that they install.
    let service = name.strip_prefix("clusterctl install ").and_then(|name| program.find_subcommand(name));
    let listed: Vec<String> = service.into_iter().flat_map(Command::get_arguments).map(row).collect();
    if let Some(service) = service.map(Command::get_name) {
        let _ = write!(page, "In addition to [the options of `{service}`](#clusterctl-{service}):\n\n");
    }
    add_arguments(
        page,
        verb.get_arguments().filter(|argument| !argument.is_global_set() && !listed.contains(&row(argument))),
    );
    if let Some(help) = verb.get_after_help() {
        let _ = write!(page, "```text\n{}\n```\n\n", help.to_string().trim());
    }
    for verb in verbs(verb) {
        add_verb(page, program, verb, level + 1);
    }
}

/// Adds a table of arguments and options, unless there are none.
fn add_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let shown = arguments.filter(|argument| {
        !argument.is_hide_set() && !matches!(argument.get_id().as_str(), "help" | "version")
    });
    let rows: Vec<String> = shown.map(row).collect();
    if !rows.is_empty() {
        let _ = write!(page, "| argument | default | meaning |\n|---|---|---|\n{}\n", rows.concat());
    }
}

fn row(argument: &Arg) -> String {
    let defaults: Vec<_> =
        argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let is_shown = !defaults.is_empty() && !argument.is_hide_default_value_set() && takes_value(argument);
    let default = if is_shown { format!("`{}`", defaults.join(",")) } else { String::new() };
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut meaning = sentence(&help);
    let values = argument.get_possible_values();
    let values =
        values.iter().filter(|value| !value.is_hide_set()).map(|value| format!("`{}`", value.get_name()));
    let values: Vec<String> = values.collect();
    if takes_value(argument) && !values.is_empty() {
        let _ = write!(meaning, " One of {}.", values.join(", "));
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(meaning, " Environment variable: `{}`.", variable.to_string_lossy());
    }
    // clap displays the short name only if there is no long one.
    let short = argument
        .get_long()
        .and(argument.get_short())
        .map(|short| format!("`-{short}`, "))
        .unwrap_or_default();
    format!("| {short}`{}` | {} | {} |\n", cell(&argument.to_string()), cell(&default), cell(&meaning))
}

fn takes_value(argument: &Arg) -> bool {
    argument.get_action().takes_values()
}

/// Returns a text on one line, with a full stop.
fn sentence(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.is_empty() || line.ends_with(['.', ':', '?', '!']) { line } else { format!("{line}.") }
}

/// Returns a text as a cell of a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_page_has_each_verb_with_its_options() {
        let page = page(Cli::command());
        assert!(page.contains("\n## clusterctl deploy\n\nCreate or change apps"), "{page}");
        assert!(page.contains("\n### clusterctl agents drain\n"), "{page}");
        assert!(page.contains("\n| `--timeout <TIME>` | `10m` | Maximum time"), "{page}");
        assert!(page.contains("clusterctl deploy [OPTIONS] <FILE>"), "{page}");
        assert!(page.contains("\n| `-o`, `--output <OUTPUT>` |"), "{page}");
        assert_eq!(page.matches("\n| `--bootstrap` |").count(), 1, "{page}");
        assert_eq!(page.matches("CLUSTERCTL_MASTER").count(), 1, "{page}");
        assert!(!page.contains("clusterctl shim") && !page.contains("clusterctl help"), "{page}");
    }
}
