//! `clusterctl`: one binary with a subcommand ("verb") for every part of Gantry.
//!
//! The crate `commands` is the client. This one adds the servers: [`args`] completes the command line, `command_line` helps to write
//! it, and `daemon` runs and installs masters and agents. This file prints errors and returns the exit code: 0 the request succeeded, 1 it
//! failed, 2 the command line was wrong. After Ctrl-C the process ends by that signal (`host::ended_by_signal`).

#![cfg_attr(
    not(feature = "servers"),
    allow(dead_code, unused_imports, reason = "options that only servers read")
)]

#[cfg(feature = "servers")]
mod allocator;
mod args;
mod command_line;
#[cfg(feature = "servers")]
mod daemon;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use commands::args::MastersVerb;
use commands::args::{CaVerb, ClientArgs, RED, Verb};
use commands::host::ended_by_signal::{self, EndedBySignal};
use commands::host::{hidden_tokens, name_lookup};
use commands::output::terminal;
use commands::{connection, contexts, provision, verbs};
use spec::explain::masking::mask_urls;

use args::{AnyVerb, Cli, ServerVerb};
use command_line::{completion, foreign_verbs, help, reference, settings};
#[cfg(feature = "servers")]
use daemon::install;

#[cfg(feature = "servers")]
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    name_lookup::use_built_in_sources();
    // Each process task has a shim. Building the parser of all commands would cost it more time and memory than its own work.
    #[cfg(feature = "servers")]
    if std::env::args_os().nth(1).is_some_and(|verb| verb == "shim") {
        return agent::runtimes::shim::run(std::env::args_os().skip(2));
    }
    let error = match parse().and_then(|(cli, matches)| run(cli, &matches)) {
        Ok(code) => return code,
        Err(error) => error,
    };
    if let Some(ended) = error.downcast_ref::<EndedBySignal>() {
        return ended.end_process();
    }
    let (red, reset) = (RED.render(), RED.render_reset());
    let lines = connection::error_lines(&error, error_chain(&error));
    // A command has to work when it is pasted.
    let masked = |line: &String| {
        let parts = line
            .split('`')
            .map(|part| if part.starts_with("clusterctl ") { part.to_owned() } else { mask_urls(part) });
        parts.collect::<Vec<_>>().join("`")
    };
    let lines: Vec<String> = lines.iter().map(masked).collect();
    terminal::print_error(&format!("{red}error:{reset} {}", lines[0]));
    lines[1..].iter().for_each(|line| terminal::print_error(line));
    ExitCode::FAILURE
}

/// Parses the command line with the options of its settings file. Ends the process if an option is not valid.
fn parse() -> anyhow::Result<(Cli, ArgMatches)> {
    let args = commands::args::slurm::of_link(std::env::args_os().collect());
    #[cfg(target_os = "linux")]
    if let Err(error) = hidden_tokens::hide() {
        terminal::print_error(&format!(
            "warning: the token stays in the command line, where others can read it: {error}"
        ));
    }
    let args = as_last_upgrade_means_it(args);
    let args = settings::expand(args, &Cli::command())?;
    #[cfg(feature = "servers")]
    let args = install::with_defaults(args);
    let lists_all =
        args.len() == 3 && args[2] == "--all" && ["help", "--help", "-h"].iter().any(|help| args[1] == *help);
    let args = if lists_all { vec![args[0].clone(), "-h".into()] } else { args };
    let matches =
        help::by_task(Cli::command(), lists_all).try_get_matches_from(&args).unwrap_or_else(|mut error| {
            foreign_verbs::add_tip(&mut error, &args, &Cli::command());
            exit_with(&error)
        });
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| exit_with(&error));

    contexts::apply_precedence(&mut cli.client, &matches)?;
    Ok((cli, matches))
}

/// `clusterctl upgrade` of 0.7 tries its backup with the new program, as `restore FILE --name check`.
fn as_last_upgrade_means_it(mut args: Vec<OsString>) -> Vec<OsString> {
    if args.len() > 4 && args[1] == "restore" && args[3..5] == ["--name", "check"] {
        args.insert(1, "masters".into());
    }
    args
}

/// Prints the help, the version or an error of the command line, and ends the process. clap does not break errors between words.
fn exit_with(error: &clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    terminal::print_styled_error(&mask_urls(&error.render().ansi().to_string()));
    std::process::exit(error.exit_code())
}

/// Some mistakes in a command line are found only after parsing. They exit with 2 as well.
fn exit_if_usage(error: &anyhow::Error) {
    if let Some(error) = error.downcast_ref() {
        exit_with(error)
    }
}

fn run(cli: Cli, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    // A server has work to do that must not end because the reader of its output is gone.
    let verb = match cli.verb {
        AnyVerb::Server(verb) => return run_server(verb, matches),
        AnyVerb::Client(verb) => verb,
    };
    if !works_unread(&verb) {
        ended_by_signal::end_when_unread();
    }

    match verb {
        Verb::Completions { shell } => {
            print!("{}", completion::script(shell));
            Ok(ExitCode::SUCCESS)
        }
        Verb::Slurm(verb) => verbs::jobs::slurm::run(&cli.client, verb).inspect_err(exit_if_usage),
        Verb::Complete { words } => Ok(completion::complete(words)),
        Verb::Reference => {
            print!("{}", reference::page(Cli::command()));
            Ok(ExitCode::SUCCESS)
        }
        verb if provision::handles(&verb) => provision::run(&cli.client, verb),
        verb if acts_on_this_machine(&verb) => run_on_this_machine(&cli.client, verb, matches),
        verb => verbs::run(cli.client, verb),
    }
}

/// Whether a command of the client installs servers on this machine, or works on a master's files.
fn acts_on_this_machine(verb: &Verb) -> bool {
    matches!(
        verb,
        Verb::Masters { verb: Some(MastersVerb::Restore(_)), .. }
            | Verb::Masters { verb: Some(MastersVerb::Recover(_)), .. }
            | Verb::Ca { verb: CaVerb::ExportKey { .. } }
            | Verb::Init(_)
            | Verb::Join(_)
    )
}

#[cfg(feature = "servers")]
fn run_server(verb: ServerVerb, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    match verb {
        ServerVerb::Standby => match agent::standby::wait_for_end_of_agent() {
            Some(standby) => daemon::block_on(daemon::DEFAULT_LOG_FILTER, async {
                standby.run().await;
                Ok(ExitCode::SUCCESS)
            }),
            None => Ok(ExitCode::SUCCESS),
        },
        ServerVerb::BindHelper { socket_name } => {
            agent::runtimes::docker::run_bind_helper(&socket_name)?;
            Ok(ExitCode::SUCCESS)
        }
        ServerVerb::ServeIngress { options } => {
            daemon::start_log(daemon::DEFAULT_LOG_FILTER);
            agent::ingress_supervisor::run_process(&options)?;
            Ok(ExitCode::SUCCESS)
        }
        ServerVerb::WireguardTunnel { interface, control_socket } => {
            agent::network::run_tunnel(&interface, &control_socket)?;
            Ok(ExitCode::SUCCESS)
        }
        ServerVerb::Dev(dev) => daemon::block_on(daemon::dev::LOG_FILTER, daemon::dev::run(dev)),
        ServerVerb::Master(master) => {
            daemon::block_on(daemon::DEFAULT_LOG_FILTER, daemon::master::run(master))
        }
        ServerVerb::Agent(agent) => {
            daemon::block_on(daemon::agent::default_log_filter(&agent), daemon::agent::run(agent))
        }
        ServerVerb::Install { service } => install::run(service, matches),
    }
}

#[cfg(feature = "servers")]
fn run_on_this_machine(client: &ClientArgs, verb: Verb, _: &ArgMatches) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Masters { verb: Some(MastersVerb::Restore(restore)), .. } => {
            daemon::restore::run(client.output, restore)
        }
        Verb::Masters { verb: Some(MastersVerb::Recover(recover)), .. } => {
            daemon::recover::run(client.output, recover)
        }
        Verb::Ca { verb: CaVerb::ExportKey { file, data_dir } } => {
            daemon::tls::export_keys(&file, &data_dir).map(|()| ExitCode::SUCCESS)
        }
        Verb::Init(init) => install::machine::init(&init),
        Verb::Join(join) => install::machine::join(&join).inspect_err(exit_if_usage),
        _ => anyhow::bail!("this verb belongs to the client"),
    }
}

#[cfg(not(feature = "servers"))]
fn run_server(_: ServerVerb, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    Err(needs_full_program(matches))
}

#[cfg(not(feature = "servers"))]
fn run_on_this_machine(_: &ClientArgs, _: Verb, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    Err(needs_full_program(matches))
}

#[cfg(not(feature = "servers"))]
fn needs_full_program(matches: &ArgMatches) -> anyhow::Error {
    anyhow::anyhow!(
        "`{}` acts on this machine, and needs the full program on Linux; this is the client. To install a cluster from here: \
         clusterctl init ssh://USER@HOST",
        matches.subcommand_name().unwrap_or_default()
    )
}

/// Whether a verb has work to do that must not end because the reader of its output is gone. It prints with
/// [`terminal::announce`].
fn works_unread(verb: &Verb) -> bool {
    use commands::args::machine::MachinesVerb::{Check, Remove, Replace};
    use commands::args::remote::RemoteVerb::{Forward, Machines, Reboot, Ui};
    matches!(
        verb,
        Verb::Remote(Forward { .. } | Reboot(_) | Ui { .. })
            | Verb::Remote(Machines { verb: Some(Check { .. } | Remove(_) | Replace { .. }) })
            | Verb::Upgrade(_)
            | Verb::Uninstall(_)
            | Verb::Masters { verb: Some(MastersVerb::Recover(_)), .. }
            | Verb::Init(_)
            | Verb::Join(_)
    )
}

/// Joins an error and its causes on one line, and leaves out causes that an earlier text already contains.
fn error_chain(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain() {
        let text = cause.to_string();
        if !line.contains(&text) {
            if !line.is_empty() {
                line.push_str(": ");
            }
            line.push_str(&text);
        }
    }
    line
}
