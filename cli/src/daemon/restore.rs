//! `clusterctl restore`: writes a backup into the data directory of a new cluster's first master. No master
//! runs.

use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;

use anyhow::Context;
use commands::args::{Output, RestoreArgs, YELLOW};
use commands::output::terminal;
use master::recovery::{self, RestoredKeys};
use serde_json::json;
use system::clock;

use super::next_steps::NextSteps;

/// Creates the data directory and prints the next steps.
pub fn run(output: Output, args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let (file, name, dir) = (args.file.display(), &args.name, args.data_dir.display());
    let is_target = args.file.is_dir() || file.to_string().starts_with("s3:");
    anyhow::ensure!(
        is_target || args.at.is_none() && !args.rehearse,
        "--at and --rehearse are for a bucket or a directory, and {file} is neither"
    );
    anyhow::ensure!(
        !is_target || args.ca_key.is_none() && !args.new_ca,
        "{file} has the keys: leave out --ca-key and --new-ca"
    );
    let keys = match &args.ca_key {
        Some(keys) => RestoredKeys::Known(master::context::keys::read_exported_keys(keys)?),
        None if args.new_ca => RestoredKeys::New,
        None => RestoredKeys::Nothing,
    };
    let epoch_min = args.epoch.max(recovery::epoch_at(clock::now()));
    let mode = super::lost_cluster::mode(args.rehearse, args.state_only);
    let restored = if is_target {
        super::lost_cluster::restore(&file.to_string(), args.at, mode, &args.data_dir, name, epoch_min)
    } else {
        let open = File::open(&args.file).with_context(|| format!("cannot open {file}"))?;
        recovery::restore(BufReader::new(open), &args.data_dir, name, epoch_min, keys).map_err(Into::into)
    };
    let (head, cluster) = restored.with_context(|| format!("nothing was restored from {file}"))?;
    let warning = format!(
        "{}Warning:{} this is the cluster as of {}; what was changed later is gone. Tasks that were started \
         later are ended when their agents come back. Tokens and agents that were revoked later are valid again: revoke \
         them once more. Every old master must be stopped before this one is \
         started, and none of them may be started again.",
        YELLOW.render(),
        YELLOW.render_reset(),
        head.at
    );
    if !args.rehearse {
        terminal::print_styled_error(&warning);
    }
    let next = NextSteps::new(name, &args.data_dir, &cluster.former_masters);
    if output == Output::Json {
        let text = json!({
            "clusterId": cluster.cluster_id, "at": head.at.to_string(), "dataDir": args.data_dir,
            "next": next.first, "furtherMasters": next.others,
            "master": {"name": name, "id": cluster.master}, "epoch": cluster.epoch, "index": cluster.index,
            "apps": cluster.apps, "tasks": cluster.tasks, "agents": cluster.agents,
        });
        println!("{}", serde_json::to_string_pretty(&text)?);
        return Ok(ExitCode::SUCCESS);
    }
    let agents = match args.new_ca {
        true => {
            "Restart each agent with a new token (`clusterctl tokens create agent`). Secrets are still listed, but cannot be \
             read: put each one again (`clusterctl secrets put NAME`) before its tasks are replaced."
        }
        false if is_target => super::lost_cluster::next(mode),
        false => "Agents that know one of the addresses come by themselves.",
    };
    println!(
        "{dir}: cluster {} as of {} with {} apps, {} tasks and {} agents, in epoch {}\n\n{next}\n{agents}",
        cluster.cluster_id, head.at, cluster.apps, cluster.tasks, cluster.agents, cluster.epoch
    );
    Ok(ExitCode::SUCCESS)
}
