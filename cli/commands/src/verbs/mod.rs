//! The verbs that talk to a master, one file for each verb or family of verbs.

// Output goes through `crate::output::terminal`, which escapes control characters in texts of the cluster.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod access;
mod apps;
mod changes;
mod cluster;
mod compose;
pub mod jobs;
mod routes;
mod tasks;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use client::MasterClient;

use self::access::{login, tokens};
use self::apps::{deployments, status};
use self::changes::{apply, deploy};
use self::cluster::{agents, ca, events, firewall, images, log_shipping, masters, network, quotas, volumes};
use self::routes::pages;
use self::tasks::top;
use crate::args::notify::NotifyVerb;
use crate::args::nouns::{AppsVerb, DeploymentsVerb, JobsVerb, QueueVerb, ReleasesVerb};
use crate::args::nouns::{RemoveArgs, TasksArgs};
use crate::args::remote::{ContextVerb, RemoteVerb};
use crate::args::{
    AcmeVerb, AgentsVerb, CaVerb, ClientArgs, ComposeVerb, DeploymentsArgs, FirewallVerb, ImagesVerb,
    JobsArgs, ListArgs, MastersVerb, NetworkVerb, Output, PolicyVerb, QueueArgs, QuotaVerb, SecretVerb,
    TokenVerb, Verb, VolumesVerb,
};
use crate::connection;
use crate::host::ended_by_signal::StopSignals;
use crate::inside_tasks::{copy, exec, logs};
use crate::output::listing::{read_known, show};
use crate::output::terminal;

/// Maximum time to wait for threads when a verb has ended: the search for the address of a name can take much longer.
const THREADS_END_MAX: Duration = Duration::from_secs(2);

/// Runs one verb and returns its exit code. Ctrl-C, SIGTERM and the end of the terminal end the verb with
/// [`EndedBySignal`](crate::host::ended_by_signal::EndedBySignal), and changes that a master has accepted continue. `run` stops its
/// run then.
pub fn run(mut args: ClientArgs, verb: Verb) -> anyhow::Result<ExitCode> {
    if args.context.is_none() && !args.names_master {
        args.context = compose::pinned_context(&verb)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let interrupted = interrupt_text(&verb);
    let follows =
        matches!(verb, Verb::Status { app: None, .. } | Verb::Compose { verb: ComposeVerb::Up(_), .. });
    let ended = runtime.block_on(async {
        if let Verb::Ca { verb: CaVerb::Trust { url, fingerprint } } = verb {
            return connection::trust(&url, fingerprint).await.map(|()| ExitCode::SUCCESS);
        }
        if let Verb::Remote(RemoteVerb::Context { verb }) = verb {
            return access::context::run(&args, verb.unwrap_or(ContextVerb::List))
                .await
                .map(|()| ExitCode::SUCCESS);
        }
        connection::wait_for_installed_master(&args).await;
        if matches!(verb, Verb::Remote(RemoteVerb::Env)) {
            return access::env::run(&args).await.map(|()| ExitCode::SUCCESS);
        }
        let master = connection::master_client(&args)?;
        // Most changes ask no question, which would name it.
        if let Some(context) =
            crate::contexts::ACTIVE.get().filter(|_| interrupted.is_some() && std::io::stderr().is_terminal())
        {
            terminal::print_error(&format!("context {}", context.name));
        }
        // Signals that are not caught end a verb that only reads, also while it waits for a paused reader of its output. The
        // first process of a container is ended only by those that it catches.
        let ends_uncaught = interrupted.is_none() && std::process::id() != 1;
        // `run` stops its run after Ctrl-C. The others read from the terminal, which Ctrl-C ends at once.
        let handles_signals = matches!(verb, Verb::Run(_) | Verb::Login(_) | Verb::Secret { .. });
        let working = async {
            let code = verbs(&master, args.output, verb).await?;
            if follows {
                crate::contexts::follow_active(&master).await;
            }
            Ok(code)
        };
        if ends_uncaught || handles_signals {
            return working.await;
        }
        let stopped = async { anyhow::Ok(StopSignals::listen()?.received().await) };
        tokio::select! {
            // In this order, so that a signal ends a verb at once that reads a document from standard input.
            biased;
            done = working => done,
            signal = stopped => {
                let signal = signal?;
                interrupted.into_iter().for_each(terminal::print_error);
                Err(signal.into())
            }
        }
    });
    runtime.shutdown_timeout(THREADS_END_MAX);
    ended
}

/// Returns what Ctrl-C leaves behind; `None` for verbs that only read, and are usually ended this way.
fn interrupt_text(verb: &Verb) -> Option<&'static str> {
    match verb {
        Verb::Exec(_) => Some("interrupted; the command is killed"),
        Verb::Remote(RemoteVerb::Forward { .. } | RemoteVerb::Ui { .. } | RemoteVerb::Machines { .. }) => {
            None
        }
        Verb::Remote(RemoteVerb::Reboot(_)) => {
            Some("interrupted; if a machine is still drained, the same command continues there")
        }
        Verb::Cp(_) | Verb::Collect(_) => Some("interrupted; the copy is not complete"),
        Verb::Images { verb: Some(ImagesVerb::Push(_)), .. } => {
            Some("interrupted; the next push resumes this one")
        }
        Verb::Masters { verb: Some(MastersVerb::Backup(_)), .. } => {
            Some("interrupted; the backup is not complete")
        }
        Verb::Status { .. }
        | Verb::Apps { verb: None | Some(AppsVerb::List(_) | AppsVerb::Show { .. }), .. }
        | Verb::Tasks { .. }
        | Verb::Top
        | Verb::Routes(_)
        | Verb::Requests(_)
        | Verb::Network { verb: None | Some(NetworkVerb::Status | NetworkVerb::Check) }
        | Verb::Firewall { verb: None | Some(FirewallVerb::Show) }
        | Verb::Acme { verb: AcmeVerb::Show }
        | Verb::Ingress { verb: crate::args::routes::IngressVerb::Show }
        | Verb::LogShipping { verb: crate::args::LogShippingVerb::Show }
        | Verb::Queue(QueueArgs { verb: None | Some(QueueVerb::List(_)), .. })
        | Verb::Releases(_)
        | Verb::Runs(_)
        | Verb::Usage(_)
        | Verb::Logs(_)
        | Verb::Attach(_)
        | Verb::Events { .. }
        | Verb::Audit(_)
        | Verb::Agents { verb: None | Some(AgentsVerb::List), .. }
        | Verb::Masters { verb: None | Some(MastersVerb::List), .. }
        | Verb::Images { verb: None | Some(ImagesVerb::List | ImagesVerb::Logins), .. }
        | Verb::Volumes { verb: None | Some(VolumesVerb::List), .. }
        | Verb::Policy { verb: None | Some(PolicyVerb::Show { .. }) }
        | Verb::Quota { verb: None | Some(QuotaVerb::List { .. }) }
        | Verb::Notify { verb: None | Some(NotifyVerb::List) }
        | Verb::Token { verb: None | Some(TokenVerb::List) }
        | Verb::Ca { verb: CaVerb::Show }
        | Verb::Jobs(JobsArgs { verb: None | Some(JobsVerb::List(_)), .. })
        | Verb::Deployments(DeploymentsArgs { verb: None | Some(DeploymentsVerb::List(_)), .. }) => None,
        Verb::Compose { verb, .. } if !matches!(verb, ComposeVerb::Up(_) | ComposeVerb::Down { .. }) => None,
        Verb::Deploy(_)
        | Verb::Compose { .. }
        | Verb::Apply(_)
        | Verb::Scale { .. }
        | Verb::Restart { .. }
        | Verb::Rollback { .. }
        | Verb::Apps { .. }
        | Verb::Remove { .. } => Some(
            "interrupted; changes that a master has accepted continue, and `clusterctl deployments` lists them",
        ),
        Verb::Backups { verb: Some(crate::args::BackupsVerb::Restore(_)) } => Some(
            "interrupted; the restore is cancelled unless all data had arrived, and `clusterctl volumes` shows which",
        ),
        _ => Some("interrupted; changes that a master has accepted continue"),
    }
}

async fn verbs(master: &MasterClient, output: Output, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Compose { project, verb } => return compose::run(master, output, project, verb).await,
        Verb::Deploy(args) if args.more.is_empty() && ::compose::is_compose_file(args.file.as_ref()) => {
            return compose::deploy_file(master, output, args.file.as_ref(), args.change).await;
        }
        Verb::Deploy(args) => return deploy::run(master, output, args).await,
        Verb::Apply(args) => return apply::run(master, output, args).await,
        Verb::Scale { app, instances, wait } => {
            return apps::scale(master, output, &app, instances, &wait).await;
        }
        Verb::Restart { app, wait } => return apps::restart(master, output, &app, &wait).await,
        Verb::Rollback { app, version, plan, wait } => {
            return apps::rollback(master, output, &app, version, plan, &wait).await;
        }
        Verb::Remove(args) | Verb::Apps { verb: Some(AppsVerb::Remove(args)), .. } => {
            let RemoveArgs { ids, group, wipe, wait } = args;
            if group {
                return apps::remove_groups(master, output, &ids, wipe, &wait).await;
            }
            return apps::remove(master, output, &ids, wipe, &wait).await;
        }
        Verb::Status { app, list } => {
            let read = async || status::status(master, output, app.as_deref()).await;
            show(output, list.watch, async || read_known(master, &read).await).await?;
        }
        Verb::Releases(ReleasesVerb::List { app, list }) => {
            show(output, list.watch, async || status::versions(master, output, &app).await).await?;
        }
        Verb::Apps { verb: None, list } | Verb::Apps { verb: Some(AppsVerb::List(list)), .. } => {
            let read = async || apps::list(master, output).await;
            show(output, list.watch, async || read_known(master, &read).await).await?;
        }
        Verb::Apps { verb: Some(AppsVerb::Show { app }), .. } => apps::print_definition(master, &app).await?,
        Verb::Tasks(listed) => {
            let TasksArgs { app, list } = listed.into_args();
            let read = async || tasks::list(master, output, app.as_deref()).await;
            show(output, list.watch, async || read_known(master, &read).await).await?;
        }
        Verb::MaintenanceMode(verb) => pages::maintenance(master, output, verb).await?,
        Verb::ErrorPages(verb) => pages::error_pages(master, output, verb).await?,
        Verb::Requests(args) => routes::requests::run(master, output, &args).await?,
        Verb::Routes(listed) => {
            let args = listed.into_args();
            routes::run(master, output, args).await?
        }
        Verb::Firewall { verb } => firewall::run(master, output, verb.unwrap_or(FirewallVerb::Show)).await?,
        Verb::Network { verb } => network::run(master, output, verb.unwrap_or(NetworkVerb::Status)).await?,
        Verb::Ingress { verb } => routes::ingress(master, output, verb).await?,
        Verb::Acme { verb } => routes::acme(master, output, verb).await?,
        Verb::Top => top::run(master, output).await?,
        Verb::Kill { task, scale, wipe } => tasks::kill(master, output, &task, scale, wipe).await?,
        Verb::Agents { verb: Some(verb), .. } => agents::run(master, output, verb).await?,
        Verb::Agents { verb: None, list } => {
            show(output, list.watch, async || agents::list(master, output).await).await?;
        }
        Verb::Deployments(args) => deployments::deployments(master, output, args).await?,
        Verb::Queue(args) => deployments::queue(master, output, args).await?,
        Verb::Promote { app } => deployments::promote(master, output, &app).await?,
        Verb::Run(args) => return jobs::run::run(master, output, &args).await,
        Verb::Jobs(args) => jobs::jobs(master, output, args).await?,
        Verb::Runs(listed) => {
            let args = listed.into_args();
            show(output, args.list.watch, async || jobs::accounting::runs(master, output, &args).await)
                .await?
        }
        Verb::Usage(args) => {
            show(output, false, async || jobs::accounting::usage(master, output, &args).await).await?
        }
        Verb::Stop { run } => jobs::stop(master, output, &run).await?,
        Verb::LogShipping { verb } => log_shipping::run(master, output, verb).await?,
        Verb::Logs(args) => logs::print(master, output, args, None).await?,
        Verb::Exec(args) => return exec::run(master, args).await,
        Verb::Attach(args) => return jobs::results::attach(master, output, &args.run).await,
        Verb::Collect(args) => return jobs::results::collect(master, &args).await,
        Verb::Cp(args) => return copy::run(master, args).await,
        Verb::Events { types } => events::run(master, output, &types).await?,
        Verb::Masters { verb: Some(verb), .. } => masters::run(master, output, verb).await?,
        Verb::Masters { verb: None, list } => {
            show(output, list.watch, async || masters::list(master, output).await).await?;
        }
        Verb::Volumes { verb: Some(verb), .. } => volumes::run(master, output, verb).await?,
        Verb::Volumes { verb: None, list } => {
            show(output, list.watch, async || volumes::list(master, output).await).await?;
        }
        Verb::Images { verb: Some(verb), .. } => images::run(master, output, verb).await?,
        Verb::Images { verb: None, list } => {
            show(output, list.watch, async || images::list(master, output).await).await?;
        }
        Verb::Backups { verb } => cluster::backups::run(master, output, verb).await?,

        Verb::Ca { verb } => ca::ca(master, output, verb).await?,
        Verb::Token { verb } => tokens::run(master, output, verb.unwrap_or(TokenVerb::List)).await?,
        Verb::Login(args) => login::run(master, &args).await?,
        Verb::Policy { verb } => {
            access::policy(master, output, verb.unwrap_or(PolicyVerb::Show { group: "/".into() })).await?
        }
        Verb::Notify { verb } => {
            cluster::notify::run(master, output, verb.unwrap_or(NotifyVerb::List)).await?
        }
        Verb::Quota { verb } => {
            quotas::run(
                master,
                output,
                verb.unwrap_or(QuotaVerb::List { group: "/".into(), list: ListArgs { watch: false } }),
            )
            .await?
        }
        Verb::Secret { verb } => access::secret(master, output, verb.unwrap_or(SecretVerb::List)).await?,
        Verb::Audit(args) => access::audit(master, output, &args).await?,
        Verb::Remote(RemoteVerb::Ui { port, no_browser }) => {
            access::ui::run(master, port, no_browser).await?
        }
        Verb::Remote(RemoteVerb::Forward { id, ports }) => tasks::forward::run(master, &id, &ports).await?,
        Verb::Remote(RemoteVerb::Machines { verb }) => cluster::machines::run(master, output, verb).await?,
        Verb::Remote(RemoteVerb::Reboot(args)) => return cluster::reboot::run(master, output, &args).await,
        Verb::Remote(RemoteVerb::Rebalance { timeout }) => {
            return cluster::rebalance::run(master, output, timeout).await;
        }
        Verb::Remote(RemoteVerb::Context { .. } | RemoteVerb::Env)
        | Verb::Init(_)
        | Verb::Join(_)
        | Verb::Upgrade(_)
        | Verb::Uninstall(_)
        | Verb::Completions { .. }
        | Verb::Complete { .. }
        | Verb::Reference
        | Verb::Slurm(_) => anyhow::bail!("this verb does not talk to a master"),
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn only_verbs_that_change_something_say_what_an_interrupt_leaves() {
        let text = |line: &str| interrupt_text(&Cli::try_parse_from(line.split(' ')).unwrap().verb);
        for reads in ["agents list", "masters list", "policies show", "tokens list", "ca show"] {
            assert_eq!(text(&format!("clusterctl {reads}")), None, "{reads}");
        }
        assert!(text("clusterctl masters remove m2").is_some());
        assert!(text("clusterctl backups restore /db").unwrap().contains("cancelled"));
    }
}
