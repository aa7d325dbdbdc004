//! Docker Compose itself, with which tests compare `clusterctl compose`.

use std::process::Command;

use anyhow::Context;
use harness::packages;

/// Returns a command that runs Compose: `$GANTRY_COMPOSE`, or conda-forge's build, since Debian 12 has only version 1. The first call
/// downloads that, so it must come before a test enters its namespaces.
pub fn compose() -> anyhow::Result<Command> {
    if let Some(program) = std::env::var_os("GANTRY_COMPOSE") {
        return Ok(Command::new(program));
    }
    let program = packages::from_conda("docker-compose")
        .context("install micromamba, or set GANTRY_COMPOSE to the path of Compose 2 or later")?;
    Ok(Command::new(program))
}
