//! Options of `agents`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::duration;

#[derive(Debug, Subcommand)]
pub enum AgentsVerb {
    /// List agents with their capacity, reserved resources and usage (the default).
    #[command(after_help = "Example:\n  clusterctl agents list --output json")]
    List,
    /// Stop scheduling new tasks on an agent; its current tasks keep running.
    #[command(after_help = "Example:\n  clusterctl agents cordon node-7")]
    Cordon(AgentArg),
    /// Move the tasks of an agent to other agents, for example before its machine is restarted.
    #[command(
        after_help = "Example:\n  clusterctl agents drain node-7 --deadline 10m\n\nReplacements start first, within the \
                            `upgradeStrategy` of each app. A task that no other agent can take stays until the \
                            deadline, and is then stopped. The agent gets no new tasks until `clusterctl agents \
                            resume`, even after a restart. Ctrl-C stops waiting (130), but the drain continues."
    )]
    Drain {
        #[command(flatten)]
        agent: AgentArg,
        /// Time after which the remaining tasks are stopped.
        #[arg(long, default_value = "1h", value_parser = duration, value_name = "TIME")]
        deadline: Duration,
        /// Also move persistent volumes, one after the other, with a short stop of each task.
        #[arg(long)]
        move_volumes: bool,
        /// Immediately stop the members that would stay to keep the majority of their app.
        #[arg(long)]
        force: bool,
        /// Return immediately instead of waiting until no task is left.
        #[arg(long = "no-wait", alias = "detach")]
        detach: bool,
    },
    /// Resume scheduling on a cordoned or drained agent (uncordon).
    #[command(after_help = "Example:\n  clusterctl agents resume node-7")]
    Resume(AgentArg),
    /// Mark an agent's machine as powered off, so that its tasks are rescheduled immediately. The agent keeps its persistent
    /// volumes.
    #[command(
        after_help = "Example:\n  clusterctl agents off node-7\n\nNothing runs on a machine that is off, so no task \
                            has to wait until an old one has certainly stopped. Apps with persistent volumes there wait for \
                            the machine. Rejected while the agent responds. If the machine is only partitioned, tasks with \
                            an index may run twice until it is back."
    )]
    Off(AgentArg),
    /// Remove an agent that will not come back. Its process must have exited; its remaining tasks are rescheduled.
    #[command(
        after_help = "Example:\n  clusterctl agents remove node-7\n\nFor a machine that is only off: `clusterctl \
                            agents off`."
    )]
    Remove {
        #[command(flatten)]
        agent: AgentArg,
        /// Give up its volumes that have no other copy and no backup: their apps and jobs begin again with empty ones. Without this
        /// option an agent with persistent volumes is not removed.
        #[arg(long)]
        wipe: bool,
        /// Have this app, job or shared volume start empty, even if it has a mirror or a backup. Can be repeated.
        #[arg(long, value_name = "NAME")]
        start_empty: Vec<String>,
    },
    /// Revoke an agent whose machine may be compromised: its certificate is rejected immediately, and its tasks are
    /// replaced.
    #[command(
        after_help = "Example:\n  clusterctl agents revoke node-7\n\nThe processes on the machine are not stopped: \
                            switch it off. All agents with this certificate are revoked. Those without tasks and \
                            persistent volumes are forgotten. If others stay `lost`, repeat the command when their \
                            tasks have been replaced."
    )]
    Revoke(AgentArg),
}

#[derive(Debug, Args)]
pub struct AgentArg {
    /// Host name or id, as `clusterctl agents` shows it.
    #[arg(value_name = "HOST|ID")]
    pub agent: String,
}
