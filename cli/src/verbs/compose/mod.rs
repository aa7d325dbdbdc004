//! `clusterctl compose`: runs a Compose project as a group of apps. The crate `compose` reads and translates it.

mod check;
mod deployed;
mod images;
mod local;
mod secrets;
mod up;

use std::process::ExitCode;

use client::MasterClient;
use compose::translate::{app_id, group_id};
use serde_json::json;

pub use self::up::deploy_file;
use super::listing::show;
use super::logs;
use crate::args::{ComposeVerb, ConfigFormat, LogsArgs, Output, ProjectArgs};
use crate::output::table::print_json;
use crate::output::terminal;

/// Runs a verb below `compose`.
pub async fn run(
    master: &MasterClient,
    output: Output,
    project: ProjectArgs,
    verb: ComposeVerb,
) -> anyhow::Result<ExitCode> {
    let options = local::options(project)?;
    let name = || compose::project_name(&options);
    match verb {
        ComposeVerb::Up(args) => return up::run(master, output, &local::load(&options)?, &args).await,
        ComposeVerb::Down { volumes, .. } => return deployed::down(master, output, &name()?, volumes).await,
        ComposeVerb::Ps { watch, .. } => {
            let name = name()?;
            show(output, watch, async || deployed::list(master, output, &name).await).await?;
        }
        ComposeVerb::Logs { service, follow, tail, since, timestamps } => {
            let name = name()?;
            let id = service.map_or_else(|| group_id(&name), |service| app_id(&name, &service));
            let (container, index, file) = (None, None, None);
            let args =
                LogsArgs { id, follow, tail, since, timestamps, container, index, file, previous: false };
            logs::run(master, output, args).await?;
        }
        ComposeVerb::Config { quiet: true, .. } => drop(local::load(&options)?),
        ComposeVerb::Config { format, .. } => {
            let project = local::load(&options)?;
            let is_json = format == ConfigFormat::Json || output == Output::Json;
            terminal::print_json(
                if is_json { project.to_json() } else { project.to_yaml() }.trim_end_matches('\n'),
            );
        }
        ComposeVerb::Convert => {
            let translation = local::translate(&local::load(&options)?, true, Default::default())?;
            for name in translation.secrets.keys() {
                local::warn(&format!("the definitions need a secret: clusterctl secret put {name}"));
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
