//! `clusterctl recover`: makes the last surviving master a cluster of its own. Works on its data directory,
//! while no master runs.

use std::process::ExitCode;

use anyhow::Context;
use commands::args::{Output, RED, RecoverArgs, YELLOW};
use commands::output::terminal;
use master::recovery;
use serde_json::json;
use system::clock;
use system::shell::quote;

use super::next_steps::NextSteps;

/// Recovers the master if `--yes` is given, and prints the next steps. Otherwise prints what would be lost.
pub fn run(output: Output, args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let (name, dir) = (&args.name, args.data_dir.display());
    if !args.yes {
        let mut again = format!("--name {} --data-dir {}", quote(name), quote(&dir.to_string()));
        if args.epoch > 0 {
            again.push_str(&format!(" --epoch {}", args.epoch));
        }
        terminal::print_styled_error(&format!(
            "{}Warning:{} this makes {name} a cluster of its own with what its log in {dir} holds.\n  - Changes \
             that only the other masters knew are lost, acknowledged ones among them. Tasks that were started \
             by them are ended.\n  - While a majority of the masters can be started, start it instead.\n  - If \
             several masters survive, recover the one that was up last; the others join it with empty \
             directories.\n  - None of the other masters may be started again with its old directory.\nIf that \
             is what you want:\n  clusterctl masters recover {again} --yes",
            YELLOW.render(),
            YELLOW.render_reset()
        ));
        anstream::eprintln!("{}nothing was changed{}: --yes is missing", RED.render(), RED.render_reset());
        return Ok(ExitCode::FAILURE);
    }
    let epoch_min = args.epoch.max(recovery::epoch_at(clock::now()));
    let recovered = recovery::recover(&args.data_dir, name, epoch_min);
    let cluster = recovered.with_context(|| format!("nothing was recovered in {dir}"))?;
    let next = NextSteps::new(name, &args.data_dir, &cluster.former_masters);
    if output == Output::Json {
        let text = json!({
            "clusterId": cluster.cluster_id, "dataDir": args.data_dir,
            "next": next.first, "furtherMasters": next.others,
            "master": {"name": name, "id": cluster.master}, "epoch": cluster.epoch, "index": cluster.index,
            "apps": cluster.apps, "tasks": cluster.tasks, "agents": cluster.agents, "lost": cluster.lost,
        });
        println!("{}", serde_json::to_string_pretty(&text)?);
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "{dir}: {name} is the only master of cluster {} now, with {} apps, {} tasks and {} agents, in epoch \
         {}; {} other masters were removed from it. Its old log is kept in the directory.\n\n{next}",
        cluster.cluster_id,
        cluster.apps,
        cluster.tasks,
        cluster.agents,
        cluster.epoch,
        cluster.lost.len()
    );
    if !next.is_installed() {
        println!(
            "Remove masters that do not come back from --masters of the agents and from CLUSTERCTL_MASTER; `clusterctl masters` \
             lists the remaining ones."
        );
    }
    Ok(ExitCode::SUCCESS)
}
