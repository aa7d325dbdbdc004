//! Says what to write here when a user types a verb of Docker, Compose, Swarm, Nomad or Kubernetes, `run` as with Docker, or a
//! negative number.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::settings::verb_place;

/// Verbs of other programs, with what takes their place.
const FOREIGN_VERBS: &[(&[&str], &str)] = &[
    (&["ps", "ls", "list", "get"], "`clusterctl apps` lists apps, and `clusterctl tasks` their tasks"),
    (
        &["up"],
        "`clusterctl compose up` runs a Compose project, and `clusterctl deploy FILE` creates or changes apps",
    ),
    (&["create", "update", "set"], "`clusterctl deploy FILE` creates or changes apps"),
    (&["plan", "diff", "validate"], "`clusterctl deploy FILE --plan` shows what would change"),
    (
        &["down", "rm", "delete", "purge"],
        "`clusterctl remove APP` removes an app, and `clusterctl remove --group GROUP` all apps of a group",
    ),
    (
        &["service", "stack", "alloc"],
        "`clusterctl apps` lists apps, `clusterctl deploy FILE` changes them, and `clusterctl status APP` explains one",
    ),
    (
        &["job"],
        "`clusterctl jobs` lists jobs, which end; what does not end is an app: `clusterctl deploy FILE` starts it",
    ),
    (
        &["edit", "export"],
        "`clusterctl apps show APP > app.json` writes the definition of an app to a file, which `clusterctl deploy app.json` takes",
    ),
    (&["describe", "inspect", "info"], "`clusterctl status APP` says how an app is doing, and why"),
    (
        &["start"],
        "`clusterctl deploy FILE` starts an app, and `clusterctl scale APP 1` one that has no instances",
    ),
    (&["pause", "suspend"], "`clusterctl scale APP 0` ends the tasks of an app and keeps its definition"),
    (
        &["rollout", "revert", "undo"],
        "`clusterctl rollback APP` rolls back, and `clusterctl restart APP` replaces all tasks",
    ),
    (&["history"], "`clusterctl releases list APP` lists the versions of an app"),
    (&["show"], "`clusterctl apps show APP` prints the definition of an app"),
    (
        &["backup"],
        "`clusterctl backups` shows the backups of volumes, and `clusterctl masters backup FILE` saves the masters' state",
    ),
    (
        &["restore", "recover"],
        "`clusterctl backups restore NAME` restores a volume, and `clusterctl masters --help` has the commands for lost masters",
    ),
    (&["notify"], "`clusterctl alerts` lists the channels for notifications"),
    (&["sh", "shell", "ssh"], "`clusterctl exec APP -- sh` opens a shell in a task"),
    (
        &["node", "nodes", "cordon", "drain", "uncordon"],
        "`clusterctl machines` lists the machines, and `clusterctl agents drain HOST` empties one",
    ),
    (&["server", "manager", "operator"], "`clusterctl masters` lists the masters"),
    (&["swarm"], "`clusterctl init --ip IP` starts a cluster, and prints the command with which others join"),
    (&["monitor"], "`clusterctl events` prints events as they happen"),
    (&["stats"], "`clusterctl top` shows which agents and tasks use the most"),
    (
        &["version"],
        "`clusterctl --version` prints the version of this program, and `clusterctl releases list APP` those of an app",
    ),
];

/// The same for verbs below `compose`.
const COMPOSE_VERBS: &[(&[&str], &str)] = &[
    (
        &["attach"],
        "`clusterctl compose exec SERVICE sh` opens a shell, and `clusterctl compose logs` prints the output",
    ),
    (&["scale"], "`clusterctl compose up --scale web=3` sets the number of replicas"),
    (
        &["pause", "unpause"],
        "`clusterctl compose stop` and `clusterctl compose start` keep the files of containers",
    ),
    (&["create", "push", "watch"], "`clusterctl compose up --build` builds the images and deploys them"),
    (&["stats"], "`clusterctl top` shows which agents and tasks use the most"),
];

/// What takes the place of `token reset`.
const RESET_TOKEN: &str = "`clusterctl tokens create admin` replaces a lost token. On the machine of the leading master root needs \
                           none for it";

fn is_negative(arg: &str) -> bool {
    arg.starts_with('-') && arg.parse::<f64>().is_ok()
}

/// Adds a tip to the error about a command line whose verb is one of another program, that has a command behind `run` or an output
/// as an option of `logs`, or that resets a token. For a negative number the tip takes the place of the advice to write the number
/// behind two dashes, which would be refused, too.
pub fn add_tip(error: &mut clap::Error, args: &[OsString], cli: &Command) {
    let invalid = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(arg)) => arg.clone(),
        _ => String::new(),
    };
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    let is_unknown_of = |verb: &str| is_unknown && verb_place(args, cli).is_some_and(|own| args[own] == verb);
    if is_unknown_of("run") && args.iter().any(|arg| arg == "--") {
        // The command stands where it should. An option before it does not exist.
        error.remove(ContextKind::Suggested);
    } else if is_unknown_of("logs") && ["--stderr", "--stdout"].contains(&invalid.as_str()) {
        // Both are about an option that is only written in a similar way.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
        let tip = "`--file stderr` prints only standard error, and `--file stdout` only standard output";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if is_unknown_of("run") && error.get(ContextKind::SuggestedArg).is_none() {
        let tip = "a command stands behind two dashes: `clusterctl run -- echo hello`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if is_negative(&invalid) {
        let tip = "a number cannot be negative here";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand) else { return };
    let place = args.iter().position(|arg| arg == verb.as_str());
    let tip_among = |all: &[(&[&str], &'static str)]| {
        all.iter().find(|(verbs, _)| verbs.contains(&verb.as_str())).map(|(_, tip)| *tip)
    };
    let tip = match verb_place(args, cli).filter(|own| Some(*own) < place) {
        Some(own) if args[own] == "compose" => tip_among(COMPOSE_VERBS),
        // Below a verb of ours, as in `agents ls`, the word has another meaning.
        Some(own) => match (&*args[own].to_string_lossy(), &**verb) {
            ("token" | "tokens", "reset") => Some(RESET_TOKEN),
            ("machines", "drain" | "cordon" | "resume" | "off") => {
                Some("`clusterctl agents --help` has this command")
            }
            ("jobs", "run") => Some("`clusterctl jobs start JOB` starts a run"),
            ("releases", id) if id.starts_with('/') => {
                Some("`clusterctl releases list NAME` lists those of an app or group")
            }
            ("backups", id) if id.starts_with('/') => {
                Some("`clusterctl backups list NAME` lists those of a volume or group")
            }
            ("apps", id) if id.starts_with('/') => {
                Some("`clusterctl status NAME` shows an app, or the apps of a group")
            }
            _ => None,
        },
        None => tip_among(FOREIGN_VERBS),
    };
    if let Some(tip) = tip {
        // Verbs that are only written in a similar way would mislead.
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if let Some(ContextValue::Strings(mut similar)) = error.remove(ContextKind::SuggestedSubcommand) {
        // clap also suggests hidden verbs, which are not for people.
        similar.retain(|name| !cli.find_subcommand(name).is_some_and(Command::is_hide_set));
        if !similar.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    fn error_of(line: &str) -> String {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let mut error = Cli::command().try_get_matches_from(&args).expect_err("no verb of ours");
        add_tip(&mut error, &args, &Cli::command());
        error.to_string()
    }

    #[test]
    fn each_foreign_verb_leads_to_a_verb_that_exists() {
        let cli = Cli::command();
        let below_compose = COMPOSE_VERBS.iter().map(|it| ("clusterctl compose", it));
        for (program, (verbs, tip)) in FOREIGN_VERBS.iter().map(|it| ("clusterctl", it)).chain(below_compose)
        {
            for verb in *verbs {
                let error = error_of(&format!("{program} {verb} x"));
                assert!(error.contains(tip) && !error.contains("similar"), "{error}");
            }
            let named: Vec<&str> = tip.split("`clusterctl ").skip(1).collect();
            assert!(!named.is_empty(), "{tip}");
            for command in named {
                let own = command.split([' ', '`']).next().expect("a word");
                assert!(own == "--version" || cli.find_subcommand(own).is_some(), "{tip}");
            }
        }
    }

    #[test]
    fn a_likely_guess_below_a_noun_gets_a_tip() {
        for (guess, tip) in [
            ("releases /shop", "releases list"),
            ("machines drain a", "agents"),
            ("jobs run a", "jobs start"),
        ] {
            assert!(
                error_of(&format!("clusterctl {guess}")).contains(&format!("`clusterctl {tip}")),
                "{guess}"
            );
        }
    }

    #[test]
    fn a_command_behind_run_gets_a_tip() {
        for line in ["clusterctl run echo hello", "clusterctl run ls -l"] {
            assert!(error_of(line).contains("clusterctl run -- echo hello"), "{line}");
        }
        for line in ["clusterctl run --cpu 2 -- ls", "clusterctl run -v /a:/b -- ls"] {
            let error = error_of(line);
            assert!(!error.contains("two dashes") && !error.contains("as a value"), "{error}");
        }
    }

    #[test]
    fn an_output_that_is_named_as_an_option_gets_the_right_one() {
        let error = error_of("clusterctl logs --stderr /web");
        assert!(error.contains("`--file stderr`") && !error.contains("--master"), "{error}");
    }

    #[test]
    fn a_negative_number_gets_no_tip_that_cannot_work() {
        for line in ["clusterctl scale web -1", "clusterctl logs /web --tail -5"] {
            let error = error_of(line);
            assert!(error.contains("cannot be negative") && !error.contains("-- -"), "{error}");
        }
    }

    #[test]
    fn token_reset_leads_to_a_new_token() {
        let error = error_of("clusterctl tokens reset");
        assert!(error.contains(RESET_TOKEN) && !error.contains("similar"), "{error}");
        assert!(!error_of("clusterctl ca reset").contains("lost token"));
        let created = Cli::command().try_get_matches_from(["clusterctl", "tokens", "create", "admin"]);
        assert!(created.is_ok(), "{created:?}");
    }

    #[test]
    fn a_verb_without_its_noun_gets_the_whole_command() {
        for (verb, command) in [
            ("show", "apps show"),
            ("backup", "masters backup"),
            ("recover", "masters --help"),
            ("notify", "alerts"),
        ] {
            let error = error_of(&format!("clusterctl {verb}"));
            assert!(error.contains(&format!("`clusterctl {command}")), "{error}");
        }
    }

    #[test]
    fn hidden_verbs_are_not_suggested() {
        let error = error_of("clusterctl complet");
        assert!(error.contains("'completions'") && !error.contains("'complete'"), "{error}");
    }

    #[test]
    fn a_word_below_a_verb_of_ours_gets_no_tip() {
        let error = error_of("clusterctl masters ls");
        assert!(error.contains("'ls'") && !error.contains("clusterctl tasks"), "{error}");
    }
}
