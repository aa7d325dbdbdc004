//! The environment of a login, for a job that doesn't inherit that of its submitter (`--export=NONE`, `--get-user-env`).

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use slurm::Variables;

use crate::verbs::jobs::interactive::LOGIN_SHELL;

/// As long as Slurm waits.
const LOGIN_MAX: Duration = Duration::from_secs(120);

/// Returns what a login shell has after reading its profiles. `submitted` names the user's home and shell.
pub(super) async fn variables(submitted: &Variables, directory: &Path) -> anyhow::Result<Variables> {
    // Not a pipe, which a daemon that a profile starts would keep open.
    let file = directory.join("login");
    let script = format!(r#"{LOGIN_SHELL}; cd; exec "$login" -lc 'umask 077; exec env -0 >"$0"' "$0""#);
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell.arg("-c").arg(script).arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    shell.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
    shell.envs(
        submitted.iter().filter(|(name, _)| ["HOME", "USER", "LOGNAME", "SHELL"].contains(&name.as_str())),
    );

    let ended = tokio::time::timeout(LOGIN_MAX, shell.status()).await;
    ended.context("the login shell has not read its profiles within two minutes")??;
    let listed = std::fs::read(&file).context("the profiles of the login shell have ended it")?;

    let listed = String::from_utf8_lossy(&listed);
    let pairs = listed.split('\0').filter_map(|entry| entry.split_once('='));
    let pairs = pairs.filter(|(name, _)| !["_", "PWD", "OLDPWD", "SHLVL"].contains(name));
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}
