//! Whether a master uses TLS, and the first tokens of its cluster.

use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use commands::args::INSTALLED_SOCKET;
use commands::output::terminal;
use identity::{JoinToken, NodeRole, TlsMode};
use master::certificates::{self, CreateError};
use master::context::{CommandError, MasterContext};
use state::{RefusalReason, TrustRefusal};
use system::shell::quote;

use crate::args::MasterArgs;

/// Pause before a token is asked for again, while the cluster has no CA yet.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time for which the first tokens are valid.
const FIRST_TOKEN_SECONDS: u64 = 24 * 3600;
/// Name of the Unix socket in the data directory of a master.
pub const SOCKET_FILE: &str = "rest.sock";

/// Returns whether the connections of a master use TLS: as its options say, or as they said when they last did. A new cluster
/// whose first master can be reached from other machines uses TLS, unless `--insecure` is given.
pub fn mode(args: &MasterArgs) -> anyhow::Result<TlsMode> {
    let stored = master::context::keys::stored_mode(&args.data_dir)?;
    if let Some(mode) = args.identity.tls.or(stored) {
        return Ok(mode);
    }
    let is_open = [args.http, args.rpc].iter().any(|address| !address.ip().is_loopback());
    let begins = args.bootstrap && is_open && !args.insecure;
    Ok(if begins || args.identity.token.is_some() { TlsMode::Require } else { TlsMode::Off })
}

/// Creates a token as soon as the cluster has a leader and its CA.
pub async fn first_token(cluster: &MasterContext, role: NodeRole) -> anyhow::Result<JoinToken> {
    loop {
        let is_single_use = role == NodeRole::Master;
        match certificates::create_token(cluster, None, role, is_single_use, FIRST_TOKEN_SECONDS).await {
            Ok(token) => return Ok(token),
            Err(
                CreateError::Refused(RefusalReason::Trust(TrustRefusal::NoAuthority))
                | CreateError::Command(
                    CommandError::NotLeader
                    | CommandError::ReadTimedOut
                    | CommandError::OutcomeUnknown
                    | CommandError::Busy,
                ),
            ) => tokio::time::sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error).context("cannot create a join token"),
        }
    }
}

/// Prints how the user of the first master and other machines reach a new cluster. Tokens are secrets, so they are created only
/// if a person sees them, and not for a file of log lines.
pub async fn print_first_tokens(cluster: &MasterContext, dir: &Path) -> anyhow::Result<()> {
    let rpc = cluster.options.master_info().rpc;
    // The other verbs find the socket of an installed master by themselves.
    if let Some(socket) =
        cluster.options.socket.as_deref().filter(|path| *path != Path::new(INSTALLED_SOCKET))
    {
        let address = format!("unix:{}", std::path::absolute(socket)?.display());
        terminal::announce(&format!(
            "On this machine you need no token: export CLUSTERCTL_MASTER={}",
            quote(&address)
        ));
    }
    terminal::announce(&format!(
        "No backup has the keys of this cluster. Keep a copy elsewhere: `clusterctl ca export-key FILE --data-dir {}`",
        quote(&dir.display().to_string())
    ));
    if !std::io::stdout().is_terminal() {
        terminal::announce(&format!(
            "Other machines join {rpc} with a token: `clusterctl tokens create master` or `agent`"
        ));
        return Ok(());
    }
    let (master, agent) =
        (first_token(cluster, NodeRole::Master).await?, first_token(cluster, NodeRole::Agent).await?);
    terminal::announce(&format!(
        "This cluster uses TLS. Within a day, other machines join it with\n  clusterctl master --join {rpc} --token \
         {master} ... (one master)\n  clusterctl agent --masters {rpc} --token {agent} ... (any number)\nMore tokens, \
         and those of people and programs: `clusterctl tokens create --help`"
    ));
    Ok(())
}

/// Writes the keys of the cluster, which the master in `dir` has, to a new file.
pub fn export_keys(file: &Path, dir: &Path) -> anyhow::Result<()> {
    if file.exists() {
        bail!("{} exists: choose another name", file.display());
    }
    let authority = master::context::keys::export_keys(dir, file)?;
    println!(
        "{}: the keys of the cluster. Keep the file apart from the backups: who has it can join as a master",
        file.display()
    );
    println!(
        "fingerprint {authority}; if `clusterctl ca show` prints another one, this master has an earlier CA"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{AnyVerb, Cli, ServerVerb};

    #[test]
    fn a_new_cluster_on_several_machines_uses_tls() {
        let dir = tempfile::tempdir().unwrap();
        let token = JoinToken::generate(NodeRole::Master, base::ids::KeyId([1; 16]));
        for (options, expected) in [
            ("--bootstrap", TlsMode::Off),
            ("--bootstrap --http 10.0.0.1:80", TlsMode::Require),
            ("--bootstrap --http 10.0.0.1:80 --insecure", TlsMode::Off),
            ("--bootstrap --tls require", TlsMode::Require),
            ("--join 10.0.0.1:1 --http 10.0.0.2:80", TlsMode::Off),
            (&*format!("--join 10.0.0.1:1 --token {token}"), TlsMode::Require),
            (&*format!("--join 10.0.0.1:1 --token {token} --tls prefer"), TlsMode::Prefer),
        ] {
            let line = format!("clusterctl master --name m1 --data-dir {} {options}", dir.path().display());
            let AnyVerb::Server(ServerVerb::Master(args)) = Cli::parse_from(line.split(' ')).verb else {
                panic!("{line}")
            };
            assert_eq!(mode(&args).unwrap(), expected, "{options}");
        }
    }
}
