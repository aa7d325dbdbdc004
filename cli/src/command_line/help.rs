//! The first page of the help, which lists the commands by task.

use std::fmt::Write as _;

use clap::Command;

/// Each title with its everyday commands, and those that only `help --all` lists.
pub(super) const GROUPS: [(&str, &str, &str); 7] = [
    ("Setup", "dev init join upgrade contexts", "uninstall install master agent completions"),
    ("Deployment", "deploy compose scale restart rollback remove", "apply promote deployments images"),
    (
        "Inspection",
        "status apps tasks releases logs requests exec ui",
        "top queue events cp forward kill log-shipping",
    ),
    ("Job", "run jobs runs stop", "attach collect usage slurm"),
    (
        "Data and traffic",
        "volumes backups secrets routes",
        "acme ingress network maintenance-mode error-pages",
    ),
    ("Cluster", "machines agents masters reboot alerts tokens", "rebalance"),
    ("Access", "", "login env firewall policies quotas audit ca"),
];

/// clap has only one list of commands, so this one takes its place.
pub fn by_task(cli: Command, lists_all: bool) -> Command {
    let (title, name) = (*cli.get_styles().get_header(), *cli.get_styles().get_literal());
    let (mut page, width) =
        ("{about-with-newline}\n{usage-heading} {usage}\n".to_owned(), if lists_all { 17 } else { 9 });
    for (task, everyday, others) in
        GROUPS.into_iter().filter(|(_, everyday, _)| lists_all || !everyday.is_empty())
    {
        let _ = writeln!(page, "\n{title}{task} commands:{title:#}");
        for verb in everyday.split_whitespace().chain(others.split_whitespace().filter(|_| lists_all)) {
            let about = cli.find_subcommand(verb).and_then(Command::get_about).cloned().unwrap_or_default();
            let _ = writeln!(page, "  {name}{verb:width$}{name:#} {about}");
        }
    }
    let _ = write!(
        page,
        "\nApps are Marathon's JSON, or Compose projects. A task listens on $PORT, and others find it in DNS\nas NAME.marathon.mesos.\n\
         \n`clusterctl help --all` lists all commands, and `clusterctl help COMMAND` explains one.\n\n{title}Options:{title:#}\n{{options}}"
    );
    cli.help_template(page)
}
