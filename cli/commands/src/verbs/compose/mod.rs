//! `clusterctl compose`: runs a Compose project as a group of apps. The crate `compose` reads and translates it.
//!
//! `up` checks the definitions, uploads images and data, and sends one release to `PUT /v1/release`. Masters and agents know
//! nothing of Compose, and offer general mechanisms:
//!
//! | Compose | Mechanism |
//! |---|---|
//! | An image's `VOLUME`, a moved tag | An agent describes the image (`/v1/image-lookups`); the app gets `perInstance` volumes and `pinnedImages` |
//! | Writable folders | A shared volume that is created and filled before its first task. It stores what each checkout last sent, from which `volumes/merge.rs` derives edits and conflicts. The agent sets aside what they replace of a task's writes (`storage/volumes/sync.rs`) |
//! | A name from a directory | Each release has marks of its Git repository, which the client compares with its own (`compose/repository.rs`) |
//! | A migration | A change that defines a completed app restarts it if its data, or that of a dependency, was replaced since (`changes/migrations.rs`) |
//! | Changed copies of files | They start out as a set-aside copy, which is deleted only if unchanged (`storage/volumes/task_writes.rs`) |
//! | A project | A top-level group whose apps have Compose's labels (`model/apps/project.rs`). Clients read it from `/v1/projects` |
//! | `run` | An app with `startOnAttach` |
//! | A release | One `GroupDeploy` with its secrets, jobs and names of images, applied to a copy of the state that is kept only if every part is accepted (`apply/apps/release_parts.rs`). A secret keeps the earlier values that releases need, and a task gets that of its own definition |
//! | Rollback, previews | A group's last releases and its remaining lifetime are in the state (`apply/apps/group_releases.rs`, `apply/apps/expiry.rs`) |
//! | `compose env` | The secret `GROUP/.variables`, which no task can mount |
//! | `compose protect` | The state machine refuses a client's command that causes a `GuardedLoss` (`model/access/protection.rs`) |
//! | `x-schedule` | An app with `schedule`, whose runs the planner starts (`control/apps/scheduled.rs`) |
//! | One machine | The planner tries the machine of a project's other services first; `sharesMachine` requires it (`model/apps/shared_machine.rs`) |

mod access;
mod anonymous;
mod check;
mod control;
mod deployed;
mod down;
mod grants;
mod images;
mod lists;
mod local;
mod network;
mod notes;
mod one_off;
mod outline;
mod project_name;
mod releases;
mod repository;
mod secrets;
mod services;
mod unset_variables;
mod up;
mod variables;
mod volumes;

use std::process::ExitCode;

use client::{MasterClient, Method};
use serde_json::json;
use spec::wire::TaskControl;

use crate::args::{ComposeVerb, ConfigFormat, DownArgs, Output, ProjectArgs};
use crate::changing::releases::list as list_releases;
use crate::output::listing::show;
use crate::output::table::{print_done, print_json};
use crate::output::terminal;

pub use self::local::pinned_context;
pub(crate) use self::up::deploy_file;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs a verb below `compose`.
pub async fn run(
    master: &MasterClient,
    output: Output,
    project: ProjectArgs,
    verb: ComposeVerb,
) -> anyhow::Result<ExitCode> {
    let mut options = local::options(project)?;
    match &verb {
        ComposeVerb::Build(_)
        | ComposeVerb::Config { .. }
        | ComposeVerb::Convert
        | ComposeVerb::Ls { .. }
        | ComposeVerb::Version { .. } => {}
        ComposeVerb::Images { .. }
        | ComposeVerb::Logs(_)
        | ComposeVerb::Port { .. }
        | ComposeVerb::Ps(_)
        | ComposeVerb::Top { .. }
        | ComposeVerb::Versions => project_name::check(master, &options, false).await?,
        _ => project_name::check(master, &options, true).await?,
    }
    if matches!(&verb, ComposeVerb::Up(args) if !args.plan) {
        notes::recall(master, &options).await;
    }
    match &verb {
        ComposeVerb::Up(_)
        | ComposeVerb::Run(_)
        | ComposeVerb::Pull { .. }
        | ComposeVerb::Down(DownArgs { volumes: true, .. }) => {
            options = variables::added_to(master, &options).await?;
        }
        ComposeVerb::Build(_) => {
            // A build needs no cluster.
            master.wait_briefly();
            options = variables::added_to(master, &options).await.unwrap_or(options);
        }
        _ => {}
    }
    let named = async |names: &[String]| anyhow::Ok(services::read(master, &options, names).await?.1);
    let group = || compose::project_name(&options).map(|name| compose::translate::group_id(&name));
    match verb {
        ComposeVerb::Versions => list_releases(master, output, &group()?).await?.print()?,
        ComposeVerb::Rollback { release, plan, wait } => {
            return crate::changing::releases::roll_back(master, output, &group()?, release, plan, &wait)
                .await;
        }
        ComposeVerb::Env { verb } => variables::run(master, output, &options, verb).await?,
        ComposeVerb::Protect { off } => {
            let (group, method) = (group()?, if off { Method::DELETE } else { Method::PUT });
            master.execute(method, &format!("/v1/protection{group}"), None).await?;
            print_done(output, &format!("{group} is {}", if off { "not protected" } else { "protected" }))?;
        }
        ComposeVerb::Up(args) => {
            let mut project = local::load_for(&options, &args.services)?;
            up::scale(&mut project, &args.scale)?;
            return up::run(master, output, &project, &args).await;
        }
        ComposeVerb::Down(args) => down::down(master, output, &options, &args).await?,
        ComposeVerb::Build(args) => {
            images::build_all(master, &local::load_for(&options, &args.services)?, &args).await?
        }
        ComposeVerb::Pull { services, ignore_pull_failures, .. } => {
            images::pull(master, &local::load_for(&options, &services)?, &services, ignore_pull_failures)
                .await?;
        }
        ComposeVerb::Rm(args) => down::rm(master, output, &options, &args).await?,
        ComposeVerb::Run(args) => return one_off::run(master, &options, &args).await,
        ComposeVerb::Exec { replica, process } => {
            return access::exec(master, &options, replica, &process).await;
        }
        ComposeVerb::Cp { replica, source, destination } => {
            return access::cp(master, &options, replica, [source, destination]).await;
        }
        ComposeVerb::Top { services } => access::top(master, &options, &services).await?,
        ComposeVerb::Logs(args) => access::logs(master, output, &options, args).await?,
        ComposeVerb::Start(args) => {
            let services = control::with_dependencies(named(&args.services).await?, named(&[]).await?);
            anyhow::ensure!(!services.is_empty(), "there is no container to start; `up` creates them");
            control::apply_within(master, services, &TaskControl::Start, args.wait, args.wait_timeout)
                .await?;
        }
        ComposeVerb::Stop(stop) => {
            let action = TaskControl::Stop { timeout_seconds: stop.timeout };
            control::apply(master, named(&stop.services).await?, &action).await?;
        }
        ComposeVerb::Restart { mut stop, no_deps } => {
            if !no_deps && let Ok(project) = compose::load(&options) {
                control::add_dependents(&project, &mut stop.services);
            }
            let action = TaskControl::Restart { timeout_seconds: stop.timeout };
            control::apply(master, named(&stop.services).await?, &action).await?;
        }
        ComposeVerb::Kill { services, signal } => {
            control::apply(master, named(&services).await?, &control::kill_action(&signal)).await?;
        }
        ComposeVerb::Ps(args) => {
            show(output, args.watch, async || lists::ps(master, output, &options, &args).await).await?;
        }
        ComposeVerb::Ls { all, format } => lists::ls(master, output, all, &format).await?.print()?,
        ComposeVerb::Images { services, format } => {
            lists::images(output, &named(&services).await?, &format)?.print()?;
        }
        ComposeVerb::Port { replica, service, port, protocol } => {
            terminal::print(
                &lists::port(master, &options, &service, replica, &format!("{port}/{protocol}")).await?,
            );
        }
        ComposeVerb::Version { short: true, .. } => terminal::print(VERSION),
        ComposeVerb::Version { format, .. } if format == "json" || output == Output::Json => {
            print_json(&json!({"version": VERSION}))?;
        }
        ComposeVerb::Version { .. } => terminal::print(&format!("clusterctl compose version {VERSION}")),
        ComposeVerb::Config { quiet: true, .. } => drop(local::load(&options)?),
        ComposeVerb::Config { format, lists, .. } => {
            local::print_config(options, &lists, format == ConfigFormat::Json || output == Output::Json)?;
        }
        ComposeVerb::Convert => {
            let mut translation = local::translate(&local::load(&options)?, true, Default::default())?;
            volumes::name_sources(&mut translation);
            for name in translation.secrets.keys() {
                local::warn(&format!("the definitions need a secret: clusterctl secrets put {name}"));
            }
            for build in &translation.builds {
                local::warn(&format!(
                    "the definitions need the image {}, which `up` would build",
                    build.image
                ));
            }
            print_json(&json!(Vec::from_iter(translation.apps.values())))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
