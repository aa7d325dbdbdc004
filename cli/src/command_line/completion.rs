//! `clusterctl completions` writes scripts for shells. They call `clusterctl complete`, which lists the names of the cluster that
//! the word at the cursor can be.

use std::iter;
use std::process::ExitCode;

use clap::{Arg, Command, CommandFactory, Parser};
use clap_complete::Shell;
use commands::output::terminal;

use super::known_names::known_names;
use crate::args::Cli;

/// Things of the cluster that have names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedThing {
    App,
    /// A version of the app that the argument before names.
    Version,
    /// A container of the pod that the argument before names.
    Container,
    Group,
    Job,
    Task,
    Deployment,
    Agent,
    Master,
    Secret,
    /// A group that has a policy. It may have no apps yet.
    Policy,
    /// A token of people and programs.
    AccessToken,
    /// A token with which machines join.
    JoinToken,
}

use NamedThing::{
    AccessToken, Agent, App, Container, Deployment, Group, Job, JoinToken, Master, Policy, Secret, Task,
    Version,
};

/// Arguments that are names of the cluster: the verb, the argument, and what it can name. Where an argument names an app or a
/// group, the beginning that several apps have in common is the group.
const NAMED: &[(&str, &str, &[NamedThing])] = &[
    ("status", "app", &[App]),
    ("apps", "app", &[App]),
    ("apps", "ids", &[App]),
    ("releases", "app", &[App]),
    ("maintenance-mode", "app", &[App]),
    ("error-pages", "app", &[App]),
    ("queue", "app", &[App]),
    ("deployments", "deployment", &[Deployment]),
    ("jobs", "job", &[Job]),
    ("tasks", "app", &[App]),
    ("routes", "app", &[App]),
    ("requests", "app", &[App]),
    ("promote", "app", &[App]),
    ("scale", "app", &[App]),
    ("restart", "app", &[App]),
    ("rollback", "app", &[App]),
    ("rollback", "to_version", &[Version]),
    ("remove", "ids", &[App]),
    ("exec", "id", &[App, Task]),
    ("forward", "id", &[App, Task]),
    ("logs", "id", &[App, Task, Job]),
    ("exec", "container", &[Container]),
    ("logs", "container", &[Container]),
    ("kill", "task", &[Task]),
    ("run", "name", &[Job]),
    ("runs", "id", &[Job]),
    ("stop", "run", &[Job]),
    ("attach", "run", &[Job]),
    ("collect", "run", &[Job]),
    ("agents", "agent", &[Agent]),
    ("volumes", "volume", &[App, Job]),
    ("volumes", "to", &[Agent]),
    ("backups", "name", &[App, Job]),
    ("backups", "to", &[Agent]),
    ("masters", "name", &[Master]),
    ("masters", "to", &[Master]),
    ("tokens", "id", &[JoinToken]),
    ("tokens", "token", &[AccessToken, JoinToken]),
    ("tokens", "group", &[Group]),
    ("policies", "group", &[Group, Policy]),
    ("quotas", "group", &[Group]),
    ("usage", "group", &[Group]),
    ("secrets", "name", &[Secret]),
];
/// What the arguments of `remove --group` can name.
const REMOVED_GROUPS: &[NamedThing] = &[Group];

/// The beginning of the function that completes command lines, in the scripts for bash and zsh.
const FUNCTION: &str = "_clusterctl() {\n";
/// Completes names in bash. Where a name belongs, files are not offered, also if there is no name.
const BASH_NAMES: &str = r#"    local names typed hidden
    if names=$("$1" complete -- "${COMP_WORDS[@]:0:COMP_CWORD+1}" 2>/dev/null); then
        compopt +o bashdefault +o default 2>/dev/null
        COMPREPLY=()
        [[ -z $names ]] || mapfile -t COMPREPLY <<< "$names"
        # Bash replaces only what follows the last colon, for example in a version.
        typed=${COMP_LINE:0:COMP_POINT}
        typed=${typed##* }
        typed=${typed%"${typed##*:}"}
        [[ $COMP_WORDBREAKS != *:* ]] || COMPREPLY=("${COMPREPLY[@]#"$typed"}")
        return 0
    fi
    [[ $2 == -* ]] || hidden='-*'
"#;
/// How the script for bash lists the options and verbs that a word can be.
const BASH_OPTIONS: &str = r#"compgen -W "${opts}" --"#;
/// Lists the verbs without the options, unless the word begins like an option. Where nothing is left, bash offers files.
const BASH_OPTIONS_TYPED: &str = r#"compgen -W "${opts}" -X "${hidden}" --"#;
/// Completes names in zsh.
const ZSH_NAMES: &str = r#"    local names
    if names=$("$words[1]" complete -- "${(@)words[1,CURRENT]}" 2>/dev/null); then
        compadd -- ${(f)names}
        return
    fi
"#;
/// Completes names in fish, after the rules for verbs and options.
const FISH_NAMES: &str = r#"
function __clusterctl_names
    set -l current (commandline -ct)
    set -l words (commandline -opc)
    set -g __clusterctl_names ($words[1] complete -- $words "$current" 2>/dev/null)
end
complete -c clusterctl -n __clusterctl_names -f -a '$__clusterctl_names'
"#;

/// Returns the completion script for a shell.
pub fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible(&Cli::command()), "clusterctl", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    match shell {
        Shell::Bash => {
            let script = script.replace(BASH_OPTIONS, BASH_OPTIONS_TYPED);
            script.replacen(FUNCTION, &[FUNCTION, BASH_NAMES].concat(), 1)
        }
        Shell::Zsh => script.replacen(FUNCTION, &[FUNCTION, ZSH_NAMES].concat(), 1),
        Shell::Fish => script + FISH_NAMES,
        _ => script,
    }
}

/// Returns the command line without its hidden verbs, which the scripts would offer.
fn visible(cli: &Command) -> Command {
    let verbs = cli.get_subcommands().filter(|verb| !verb.is_hide_set()).cloned();
    Command::new("clusterctl")
        .version(env!("CARGO_PKG_VERSION"))
        .propagate_version(true)
        .args(cli.get_arguments().cloned())
        .subcommands(verbs)
}

/// Prints the names that the last of these words can be. Fails if it is no name.
pub fn complete(words: Vec<String>) -> ExitCode {
    let words = joined(words);
    let mut cli = Cli::command();
    // Gives each verb the global options.
    cli.build();
    let Some(NamedWord { things, global, before }) = named_word(&cli, &words) else {
        return ExitCode::FAILURE;
    };
    // Other options do not matter, and may be incomplete.
    let line = iter::once("clusterctl").chain(global).chain(["apps"]);
    if let (Ok(cli), Some(beginning)) = (Cli::try_parse_from(line), words.last()) {
        let names = known_names(&cli.client, things, before, beginning);
        names.iter().for_each(|name| terminal::print(name));
    }
    ExitCode::SUCCESS
}

/// Joins the parts of words that bash takes apart at colons and equals signs.
fn joined(parts: Vec<String>) -> Vec<String> {
    let (mut words, mut is_open) = (Vec::<String>::new(), false);
    for part in parts {
        let is_separator = matches!(part.as_str(), ":" | "=");
        match words.last_mut() {
            Some(word) if is_separator || is_open => word.push_str(&part),
            _ => words.push(part),
        }
        is_open = is_separator;
    }
    words
}

/// The last word of a command line, if it is a name.
struct NamedWord<'w> {
    /// What it can name.
    things: &'static [NamedThing],
    /// The global options before it.
    global: Vec<&'w str>,
    /// The argument before it that belongs to no option; empty if there is none.
    before: &'w str,
}

/// Returns what the last word of a command line can name. `None` if it is no name.
fn named_word<'w>(cli: &Command, words: &'w [String]) -> Option<NamedWord<'w>> {
    let (current, before) = words.split_last()?;
    let (mut command, mut verb, mut position) = (cli, None, 0);
    let (mut option, mut global, mut removes_groups) = (None::<&Arg>, Vec::new(), false);
    let mut argument_before = "";
    // The first word is the program.
    for word in before.iter().skip(1) {
        if let Some(option) = option.take() {
            global.extend(option.is_global_set().then_some(word.as_str()));
        } else if word == "--" {
            // A command for a task follows.
            return None;
        } else if word.len() > 1 && word.starts_with('-') {
            let given = option_named(command, word)?;
            global.extend(given.is_global_set().then_some(word.as_str()));
            removes_groups |= command.get_name() == "remove" && word == "--group";
            option = Some(given).filter(|given| given.get_action().takes_values() && !word.contains('='));
        } else if let Some(found) = command.find_subcommand(word) {
            verb = verb.or(Some(found.get_name()));
            (command, position) = (found, 0);
        } else {
            position += 1;
            argument_before = word;
        }
    }
    let argument = match option {
        Some(option) => option,
        None if current.starts_with('-') => return None,
        None => positional(command, position)?,
    };
    let id = argument.get_id().as_str();
    let (_, _, things) = NAMED.iter().find(|(at, name, _)| Some(*at) == verb && *name == id)?;
    let things = if removes_groups { REMOVED_GROUPS } else { *things };
    Some(NamedWord { things, global, before: argument_before })
}

/// Returns the option that a word such as `--tail`, `--tail=5` or `-n` gives.
fn option_named<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    let mut options = command.get_arguments();
    match word.strip_prefix("--") {
        Some(long) => {
            let name = long.split('=').next();
            options.find(|option| option.get_long() == name)
        }
        // The last of several letters may have a value.
        None => options.find(|option| option.get_short() == word.chars().last()),
    }
}

/// Returns the argument at this position. The last one may take all further words.
fn positional(command: &Command, position: usize) -> Option<&Arg> {
    let takes_several = |arg: &&Arg| arg.get_num_args().is_some_and(|count| count.max_values() > 1);
    let at_position = command.get_positionals().nth(position);
    at_position.or_else(|| command.get_positionals().last().filter(takes_several))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn a_word_is_completed_by_what_it_names() {
        let mut cli = Cli::command();
        cli.build();
        for (line, expected) in [
            ("clusterctl status ", &[App][..]),
            ("clusterctl -o json scale /sh", &[App]),
            ("clusterctl scale /shop/web ", &[]),
            ("clusterctl rollback /shop/web --force 2020", &[Version]),
            ("clusterctl remove /a /b", &[App]),
            ("clusterctl remove --wipe --group /a", &[Group]),
            ("clusterctl logs -f -n 20 /shop", &[App, Task, Job]),
            ("clusterctl logs /shop/web --container ", &[Container]),
            ("clusterctl logs -n ", &[]),
            ("clusterctl logs --fol", &[]),
            ("clusterctl queue retry ", &[App]),
            ("clusterctl jobs start rep", &[Job]),
            ("clusterctl agents drain no", &[Agent]),
            ("clusterctl agents ", &[]),
            ("clusterctl masters transfer ", &[Master]),
            ("clusterctl tokens revoke ", &[AccessToken, JoinToken]),
            ("clusterctl tokens create deploy --group /", &[Group]),
            ("clusterctl secrets put shop/KEY ", &[]),
            ("clusterctl exec /shop/web -- ca", &[]),
            ("clusterctl deploy web", &[]),
            ("clusterctl sta", &[]),
        ] {
            let found = named_word(&cli, &words(line)).map(|word| word.things);
            assert_eq!(found.unwrap_or_default(), expected, "{line}");
        }
    }

    #[test]
    fn each_named_argument_exists() {
        let cli = Cli::command();
        for (verb, argument, _) in NAMED {
            let verb = cli.find_subcommand(verb).unwrap();
            let has =
                |command: &Command| command.get_arguments().any(|arg| arg.get_id().as_str() == *argument);
            assert!(has(verb) || verb.get_subcommands().any(has), "{} {argument}", verb.get_name());
        }
    }

    #[test]
    fn names_come_from_the_masters_that_the_line_names() {
        let mut cli = Cli::command();
        cli.build();
        let line = joined(words("clusterctl --master http : //a : 1 status --watch --ca = f /w"));
        assert_eq!(named_word(&cli, &line).unwrap().global, ["--master", "http://a:1", "--ca=f"]);
    }

    #[test]
    fn scripts_complete_names_and_offer_no_hidden_verb() {
        for (shell, names) in [
            (Shell::Bash, BASH_NAMES),
            (Shell::Zsh, ZSH_NAMES),
            (Shell::Fish, FISH_NAMES),
            (Shell::Elvish, ""),
        ] {
            let script = script(shell);
            assert!(script.contains(names) && script.contains("rollback"), "{shell}: {script}");
            assert!(!script.contains("standby") && !script.contains("shim"), "{shell}: {script}");
        }
    }
}
